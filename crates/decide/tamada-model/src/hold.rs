//! Keeps the work that starts by itself from running on restored data, until the operator releases it.
//!
//! A copy simply has no background workers. That is impossible here: a hot standby needs the `max_worker_processes` of
//! the primary that wrote its WAL, and keeps them through a promotion. So each kind of work has a switch of its own.

use std::collections::BTreeSet;
use std::fmt;

/// A parameter that stops one kind of work.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Switch {
    pub work: &'static str,
    pub parameter: &'static str,
    pub off: &'static str,
    pub needs_restart: bool,
}

pub const SUBSCRIPTIONS: Switch =
    Switch { work: "subscriptions", parameter: "max_logical_replication_workers", off: "0", needs_restart: true };

/// Of two switches for the same work, the first one that the server knows is used.
pub static SWITCHES: [Switch; 5] = [
    SUBSCRIPTIONS,
    Switch {
        work: "TimescaleDB's jobs",
        parameter: "timescaledb.max_background_workers",
        off: "0",
        needs_restart: true,
    },
    Switch { work: "pg_cron's jobs", parameter: "cron.launch_active_jobs", off: "off", needs_restart: false },
    // Before pg_cron 1.6. The scheduler cannot connect to this database.
    Switch { work: "pg_cron's jobs", parameter: "cron.database_name", off: "template0", needs_restart: true },
    Switch { work: "pg_partman's jobs", parameter: "pg_partman_bgw.dbname", off: "", needs_restart: false },
];

/// The switches that are off.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Hold(pub BTreeSet<&'static Switch>);

impl Hold {
    /// Reads what `Display` has written. A switch of a later release is skipped.
    pub fn parse(text: &str) -> Self {
        Self(SWITCHES.iter().filter(|switch| text.split_whitespace().any(|word| word == switch.parameter)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self(&self.0 | &other.0)
    }

    /// Such as "subscriptions and pg_cron's jobs".
    pub fn work(&self) -> String {
        let names = BTreeSet::from_iter(self.0.iter().map(|switch| switch.work));
        Vec::from_iter(names).join(" and ")
    }
}

/// This text is stored.
impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|switch| switch.parameter)).join(" "))
    }
}

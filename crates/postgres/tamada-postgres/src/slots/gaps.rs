//! Finds the WAL that the consumer of a logical slot may have missed in a failover.
//!
//! A consumer resumes at the position of the last commit that it received, and PostgreSQL compares that position without
//! its timeline. Example: the consumer has the former primary's WAL up to 900, and the new timeline begins at 500. The new
//! primary then skips its own commits between 500 and 900. Only the consumer knows its position, so the agent reads it
//! from the consumer's first `START_REPLICATION`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;
use std::{fmt, fs, io};

use tamada_model::{Cluster, LogicalSlot, Lsn, Slot, SlotPlan, SlotServerRole, Status, Timeline, WalPoint};

use super::Slots;
use crate::PgError;

/// For each logical slot: its position, where its consumer has asked to resume, and the end of the WAL.
const POSITIONS: &str = "\
SELECT slot_name, confirmed_flush_lsn,
       (SELECT substring(query FROM '(?i)^ *START_REPLICATION +SLOT +[^ ]+ +LOGICAL +([0-9a-f]+/[0-9a-f]+)')
          FROM pg_stat_get_activity(NULL) WHERE pid = active_pid),
       pg_current_wal_insert_lsn()
  FROM pg_get_replication_slots() WHERE slot_type = 'logical' AND NOT temporary AND NOT pg_is_in_recovery()";

const MAX_SHUTDOWNS: usize = 16;

/// Where the changes begin that this primary has for a slot's consumer, and no former primary had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Start {
    /// A timeline began here, and its parent may have gone on.
    Fork(Lsn),
    /// The slot was created here.
    Created(Lsn),
}

impl Start {
    fn lsn(self) -> Lsn {
        match self {
            Start::Fork(lsn) | Start::Created(lsn) => lsn,
        }
    }

    /// Whether a consumer that resumes at this position misses WAL. Zero asks for the slot's own position.
    fn is_missed_from(self, resumed: Lsn) -> bool {
        match self {
            Start::Fork(lsn) => resumed > lsn,
            Start::Created(lsn) => resumed != lsn && !resumed.is_zero(),
        }
    }
}

/// WAL whose commits the consumer of a slot may never receive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotGap {
    pub slot: String,
    start: Start,
    consumer: Lsn,
}

impl fmt::Display for SlotGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { slot, consumer, .. }, start) = (self, self.start.lsn());
        let (from, to) = (start.min(*consumer), start.max(*consumer));
        write!(f, "the consumer of the logical slot {slot} may have missed the commits between {from} and {to}: ")?;
        match self.start {
            Start::Fork(_) => {
                write!(f, "it resumed after WAL that a failover has discarded, and may have changes from that WAL")
            }
            Start::Created(_) => write!(f, "it was at {consumer}, and the slot was lost and created again at {start}"),
        }
    }
}

/// Differs for a slot that was dropped and created again on one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotIdentity(u64, Option<SystemTime>);

#[derive(Default)]
pub(super) struct GapWatch {
    /// Set by the probe of a standby, and cleared when the watch of a promotion has begun.
    pub was_standby: bool,
    /// What the last other primary has published, if it had logical slots.
    published: Option<Status>,
    /// Where the primaries of the latest timelines have shut down.
    shutdowns: BTreeMap<Timeline, Lsn>,
    /// The permanent slots that the promotion has lost, with their consumers' last known positions.
    lost: BTreeMap<String, Lsn>,
    /// Found, and not reported yet.
    gaps: Vec<SlotGap>,
}

impl GapWatch {
    fn observe(&mut self, status: &Status, is_own: bool) {
        // A member that has the lock and is not promoted yet publishes no timeline.
        let Some(timeline) = status.timeline else { return };
        if status.ended {
            self.shutdowns.insert(timeline, status.optime);
            if self.shutdowns.len() > MAX_SHUTDOWNS {
                self.shutdowns.pop_first();
            }
            return;
        }
        self.shutdowns.retain(|ended, at| *ended != timeline || status.optime <= *at);
        if !is_own {
            self.published = (!status.logical_slots.is_empty()).then(|| status.clone());
        }
    }

    /// The first fork that the consumer may not have passed, unless the WAL before it ends with a shutdown. Without its
    /// position, only the last fork counts.
    fn fork_for(&self, position: Option<Lsn>, forks: &[WalPoint]) -> Option<Lsn> {
        let last = forks.last()?.lsn;
        let position = position.map_or(last, |position| position.min(last));
        let is_clean = |fork: &WalPoint| self.shutdowns.get(&fork.timeline).is_some_and(|end| *end <= fork.lsn);
        forks.iter().find(|fork| fork.lsn >= position && !is_clean(fork)).map(|fork| fork.lsn)
    }

    /// Returns the slots to watch after a promotion.
    fn begin(&mut self, slots: &[Slot], permanent: &[LogicalSlot], forks: &[WalPoint]) -> Vec<(String, Start)> {
        self.was_standby = false;
        let published = self.published.take().unwrap_or_default();
        let Some(last) = forks.last().map(|fork| fork.lsn) else { return Vec::new() };
        let position = |name: &String| published.slots.get(name).copied();
        let is_lost =
            |name: &&String| published.logical_slots.contains(name) && !slots.iter().any(|slot| slot.name == **name);
        let lost = permanent.iter().map(|slot| &slot.name).filter(is_lost);
        self.lost = lost.map(|name| (name.clone(), position(name).unwrap_or(last))).collect();
        let watch = |slot: &Slot| {
            // A later position is from a consumer that has already returned.
            let copied = slot.confirmed_flush_lsn.filter(|at| *at <= last).unwrap_or_default();
            let fork = self.fork_for(position(&slot.name).map(|at| at.max(copied)), forks)?;
            Some((slot.name.clone(), Start::Fork(fork)))
        };
        slots.iter().filter(|slot| slot.logical && !slot.is_lost()).filter_map(watch).collect()
    }

    fn report(&mut self, slot: &str, start: Start, consumer: Lsn) {
        let gap = SlotGap { slot: slot.to_owned(), start, consumer };
        tracing::warn!("{gap}");
        self.gaps.push(gap);
    }
}

impl Slots {
    pub(crate) fn record_published_slots(&self, cluster: &Cluster) {
        let is_own = cluster.leader_name() == Some(&self.config.get().name);
        self.consumers.with(|consumers| {
            consumers.watch.observe(&cluster.status, is_own);
            consumers.succession.published = Some(cluster.status.clone());
        });
    }

    /// One round. It sends a query only while a consumer is awaited, and returns whether it has found a gap.
    pub(super) async fn watch_consumers(&self, plan: &SlotPlan, slots: Option<&[Slot]>) -> Result<bool, PgError> {
        if let SlotServerRole::Standby { leader, .. } = &plan.place {
            // The consumers return to that leader.
            self.consumers.with(|consumers| consumers.record.awaited.retain(|_, _| leader.is_none()));
            return Ok(false);
        }
        if let Some(slots) = slots {
            self.begin_watch(plan, slots);
        }
        if self.consumers.with(|consumers| consumers.record.awaited.is_empty()) {
            return Ok(false);
        }
        let Some(postmaster) = self.connector.postmaster() else { return Ok(false) };
        let rows = self.connector.heartbeat(postmaster.pid).await?.client().query(POSITIONS).await?.concat();
        self.consumers.with(|consumers| {
            let watch = &mut consumers.watch;
            let known = watch.gaps.len();
            consumers.record.awaited.retain(|name, start| {
                let Some(row) = rows.iter().find(|row| row.get(0) == Some(name.as_str())) else { return false };
                let confirmed = row.lsn(1).unwrap_or_default();
                // A position beyond the end of the WAL can only be from another timeline.
                let resumed = row.lsn(2).max(Some(confirmed).filter(|confirmed| Some(*confirmed) > row.lsn(3)));
                if let Some(resumed) = resumed.filter(|resumed| start.is_missed_from(*resumed)) {
                    watch.report(name, *start, resumed);
                }
                resumed.is_none() && confirmed <= start.lsn()
            });
            Ok(watch.gaps.len() > known)
        })
    }

    fn begin_watch(&self, plan: &SlotPlan, slots: &[Slot]) {
        if !self.consumers.with(|consumers| consumers.watch.was_standby) {
            return;
        }
        let Some(history) = self.server.with(|server| server.history.clone()) else { return };
        self.consumers.with(|consumers| {
            for (name, start) in consumers.watch.begin(slots, &plan.logical, history.switch_points()) {
                consumers.record.awaited.entry(name).or_insert(start);
            }
        });
    }

    /// For a slot that the agent has created, and that may have had a consumer before.
    pub(super) fn watch_new_slot(&self, name: &str, begins: Lsn) {
        let start = Start::Created(begins);
        self.consumers.with(|consumers| match consumers.watch.lost.remove(name) {
            // A consumer that relies on the slot's position would never show its own.
            Some(known) if start.is_missed_from(known) => consumers.watch.report(name, start, known),
            Some(_) | None => drop(consumers.record.awaited.insert(name.to_owned(), start)),
        });
    }

    /// The gaps that were found since the last call.
    pub fn take_slot_gaps(&self) -> Vec<SlotGap> {
        self.consumers.with(|consumers| std::mem::take(&mut consumers.watch.gaps))
    }

    /// `None` if the slot does not exist.
    ///
    /// # Errors
    /// The slots' directory cannot be read.
    pub async fn slot_identity(&self, name: &str) -> Result<Option<SlotIdentity>, PgError> {
        let name = name.to_owned();
        let read = self.files.run_quick(move |config| {
            let slots = config.data_dir.join("pg_replslot");
            match fs::metadata(slots.join(name)) {
                Ok(slot) => Ok(Some(SlotIdentity(slot.ino(), slot.created().ok()))),
                Err(error) if error.kind() == io::ErrorKind::NotFound && slots.is_dir() => Ok(None),
                Err(error) => Err(PgError::file("reading", &slots)(error)),
            }
        });
        read.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(timeline: u32, optime: u64, ended: bool) -> Status {
        Status { timeline: Timeline::new(timeline), optime: Lsn::new(optime), ended, ..Status::default() }
    }

    fn forks() -> [WalPoint; 2] {
        [(1, 100), (2, 200)].map(|(timeline, lsn)| (Timeline::new(timeline).unwrap(), Lsn::new(lsn)).into())
    }

    #[test]
    fn a_consumer_is_compared_with_the_first_failover_that_it_has_not_passed() {
        let mut watch = GapWatch::default();
        let fork = |watch: &GapWatch, at: Option<u64>| watch.fork_for(at.map(Lsn::new), &forks()).map(Lsn::bytes);
        assert_eq!([Some(50), Some(150), Some(900), None].map(|at| fork(&watch, at)), [100, 200, 200, 200].map(Some));
        watch.observe(&status(2, 190, true), false);
        assert_eq!(
            [Some(50), Some(150)].map(|at| fork(&watch, at)),
            [Some(100), None],
            "a switchover follows a failover"
        );
        watch.observe(&status(2, 195, false), false);
        assert_eq!(fork(&watch, Some(150)), Some(200), "the primary has started again");
        watch.observe(&status(2, 300, true), false);
        assert_eq!(fork(&watch, Some(150)), Some(200), "the standby lacks WAL from before the shutdown");
    }

    #[test]
    fn a_promotion_knows_the_slots_that_it_has_lost() {
        let mut watch = GapWatch::default();
        let (logical_slots, slots) = (vec!["here".into(), "lost".into()], [("lost".into(), Lsn::new(150))].into());
        watch.observe(&Status { logical_slots, slots, ..status(2, 190, false) }, false);
        watch.observe(&status(3, 210, false), true);
        let lost = LogicalSlot { name: "lost".into(), database: "shop".into(), plugin: "pgoutput".into(), lsn: None };
        let here = Slot { name: "here".into(), logical: true, ..Slot::default() };
        assert_eq!(
            watch.begin(&[here, Slot::default()], &[lost], &forks()),
            [("here".to_owned(), Start::Fork(Lsn::new(200)))]
        );
        assert_eq!(watch.lost, [("lost".to_owned(), Lsn::new(150))].into());
    }

    #[test]
    fn a_new_slot_also_has_a_gap_behind_its_start() {
        let misses = |start: Start| [0, 99, 100, 101].map(|resumed| start.is_missed_from(Lsn::new(resumed)));
        assert_eq!(misses(Start::Fork(Lsn::new(100))), [false, false, false, true]);
        assert_eq!(misses(Start::Created(Lsn::new(100))), [false, true, false, true]);
    }
}

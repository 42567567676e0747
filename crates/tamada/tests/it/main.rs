//! Whole clusters: the real binary, real PostgreSQL, a real store, processes killed with -9.

/// The same scenes over each store, with so many members.
macro_rules! over_each_store {
    ($($scene:ident: $members:literal,)*) => {
        mod over_etcd {
            $(#[test]
            fn $scene() {
                super::$scene(crate::town::Town::new(crate::store::Kind::Etcd, $members));
            })*
        }

        mod over_the_embedded_store {
            $(#[test]
            fn $scene() {
                super::$scene(crate::town::Town::new(crate::store::Kind::Embedded { witnesses: 0 }, $members));
            })*
        }
    };
}

mod chaos;
mod command_line;
mod configuration;
mod dcs_outage;
mod embedded;
mod everyday;
mod failsafe;
mod faults;
mod ground;
mod guard;
mod guard_identity;
mod losses;
mod mixed;
mod processes;
mod readme;
mod refusals;
mod rest_tls;
mod slots;
mod standby_cluster;
mod startup;
mod store;
mod stored_formats;
mod synchronous;
mod tls_warnings;
mod town;
mod upgrade;
mod voters;
mod watchdog;

//! End-to-end tests with the real binary, real PostgreSQL and a real DCS.

/// Defines each test once for the embedded store and, in `make test-all`, once for etcd, with this number of members.
macro_rules! over_each_store {
    ($($(#[$slow:meta])? $test:ident: $members:literal,)*) => {
        mod over_etcd {
            $(#[test]
            #[ignore = "make test-all"]
            fn $test() {
                super::$test(crate::cluster::TestCluster::new(crate::dcs::DcsKind::Etcd, $members));
            })*
        }

        mod over_the_embedded_store {
            $(#[test]
            $(#[$slow])?
            fn $test() {
                super::$test(crate::cluster::TestCluster::new(crate::dcs::DcsKind::Embedded { witnesses: 0 }, $members));
            })*
        }
    };
}

mod backends;
mod backup_checks;
mod backups;
mod busy_host;
mod chaos;
mod citus;
mod clean_stops;
mod client_routing;
mod cluster;
mod command_line;
mod conditions;
mod configuration;
mod dcs;
mod dcs_outage;
mod deadlines;
mod demo;
mod doctor;
mod drop_in;
mod duplicate_names;
mod embedded;
mod events;
mod everyday;
mod failsafe;
mod fast_failover;
mod faults;
mod foreign_history;
mod guard;
mod guard_identity;
mod helm_chart;
mod init;
mod losses;
mod maintenance;
mod major_upgrade;
mod member_remove;
mod minority_faults;
mod mixed;
mod monitoring;
mod names;
mod passwords;
mod pgbouncer;
mod pitr;
mod pitr_history;
mod planned_changes;
mod processes;
mod readme;
mod recipes;
mod refusals;
mod repair;
mod rest_tls;
mod reverted;
mod router;
mod shared;
mod slots;
mod sql;
mod stalled_replica;
mod stalls;
mod standby_cluster;
mod startup;
mod stored_formats;
mod synchronous;
mod testbed;
mod timeline_ids;
mod timescaledb;
mod tls_warnings;
mod upgrade;
mod vip;
mod vip_manager;
mod voters;
mod watchdog;
mod went_back;
mod why;

//! A replica's host lacks what the databases use.

use super::Conditions;
use crate::cluster::{pg_bin, wait};
use crate::init::hosts::Hosts;
use crate::major_upgrade::three_members::{NAMES, leader};
use crate::sql::Session;

const SHOP: Session<'_> = Session { database: "shop", ..Session::DEFAULT };

/// A library's relative path is in the data directory, so only the leader has it. The hosts share all else, and the
/// catalogs are changed to what another host would have written.
#[test]
#[ignore = "make test-all"]
fn differences_are_reported_until_they_are_cured_and_a_switchover_asks() {
    Hosts::with_short_periods(|hosts| {
        let primary = leader(&hosts, 0, 1);
        let (replica, name) = (1 - primary, NAMES[1 - primary]);
        let install = |host: usize| {
            let libdir = format!("$({}/pg_config --pkglibdir)", pg_bin().display());
            let data = hosts.cluster.data_dir(host).display().to_string();
            hosts.succeeds(host, &format!("cp {libdir}/autoinc.so {data}/counter.so"));
        };
        install(primary);
        hosts.sql_in(
            primary,
            Session::DEFAULT,
            &[
                "create database shop template template0 encoding utf8",
                "create database abroad",
                "update pg_database set datcollate = 'xx_XX' where datname = 'abroad'",
            ],
        );
        hosts.sql_in(
            primary,
            SHOP,
            &[
                "create function count_up() returns trigger language c as './counter', 'autoinc'",
                "create extension citext",
                "update pg_extension set extversion = '99.0' where extname = 'citext'",
                "create collation used (provider = icu, locale = 'de', version = '1.2')",
                "create collation unused (provider = icu, locale = 'de', version = '3.4')",
                "create table names (name text collate used primary key)",
            ],
        );
        let codes = ["collation-differs", "locale-missing", "library-missing", "extension-missing"];
        for code in codes {
            hosts.begins(code);
        }
        assert_eq!(hosts.finding("library-missing")["member"], name);
        let report = hosts.output("doctor");
        assert!(report.contains("the collation public.used in the database shop"), "{report}");
        assert!(!report.contains("public.unused"), "{report}");
        assert!(!hosts.output("events -f json").contains("database shop"));

        // What the leader lacks too is no reason to ask.
        let warning = format!("{name} lacks the library counter");
        let switchover = format!("tamadactl switchover --leader {} --candidate {name}", NAMES[primary]);
        let refused = hosts.run(0, &format!("{switchover} --force")).unwrap_err();
        let switchover = format!("{switchover} --accept broken-database");
        assert!(refused.contains(&warning) && refused.contains("--force --accept broken-database"), "{refused}");
        let refused = hosts.run(0, &format!("echo n | {switchover}")).unwrap_err();
        assert!(refused.contains(&warning) && refused.contains("may become the leader?"), "{refused}");
        assert!(!refused.contains("citext"), "{refused}");
        let stopped = hosts.run(0, "tamadactl restart --rolling --all --force").unwrap_err();
        assert!(stopped.contains(&warning) && stopped.contains("was not touched"), "{stopped}");
        let forced = hosts.succeeds(0, &format!("{switchover} --force 2>&1"));
        assert!(forced.contains(&warning), "{forced}");
        wait("the replica leads", || (leader(&hosts, 0, 1) == replica).then_some(()));
        hosts.event("of the switchover", |event| event["kind"] == "switchover" && event.to_string().contains(&warning));

        install(replica);
        hosts.sql_in(replica, Session::DEFAULT, &["drop database abroad"]);
        hosts.sql_in(
            replica,
            SHOP,
            &["drop extension citext", "reindex database shop", "alter collation public.used refresh version"],
        );
        for code in codes {
            hosts.ends(code);
        }
    });
}

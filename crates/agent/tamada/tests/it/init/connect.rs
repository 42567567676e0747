//! `tamadactl connect` on a cluster from `tamada init`.

use super::hosts::Hosts;
use super::refused;
use crate::cluster::wait;

/// The settings of each route, the application host's first.
fn settings(hosts: &Hosts, host: usize) -> Vec<String> {
    let output = hosts.succeeds(host, "tamadactl connect --driver libpq");
    output.lines().filter_map(|line| Some(line.strip_prefix("  libpq")?.trim().to_owned())).collect()
}

#[test]
#[ignore = "make test-all"]
fn the_printed_settings_verify_the_server_and_end_a_hang() {
    Hosts::with_a_past(|mut hosts| {
        let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        hosts.succeeds(leader, "psql -c \"create user app password 'app'\"");
        refused(&hosts, "tamadactl connect --driver odbc", "expected one of libpq, jdbc, node-postgres, asyncpg");
        let only = |driver: &str| hosts.succeeds(2, &format!("tamadactl connect --driver {driver}"));
        assert_eq!(only("psycopg"), only("libpq"));
        let all = hosts.succeeds(2, "tamadactl connect");
        assert!(all.contains("node-postgres takes only one host") && !all.contains("Warning"), "{all}");
        let [application_host, members] = &settings(&hosts, 2)[..] else { panic!("{all}") };
        assert!(application_host.starts_with("host=localhost port=5432 sslmode=verify-full sslrootcert=/"), "{all}");
        let psql = |sql: &str| format!("psql -XAt '{members} user=app password=app dbname=postgres' -c '{sql}'");
        assert_eq!(hosts.succeeds(3, &psql("select pg_is_in_recovery()")), "f\n");

        // A statement waits for its result, and the client's host hears nothing more of the primary's.
        let ended = std::thread::scope(|scope| {
            let client = scope.spawn(|| hosts.run(3, &format!("timeout 60 {}", psql("select pg_sleep(600)"))));
            let sleeps = "psql -XAtc \"select count(*) from pg_stat_activity where wait_event = 'PgSleep'\"";
            wait("the statement runs", || (hosts.succeeds(leader, sleeps) == "1\n").then_some(()));
            hosts.cluster.testbed.cut(leader, 3);
            client.join().unwrap().unwrap_err()
        });
        assert!(ended.contains("timed out"), "{ended}");

        hosts.cluster.kill_host(1 - leader);
        hosts.wait_for_replicas(2, 0);
        assert_eq!(&settings(&hosts, 2)[1], members, "a lost member stays in the list");
        let foreign_ca = "tamada init --name other x=10.0.0.9 >/dev/null; \
            sed \"s|^  cacert: .*|  cacert: $PWD/other/ca/ca.crt|; /^raft:/,/^$/s|cacert: .*|cacert: $PWD/etc/ca.crt|\" \
            etc/witness.yml >other.yml; tamadactl -c other.yml connect --driver libpq";
        let unverified = hosts.succeeds(2, foreign_ca);
        assert!(unverified.contains("sslmode=require") && unverified.contains("is not verified"), "{unverified}");
    });
}

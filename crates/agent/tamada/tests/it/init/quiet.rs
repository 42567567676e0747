//! An idle cluster from `tamada init` logs nothing: not on a member, a witness, a router or a pooler.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::hosts::Hosts;
use super::{on_hosts, pooler};
use crate::cluster::{pg_bin, wait};
use crate::conditions::Conditions as _;

/// The lines of each host's service, of PgBouncer and of PostgreSQL, which logs checkpoints unasked.
fn logs(hosts: &Hosts) -> Vec<Vec<String>> {
    let pgbouncer = fs::read_to_string(hosts.cluster.base.join("pgbouncer.log")).unwrap();
    let of_checkpoints = ["point starting", "point complete", "restart point at", "Last completed transaction"];
    let counts = |line: &&str| !of_checkpoints.iter().any(|part| line.contains(part));
    let texts = (0..4).map(|host| hosts.cluster.log(host)).chain([pgbouncer]);
    let texts = texts.chain((0..4).map(|host| hosts.cluster.postgres_log(host)));
    texts.map(|text| text.lines().filter(counts).map(str::to_owned).collect()).collect()
}

fn wait_for_silence(hosts: &Hosts) {
    let (mut last, mut since) = (Vec::new(), Instant::now());
    wait("no log grows for three HA cycles", || {
        let now = logs(hosts);
        if now != last {
            (last, since) = (now, Instant::now());
        }
        (since.elapsed() > Duration::from_secs(3)).then_some(())
    });
}

pub fn the_logs_fall_silent_also_in_a_pause(hosts: &Hosts) {
    wait_for_silence(hosts);
    hosts.succeeds(0, "tamadactl pause --wait");
    wait_for_silence(hosts);
    hosts.succeeds(0, "tamadactl resume --wait");
}

/// The time covers four shortened checkups, and the real periods of about a minute, such as those of autovacuum, of
/// PgBouncer's statistics and of idle REST connections. An open dashboard runs `doctor`, as monitoring may.
#[test]
#[ignore = "make test-all"]
fn periodic_checks_add_no_line() {
    let Some(recent) = pooler::recent() else { return };
    on_hosts(4, |mut hosts| {
        hosts.cluster.shorten_periods();
        pooler::set_up(&mut hosts, pg_bin().to_str().unwrap(), &recent);
        let _pgbouncer = pooler::start_pgbouncer(&hosts, &recent);
        hosts.succeeds(0, pooler::ADD);
        hosts.wait_until_healthy(0);
        the_logs_fall_silent_also_in_a_pause(&hosts);
        wait("what the checkups found during the setup has ended", || {
            let is_open_finding = |event: &Value| event["open"] == true && event["finding"].is_object();
            (!hosts.json("events")?.as_array()?.iter().any(is_open_finding)).then_some(())
        });
        wait_for_silence(&hosts);
        let before = logs(&hosts);
        #[expect(clippy::disallowed_methods, reason = "nothing may happen during the checkups")]
        std::thread::sleep(Duration::from_secs(80));
        hosts.wait_until_healthy(0);
        let added = logs(&hosts).into_iter().zip(before).flat_map(|(mut now, before)| now.split_off(before.len()));
        assert_eq!(added.collect::<Vec<_>>(), [""; 0]);
    });
}

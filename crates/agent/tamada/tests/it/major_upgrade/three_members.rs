//! A cluster from `tamada init` on PostgreSQL 15, with the later versions installed.

use crate::cluster::{bin_of, pg_bin, wait};
use crate::init::hosts::Hosts;
use crate::init::on_hosts;

pub const NAMES: [&str; 3] = ["db1", "db2", "db3"];

/// Runs a test on three members that have switched over, lost a member for a while, and changed `work_mem` to 7MB. The
/// table `t` has 1000 rows. The test is given the leader.
pub fn with_a_past(test: impl FnOnce(Hosts, usize)) {
    with_a_past_on(15, test);
}

pub fn with_a_past_on(major: u32, test: impl FnOnce(Hosts, usize)) {
    with_a_past_from("", major, test);
}

/// `options` are those of `tamada init`.
pub fn with_a_past_from(options: &str, major: u32, test: impl FnOnce(Hosts, usize)) {
    on_hosts(3, |mut hosts| {
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 {options}"));
        for (host, name) in NAMES.into_iter().enumerate() {
            hosts.succeeds(host, &format!("cp -r {}/main/{name} .", hosts.home(0).display()));
            let install = hosts.install_command(host, name);
            hosts.succeeds(host, &install.replace(pg_bin().to_str().unwrap(), &bin_of(major)));
            hosts.start(host);
        }
        let first = leader(&hosts, 0, 2);
        hosts.wait_for_sql(first, "create table t (n int primary key); insert into t select generate_series(1, 1000)");
        hosts.switch_over(0);
        let second = leader(&hosts, 0, 2);
        hosts.cluster.kill_host(first);
        wait("the setting is changed", || hosts.run(second, "tamadactl edit-config --force -p work_mem=7MB").ok());
        hosts.start(first);
        wait_for_rows(&hosts, first, major, 1000);
        let leader = leader(&hosts, first, 2);
        test(hosts, leader);
    });
}

/// Waits until `host` sees a leader with this many quorum standbys.
pub fn leader(hosts: &Hosts, host: usize, standbys: usize) -> usize {
    let name = hosts.wait_for_replicas(host, standbys);
    NAMES.iter().position(|known| *known == name).unwrap()
}

pub fn wait_for_rows(hosts: &Hosts, host: usize, major: u32, rows: u32) {
    let query =
        "select current_setting('server_version_num')::int / 10000, current_setting('work_mem'), count(*) from t";
    wait(&format!("{} runs version {major} with {rows} rows", NAMES[host]), || {
        hosts.try_sql(host, query).ok().filter(|found| *found == format!("{major}|7MB|{rows}"))
    });
}

/// Waits until the agent on `host` has written this phase.
pub fn wait_for_phase(hosts: &Hosts, host: usize, phase: &str) {
    let line = format!("major upgrade: entering phase \"{phase}\"");
    wait(&line, || hosts.cluster.log(host).find(&line));
}

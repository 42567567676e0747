//! A minor upgrade of PostgreSQL, in a copy of its programs.

use std::fs;

use crate::cluster::{pg_bin, wait};
use crate::init::hosts::Hosts;

fn runs_the_copy(hosts: &Hosts, host: usize) -> bool {
    let link = hosts.cluster.postmaster(host).and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
    link.is_some_and(|link| link.ends_with("programs/postgres"))
}

#[test]
#[ignore = "make test-all"]
fn a_rolling_restart_leaves_every_member_on_the_installed_binary() {
    Hosts::with_a_past(|mut hosts| {
        let bin = pg_bin().display().to_string();
        for host in 0..2 {
            let use_copy = "sed -i \"s|bin_dir: .*|bin_dir: $PWD/programs|\" /etc/tamada/tamada.yml";
            hosts.succeeds(host, &format!("cp -rL {bin} programs && ln -s {bin}/../lib . && {use_copy}"));
            hosts.cluster.kill_agent(host);
            hosts.start(host);
            hosts.wait_until_healthy(2);
        }
        assert!(hosts.run(2, "tamadactl restart main --all --force").unwrap_err().contains("--rolling"));
        let output = hosts.succeeds(2, "tamadactl restart --rolling --all --force");
        assert!(
            output.contains("Step 2 of 2: switch over") && (0..2).all(|host| runs_the_copy(&hosts, host)),
            "{output}"
        );
        hosts.wait_until_healthy(2);

        // db1 gets another version, and db2 the same one again.
        let old = hosts.succeeds(0, "postgres --version").split_whitespace().nth(2).unwrap().to_owned();
        let new = format!("{}{}", &old[..old.len() - 1], if old.ends_with('9') { 8 } else { 9 });
        for (host, version) in [&new, &old].into_iter().enumerate() {
            hosts.succeeds(
                host,
                &format!("LC_ALL=C sed -i 's/{}/{version}/g' programs/postgres", old.replace('.', "\\.")),
            );
        }
        let reasons = [format!("server_version: {old}->{new}"), format!("server_version: {old}->{old} (reinstalled)")];
        for command in ["tamadactl list", "tamadactl doctor"] {
            wait("the restarts are pending", || {
                let output = hosts.run(2, command).unwrap_or_else(|findings| findings);
                reasons.iter().all(|reason| output.contains(reason)).then_some(())
            });
        }
        let leader = hosts.wait_for_replicas(2, 1);
        hosts.succeeds(2, "tamadactl restart --rolling --force");
        assert!((0..2).all(|host| runs_the_copy(&hosts, host)));
        assert_ne!(hosts.wait_for_replicas(2, 1), leader);
        hosts.wait_until_healthy(2);
    });
}

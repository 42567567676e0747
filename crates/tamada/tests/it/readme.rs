//! The README's section "Three machines", run on three network namespaces. `scripts/package-test.sh` also runs its
//! `apt` and `init install --start` commands, under a real systemd.

use std::fs;

use crate::cluster::wait;
use crate::init::hosts::Hosts;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

const README: &str = include_str!("../../../../README.md");

fn commands() -> Vec<&'static str> {
    code_blocks_of(README, "Three machines", "sh")
}

/// The fenced code blocks in this language of a page's section.
pub fn code_blocks_of(page: &'static str, heading: &str, language: &str) -> Vec<&'static str> {
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

fn index_of(member: &str) -> usize {
    member.strip_prefix("db").unwrap().parse::<usize>().unwrap() - 1
}

/// Connects to the leader as the superuser, with these further connection options.
fn as_superuser(hosts: &Hosts, from: usize, leader: usize, options: &str, sql: &str) -> Result<String, String> {
    let config = fs::read_to_string(hosts.home(0).join("etc/tamada.yml")).unwrap();
    let password = config.split("username: postgres").nth(1).unwrap().split('\'').nth(1).unwrap();
    let address = hosts.cluster.testbed.address(leader);
    hosts.run(from, &format!("psql 'host={address} user=postgres password={password} {options}' -c {sql}"))
}

/// With only what a browser has: the CA's certificate and the password.
fn open_the_dashboard(hosts: &Hosts, report_of_init: &str) {
    let (url, show_password) = ("https://10.0.0.1:8008/ui", "sudo tamadactl password show restapi");
    for text in [README, report_of_init] {
        assert!(text.contains(url) && text.contains(show_password), "{text}");
    }
    let line = hosts.succeeds(1, show_password);
    let login = format!("-u admin:{}", line.trim());
    let curl = "curl -sSL -m 30 --noproxy '*' --cacert /etc/tamada/ca.crt -o /dev/null -w '%{http_code}'";
    let status = |arguments: &str| hosts.succeeds(1, &format!("{curl} {arguments}"));
    assert_eq!(status(url), "401");
    assert_eq!(status(&format!("{login} {url}")), "200");
    wait("the dashboard has a state", || (status(&format!("{login} {url}/state")) == "200").then_some(()));
    assert_eq!(status(&format!("{login} -X POST {}", url.replace("/ui", "/reload"))), "403");
}

fn follow_the_readme() {
    let lines: Vec<_> = commands().into_iter().flat_map(str::lines).collect();
    let [apt, init, ref set_up @ .., list, doctor, switchover, create_user, psql] = lines[..] else {
        panic!("the section has other commands than this test knows: {lines:#?}")
    };
    assert!(apt.contains(concat!("tamada_", env!("CARGO_PKG_VERSION"), "_")), "{apt}");
    let mut hosts = Hosts { keeps_ttl_of_init: true, ..Hosts::new(3) };
    let report = hosts.succeeds(0, init);
    // The report has the same commands to copy and install, and no others.
    let mut in_readme: Vec<_> = set_up.iter().filter_map(|line| line.split("  #").next()).map(str::trim).collect();
    let is_set_up = |line: &&str| line.starts_with("scp") || line.contains("init install");
    let mut in_report: Vec<_> = report.lines().map(str::trim).filter(is_set_up).collect();
    in_readme.sort_unstable();
    in_report.sort_unstable();
    assert_eq!(in_readme, in_report);
    for host in 0..3 {
        hosts.set_up(host, &format!("db{}", host + 1));
    }
    let first_leader = hosts.wait_for_replicas(0, 2);
    assert!(hosts.succeeds(2, list).contains("Leader"));
    assert!(doctor.starts_with("sudo tamadactl doctor"));
    hosts.wait_until_healthy(1);
    let reply = hosts.succeeds(1, switchover);
    assert!(reply.contains("Successfully switched over"), "{reply}");
    let leader = index_of(&hosts.wait_for_replicas(0, 2));
    assert_ne!(leader, index_of(&first_leader));

    let (sql, other) = (create_user.strip_prefix("sudo -u postgres psql -c ").unwrap(), (leader + 1) % 3);
    let refusal = as_superuser(&hosts, other, leader, "sslmode=require", sql).unwrap_err();
    assert!(refusal.contains("requires a valid client certificate"), "{refusal}");
    let certificate = "sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key";
    as_superuser(&hosts, other, leader, certificate, sql).unwrap();
    let printed = hosts.succeeds(other, "sudo tamadactl connect --driver libpq");
    let printed = printed.lines().rev().find_map(|line| line.strip_prefix("  libpq")).unwrap().trim();
    let printed = printed.replace(&format!("{}/etc/", hosts.home(other).display()), "/etc/tamada/");
    assert!(psql.contains(&format!(" {printed}'")), "the README lacks the output of connect: {printed}");
    let client_reaches = |hosts: &Hosts, primary: usize| {
        hosts.run(other, psql).is_ok_and(|rows| rows.contains(&hosts.cluster.testbed.address(primary)))
    };
    // The user must exist after the failover, although nothing here waits for its replication.
    assert!(client_reaches(&hosts, leader));
    let refusal = hosts.run(other, &psql.replace("verify-full", "disable")).unwrap_err();
    assert!(refusal.contains("no encryption"), "{refusal}");

    hosts.cluster.kill_host(leader);
    let next = wait("the client reaches a new primary", || {
        (0..3).find(|host| *host != leader && client_reaches(&hosts, *host))
    });
    hosts.start(leader);
    assert_eq!(index_of(&hosts.wait_for_replicas(other, 2)), next);
    hosts.wait_until_healthy(leader);
    open_the_dashboard(&hosts, &report);
}

#[test]
fn the_three_machine_example_makes_a_cluster_that_fails_over() {
    with_machines_if_possible(|machines| match machines {
        Machines::Separate => follow_the_readme(),
        Machines::Shared => tamada_testing::skip("this system allows no network namespaces"),
    });
}

#[test]
fn the_quick_start_page_has_the_same_commands() {
    let page = include_str!("../../../../docs/start/three-nodes.md");
    for block in commands().into_iter().chain(code_blocks_of(README, "Connect your application", "sh")) {
        assert!(page.contains(block), "docs/start/three-nodes.md lacks this block of the README:\n{block}");
    }
}

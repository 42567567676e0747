//! The quick start, whose first steps the README repeats, run on three network namespaces. `scripts/package-test.sh` also
//! runs its `apt` and `init install --start` commands under a real systemd, and checks the output that a terminal gets.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::cluster::wait;
use crate::init::hosts::Hosts;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

const README: &str = include_str!("../../../../../README.md");
const QUICK_START: &str = include_str!("../../../../../docs/start/quick-start.md");
const BACKUPS: &str = include_str!("../../../../../docs/operate/backups.md");
const VIP: &str = "10.0.0.10";
const STEPS: [&str; 7] = [
    "Install the packages",
    "Generate the files",
    "Start the hosts",
    "Check the cluster",
    "Connect your application",
    "Try a switchover",
    "Try a failover",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    WitnessAndVip,
    ThreeDatabases,
}

/// The commands of a page's sections, without their comments.
fn commands(page: &'static str, headings: &[&str]) -> Vec<&'static str> {
    let lines = headings.iter().flat_map(|heading| code_blocks_of(page, heading, "sh")).flat_map(str::lines);
    lines.filter_map(|line| line.split("  #").next()).map(str::trim).collect()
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
    for text in [QUICK_START, report_of_init] {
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
    let readers = ["", &login, "--cert /etc/tamada/host.crt --key /etc/tamada/host.key"];
    let statuses = |path| readers.map(|reader| status(&format!("{reader} {}", url.replace("/ui", path))));
    for path in ["/config", "/cluster", "/tamada/events", "/tamada/diagnostics"] {
        assert_eq!(statuses(path), ["401", "200", "200"], "{path}");
    }
    for path in ["/health", "/metrics", "/tamada/topology"] {
        assert_eq!(statuses(path), ["200"; 3], "{path}");
    }
}

/// Checks the output that the quick start shows under these headings.
fn shows_what_was_printed(headings: &[&str], printed: &str) {
    let mut script = Command::new("python3");
    script.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."));
    script.args(["scripts/shown-output.py", "docs/start/quick-start.md"]).args(headings);
    let mut child = script.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("python3 is installed");
    child.stdin.take().unwrap().write_all(printed.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}\nThe commands printed:\n{printed}", String::from_utf8_lossy(&output.stderr));
}

/// With the capabilities of the drop-in that `init install` writes for a virtual IP.
fn start_with_vip(hosts: &mut Hosts, host: usize) {
    let installed = fs::read(hosts.home(host).join("etc/tamada.yml")).unwrap();
    fs::write(hosts.cluster.config(host), installed).unwrap();
    hosts.cluster.start_with_capabilities(host, "+net_admin,+net_raw");
}

fn start_the_hosts(hosts: &mut Hosts, layout: Layout) {
    for (host, name) in ["db1", "db2"].into_iter().enumerate() {
        if layout == Layout::WitnessAndVip {
            hosts.succeeds(host, &format!("cp -r {}/main/{name} .", hosts.home(0).display()));
            hosts.succeeds(host, &hosts.install_command(host, name));
            start_with_vip(hosts, host);
        } else {
            hosts.set_up(host, name);
        }
    }
    hosts.set_up(2, if layout == Layout::WitnessAndVip { "witness" } else { "db3" });
}

/// The report has the same commands to copy and install as the page, and no others.
fn compare_with_the_report(mut on_page: Vec<&str>, report: &str) {
    let is_set_up = |line: &&str| line.starts_with("scp") || line.contains("init install");
    let mut in_report: Vec<_> = report.lines().map(str::trim).filter(is_set_up).collect();
    on_page.sort_unstable();
    in_report.sort_unstable();
    assert_eq!(on_page, in_report);
}

/// Only with a host's certificate can the superuser log in from another host.
fn create_the_user(hosts: &Hosts, from: usize, leader: usize, command: &str) -> String {
    let sql = command.strip_prefix("sudo -u postgres psql -c ").unwrap();
    let refusal = as_superuser(hosts, from, leader, "sslmode=require", sql).unwrap_err();
    assert!(refusal.contains("requires a valid client certificate"), "{refusal}");
    as_superuser(hosts, from, leader, "sslcert=/etc/tamada/host.crt sslkey=/etc/tamada/host.key", sql).unwrap()
}

fn compare_with_connect(hosts: &Hosts, host: usize, psql: &str) {
    let printed = hosts.succeeds(host, "sudo tamadactl connect --driver libpq");
    let printed = printed.replace(&format!("{}/etc/", hosts.home(host).display()), "/etc/tamada/");
    let mut routes = printed.lines().filter_map(|line| line.strip_prefix("  libpq"));
    assert!(routes.any(|route| psql.contains(&format!(" {}'", route.trim()))), "{psql} is not from:\n{printed}");
}

fn follow_the_quick_start(layout: Layout) {
    let lines = commands(QUICK_START, &STEPS);
    let [apt, witness_apt, init, ref set_up @ .., list, doctor, create_user, psql, switchover, _, events] = lines[..]
    else {
        panic!("the page has other commands than this test knows: {lines:#?}")
    };
    for apt in [apt, witness_apt] {
        assert!(apt.contains(concat!("tamada_", env!("CARGO_PKG_VERSION"), "_")), "{apt}");
    }
    let (has_vip, mut set_up) = (layout == Layout::WitnessAndVip, set_up.to_vec());
    let (init, psql, databases) = if has_vip {
        (init, psql, 2)
    } else {
        let variant = commands(QUICK_START, &["With three database hosts"]);
        let [init, scp, install, psql] = variant[..] else { panic!("the variant has other commands: {variant:#?}") };
        set_up.retain(|line| !line.contains("witness"));
        set_up.extend([scp, install]);
        (init, psql, 3)
    };
    let standbys = databases - 1;

    let mut hosts = Hosts { keeps_ttl_of_init: true, ..Hosts::new(3) };
    let report = hosts.succeeds(0, init);
    compare_with_the_report(set_up, &report);
    start_the_hosts(&mut hosts, layout);
    let first_leader = hosts.wait_for_replicas(0, standbys);
    assert!(hosts.succeeds(2, list).contains("Leader"));
    assert_eq!(doctor, "sudo tamadactl doctor");
    hosts.wait_until_healthy(1);
    let reply = hosts.succeeds(1, switchover);
    assert!(reply.contains("Successfully switched over"), "{reply}");
    let leader = index_of(&hosts.wait_for_replicas(0, standbys));
    assert_ne!(leader, index_of(&first_leader));
    // A new leader can drop the former one from `sync` for a moment.
    hosts.wait_until_healthy(1);

    let other = (leader + 1) % databases;
    let created = create_the_user(&hosts, other, leader, create_user);
    compare_with_connect(&hosts, other, psql);
    let client_reaches = |hosts: &Hosts, primary: usize| {
        let address = if has_vip { VIP.to_owned() } else { hosts.cluster.testbed.address(primary) };
        !hosts.succeeds(primary, &format!("ip -oneline address show to {address}")).is_empty()
            && hosts.run(other, psql).is_ok_and(|rows| rows.contains(&address))
    };
    if has_vip {
        // The user must exist after the failover, although nothing here waits for its replication.
        assert!(client_reaches(&hosts, leader));
    } else {
        // With a list of hosts, libpq gives up at a standby that has not replayed the user yet.
        wait("the client reaches the primary", || client_reaches(&hosts, leader).then_some(()));
    }
    let refusal = hosts.run(other, &psql.replace("verify-full", "disable")).unwrap_err();
    assert!(refusal.contains("no encryption"), "{refusal}");

    hosts.cluster.kill_host(leader);
    // The network namespace outlives the host.
    hosts.cluster.testbed.machine(leader).ip(format!("address flush dev net to {VIP}"));
    let next = wait("the client reaches a new primary", || {
        (0..databases).find(|host| *host != leader && client_reaches(&hosts, *host))
    });
    if has_vip {
        start_with_vip(&mut hosts, leader);
    } else {
        hosts.start(leader);
    }
    assert_eq!(index_of(&hosts.wait_for_replicas(other, standbys)), next);
    hosts.wait_until_healthy(leader);
    wait("the failover is an event", || hosts.succeeds(next, events).find("failover from"));
    open_the_dashboard(&hosts, &report);
    if has_vip {
        let printed = [report, created, hosts.succeeds(other, psql), reply].concat();
        shows_what_was_printed(&["Generate the files", "Connect your application", "Try a switchover"], &printed);
    }
}

fn on_separate_machines(layout: Layout) {
    with_machines_if_possible(|machines| match machines {
        Machines::Separate => follow_the_quick_start(layout),
        Machines::Shared => tamada_testing::skip("this system allows no network namespaces"),
    });
}

#[test]
fn the_quick_start_makes_a_cluster_that_fails_over() {
    on_separate_machines(Layout::WitnessAndVip);
}

#[test]
fn its_variant_with_three_databases_fails_over_too() {
    on_separate_machines(Layout::ThreeDatabases);
}

#[test]
fn the_readme_has_the_commands_of_the_guide() {
    let quick_start = commands(QUICK_START, &STEPS);
    let in_readme = commands(README, &["Two database hosts and a witness"]);
    let [ref set_up @ .., backups] = in_readme[..] else { panic!("the section has no commands") };
    for command in set_up {
        assert!(quick_start.contains(command), "the quick start lacks this command of the README: {command}");
    }
    for command in commands(QUICK_START, &["Generate the files", "Start the hosts"]) {
        assert!(set_up.contains(&command), "the README lacks this command of the quick start: {command}");
    }
    assert!(BACKUPS.contains(backups), "docs/operate/backups.md lacks this command of the README: {backups}");
}

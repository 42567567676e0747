//! The README's section "Three machines", run as written on three network namespaces.
//!
//! Only directories are changed: the three machines share one file system.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use crate::cluster::{SHORT_TTL, TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;
use crate::testbed::namespaces::{Machines, with_machines_if_possible};

const README: &str = include_str!("../../../../README.md");
const CONFIG_FILE: &str = "/etc/tamada.yml";
const MACHINES: usize = 3;

fn code_blocks(language: &str) -> Vec<&'static str> {
    code_blocks_of(README, "Three machines", language)
}

/// The fenced code blocks in this language of a page's section.
pub fn code_blocks_of(page: &'static str, heading: &str, language: &str) -> Vec<&'static str> {
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Follows the README: "change the name, and swap their own address with `10.0.0.1`".
fn configuration_of(machine: usize) -> String {
    let [yaml] = code_blocks("yaml")[..] else { panic!("the section has one configuration file") };
    let own = format!("10.0.0.{}:", machine + 1);
    let swapped: Vec<String> = yaml.split("10.0.0.1:").map(|part| part.replace(&own, "10.0.0.1:")).collect();
    swapped.join(&own).replace("name: db1", &format!("name: db{}", machine + 1))
}

/// Gives the machine what Debian's package gives it, a home and a socket directory for `postgres`, and the file.
fn install(cluster: &mut TestCluster, machine: usize) {
    let member = &mut cluster.members[machine];
    (member.name, member.rest, member.postgres) = (format!("db{}", machine + 1), 8008, 5432);

    let home = home(cluster, machine);
    let owner = fs::metadata(&cluster.base).unwrap();
    fs::create_dir(&home).unwrap();
    chown(&home, Some(owner.uid()), Some(owner.gid())).unwrap();
    cluster.testbed.machine(machine).mount(Path::new("/var/run/postgresql"), 1 << 20);

    let text = configuration_of(machine)
        .replace("/var/lib/postgresql/main", cluster.data_dir(machine).to_str().unwrap())
        .replace("/var/lib/postgresql", &home)
        .replace("/usr/lib/postgresql/15/bin", pg_bin().to_str().unwrap());
    fs::write(cluster.config(machine), text).unwrap();
}

fn home(cluster: &TestCluster, machine: usize) -> String {
    format!("{}/home-{machine}", cluster.base.display())
}

/// A shell script that runs `command` as the user `postgres` of that machine would.
fn script(cluster: &TestCluster, machine: usize, command: &str) -> String {
    let command = command.replace(CONFIG_FILE, cluster.config(machine).to_str().unwrap());
    let path = format!("{}:{}:$PATH", cluster.base.display(), pg_bin().display());
    format!("export HOME='{}' PATH=\"{path}\"; exec env {command}", home(cluster, machine))
}

fn start_agent(cluster: &mut TestCluster, machine: usize, command: &str) {
    let script = script(cluster, machine, command);
    cluster.start_program(machine, Path::new("/bin/sh"), &[OsStr::new("-c"), OsStr::new(&script)]);
}

/// The standard output of a command that succeeded, or the standard error of one that failed.
fn run(cluster: &TestCluster, machine: usize, command: &str) -> Result<String, String> {
    let mut shell = cluster.command(Path::new("/bin/sh"));
    shell.arg("-c").arg(script(cluster, machine, command));
    let output = cluster.testbed.machine(machine).run_blocking(move || shell.output()).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn follow_the_readme() {
    let [start, ctl, psql] = code_blocks("sh")[..] else { panic!("the section has three blocks of commands") };
    let [list, switchover, store_status] = ctl.lines().collect::<Vec<_>>()[..] else { panic!("three ctl commands") };
    let mut cluster = TestCluster::on(
        Testbed::separate_machines(MACHINES + 2),
        DcsKind::Embedded { witnesses: 0 },
        MACHINES,
        SHORT_TTL,
    );
    std::os::unix::fs::symlink("tamada", cluster.base.join("tamadactl")).unwrap();
    for machine in 0..MACHINES {
        install(&mut cluster, machine);
        start_agent(&mut cluster, machine, start);
    }
    let wait_for_list = |cluster: &TestCluster| {
        wait("`list` shows a leader and two streaming replicas", || {
            let table = run(cluster, 0, list).ok()?;
            (table.contains("Leader") && table.matches("streaming").count() == 2).then_some(())
        });
    };
    let client_reaches = |cluster: &TestCluster, from: usize, primary: usize| {
        run(cluster, from, psql).is_ok_and(|rows| rows.contains(&cluster.testbed.address(primary)))
    };

    let first_leader = cluster.wait_for_cluster(2);
    wait_for_list(&cluster);
    let reply = run(&cluster, 1, switchover).unwrap();
    assert!(reply.contains("Successfully switched over"), "{reply}");
    let leader = cluster.wait_for_cluster(2);
    assert_ne!(leader, first_leader);
    let voters = run(&cluster, 2, store_status).unwrap();
    assert_eq!(voters.matches("| Voter").count() + voters.matches("| Leader").count(), 3, "{voters}");
    assert!(client_reaches(&cluster, 0, leader));

    cluster.kill_host(leader);
    let next = wait("another member is the primary", || cluster.leader().filter(|next| *next != leader));
    wait("the client reaches the new primary", || client_reaches(&cluster, next, next).then_some(()));

    start_agent(&mut cluster, leader, start);
    assert_eq!(cluster.wait_for_cluster(2), next);
    wait_for_list(&cluster);
    for machine in 0..MACHINES {
        let log = cluster.log(machine);
        assert!(!log.contains("no pg_hba.conf entry"), "the example's pg_hba locks db{} out", machine + 1);
    }
}

#[test]
fn the_three_machine_example_makes_a_cluster_that_fails_over() {
    with_machines_if_possible(|machines| match machines {
        Machines::Separate => follow_the_readme(),
        Machines::Shared => eprintln!("skipped: this system allows no network namespaces"),
    });
}

#[test]
fn the_quick_start_page_has_the_same_file_and_commands() {
    let page = include_str!("../../../../docs/start/three-nodes.md");
    for block in [code_blocks("yaml"), code_blocks("sh")].concat() {
        assert!(page.contains(block), "docs/start/three-nodes.md lacks this block of the README:\n{block}");
    }
}

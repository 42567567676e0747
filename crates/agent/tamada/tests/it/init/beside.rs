//! `tamadactl pitr --beside` and `--discard` on a cluster with a past.

use std::fs;
use std::path::PathBuf;

use super::hosts::Hosts;
use super::refused;
use crate::cluster::wait;

/// How the lines of progress begin. The machine's speed decides which of them appear.
const PROGRESS: [&str; 4] =
    ["  reading the repository", "  restoring the backup", "  replaying ", "  running pg_amcheck"];

/// The hosts of the leader and the replica.
fn roles(hosts: &Hosts) -> (usize, usize) {
    let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
    (leader, 1 - leader)
}

fn copies(hosts: &Hosts, host: usize) -> PathBuf {
    hosts.cluster.data_dir(host).with_added_extension("copies")
}

/// Sets backups up, and drops a table. Returns the command that restores a copy with it on the replica's host.
fn drop_a_table(hosts: &Hosts) -> String {
    let repository = hosts.home(0).join("repository").display().to_string();
    hosts.succeeds(0, &format!("mkdir {repository} && tamadactl backups setup --repo {repository} --force"));
    let (leader, replica) = roles(hosts);
    // pgBackRest records the end of a backup in whole seconds.
    hosts.sql(leader, "create table lost (n serial primary key); insert into lost select 42 from pg_sleep(1)");
    let time = hosts.sql(leader, "select now()");
    hosts.sql(leader, "drop table lost; create table later as select 7 as m");
    format!("tamadactl pitr --beside --port 6000 --member db{} --target-time '{time}'", replica + 1)
}

/// The printed command that has this word. The test runs as the agent's user already.
fn printed(output: &str, word: &str) -> String {
    let line = output.lines().find(|line| line.contains(word)).unwrap_or_else(|| panic!("{output}"));
    format!("sudo() {{ shift 2; \"$@\"; }}; {}", line.replace("DATABASE", "postgres").replace("TABLE", "lost"))
}

#[test]
fn a_dropped_table_comes_back_and_later_commits_stay() {
    Hosts::with_a_past(|mut hosts| {
        let restore = drop_a_table(&hosts);
        let (leader, replica) = roles(&hosts);
        refused(&hosts, &restore.replace("--beside", "--force"), "--beside");
        refused(&hosts, &format!("{restore} --keep 48"), "is not a duration");
        let output = hosts.succeeds(0, &restore);
        println!("{output}");
        refused(&hosts, "tamadactl pitr --beside --target-name other --skip-archiving", "already has a copy");
        hosts.succeeds(replica, &printed(&output, "pg_dump"));
        assert_eq!(hosts.sql(leader, "select n, m from lost, later"), "42|7");

        let (query, postmaster) = (printed(&output, "psql") + " -XAtc 'table lost'", hosts.cluster.postmaster(replica));
        hosts.cluster.kill_agent(replica);
        wait("the copy has died with the agent", || hosts.run(replica, &query).err());
        hosts.start(replica);
        wait("the copy runs again", || hosts.run(0, "tamadactl pitr --beside --resume").ok());
        assert_eq!(hosts.succeeds(replica, &query), "42\n");

        assert!(hosts.succeeds(0, "tamadactl pitr --discard").contains("Removed the copy"));
        assert!(hosts.succeeds(0, "tamadactl pitr --discard").contains("No copy"));
        assert!(!copies(&hosts, replica).join("beside").exists());
        assert_eq!(hosts.cluster.postmaster(replica), postmaster);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_copy_goes_when_it_is_incomplete_expired_or_in_the_way() {
    Hosts::with_a_past(|mut hosts| {
        let restore = drop_a_table(&hosts);
        let (_, host) = roles(&hosts);
        let (copies, copy) = (copies(&hosts, host), copies(&hosts, host).join("beside"));
        hosts.succeeds(0, &format!("{restore} --dry-run"));
        assert!(!copy.exists());

        hosts.succeeds(0, &format!("{restore} >/dev/null 2>&1 &"));
        wait("the restore has begun", || copy.join("data").exists().then_some(()));
        hosts.cluster.kill_host(host);
        assert!(!copy.join("copy.json").exists());
        hosts.start(host);
        wait("the incomplete copy is removed", || (!copy.exists()).then_some(()));
        roles(&hosts);

        let result = || {
            let output = hosts.succeeds(0, &restore);
            let lines = output.lines().filter(|line| !PROGRESS.iter().any(|start| line.starts_with(start)));
            lines.collect::<Vec<_>>().join("\n")
        };
        let output = result();
        assert_eq!(result(), output, "a repetition finds the same copy");
        let doctor = hosts.run(0, "tamadactl doctor").unwrap_or_else(|output| output);
        assert!(doctor.contains("restored-copy") && doctor.contains("the last backup ended"), "{doctor}");
        hosts.cluster.kill_host(host);
        let logged = hosts.cluster.log(host).len();
        hosts.start(host);
        // Its former key may still say that it streams.
        wait("the new agent follows", || hosts.cluster.log(host)[logged..].find("following a leader"));
        roles(&hosts);
        hosts.succeeds(0, "tamadactl pitr --beside --resume");
        hosts.switch_over(0);
        roles(&hosts);
        hosts.succeeds(host, &printed(&output, "pg_dump"));
        assert_eq!(hosts.sql(host, "table lost"), "42");
        hosts.succeeds(0, "tamadactl pitr --discard && tamadactl backups verify");

        hosts.succeeds(0, &format!("{restore} --keep 5s"));
        wait("the copy has expired", || fs::read_dir(&copies).unwrap().next().is_none().then_some(()));

        let machine = hosts.cluster.testbed.machine(host);
        machine.mount(&copies, 50 << 20);
        refused(&hosts, &restore, "the copy needs");
        machine.mount(&copies, 300 << 20);
        hosts.succeeds(0, &restore);
        machine.fill(&copies);
        wait("the copy makes room", || {
            hosts.run(0, "tamadactl pitr --beside --resume").err().filter(|error| error.contains("was given up"))
        });
        let doctor = hosts.run(0, "tamadactl doctor").unwrap_or_else(|output| output);
        assert!(doctor.contains("has failed: the copy was given up"), "{doctor}");
        hosts.succeeds(host, &format!("test ! -e {}", copy.display()));
    });
}

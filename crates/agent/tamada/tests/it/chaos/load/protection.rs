//! The part of the loads that `make test` runs: the other voters' frozen disks, and which processes the unit protects.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::application::{WRITERS_PID, Writer};
use super::rig::Rig;
use super::unit::Setting;
use crate::chaos::links::pair::{WITNESS, pause};
use crate::cluster::wait;
use crate::init::hosts::Hosts;
use crate::processes::children;

/// Copies its own files from `/proc`, and then links `callback.proc` to them.
const CALLBACK: &str = r#"#!/bin/sh -e
copy=$(mktemp -d "$0.XXXXXX")
for file in stat status limits oom_score_adj; do cat "/proc/$$/$file" >"$copy/$file"; done
ln -sfn "$copy" "$0.proc"
"#;

/// How the kernel treats a process or a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Treatment {
    policy: i32,
    nice: i32,
    locked_kilobytes: u64,
    oom_score_adj: i32,
    hard_rtprio_limit: u64,
}

impl Treatment {
    fn of(pid: u32) -> Self {
        Self::read(Path::new(&format!("/proc/{pid}"))).unwrap_or_else(|| panic!("process {pid} cannot be read"))
    }

    fn read(directory: &Path) -> Option<Self> {
        let read = |name: &str| fs::read_to_string(directory.join(name)).ok();
        let (stat, status, limits) = (read("stat")?, read("status")?, read("limits")?);
        // proc_pid_stat(5) numbers the fields from 1, and the command name is the second.
        let stat_field = |number: usize| stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse::<i32>().ok();
        let word = |text: &str, label: &str, index: usize| {
            text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().nth(index)?.parse::<u64>().ok()
        };
        Some(Self {
            policy: stat_field(41)?,
            nice: stat_field(19)?,
            locked_kilobytes: word(&status, "VmLck:", 0)?,
            oom_score_adj: read("oom_score_adj")?.trim().parse().ok()?,
            hard_rtprio_limit: word(&limits, "Max realtime priority", 1).unwrap_or(u64::MAX),
        })
    }
}

fn with_archiver_and_callback(hosts: &Hosts, host: usize, text: String) -> String {
    if host == WITNESS {
        return text;
    }
    let callback = hosts.home(host).join("callback");
    tamada_testing::write_script(&callback, CALLBACK);
    let callbacks = format!("callbacks: {{on_start: '{0}', on_role_change: '{0}'}}", callback.display());
    let parameters = "parameters:\n    archive_mode: 'on'\n    archive_command: /bin/true";
    text.replace("\n  parameters:\n", &format!("\n  {callbacks}\n  {parameters}\n"))
}

fn threads_named(pid: u32, name: &str) -> Vec<PathBuf> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten().map(|entry| entry.path());
    threads.filter(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|comm| comm.trim() == name)).collect()
}

fn the_agent_is_protected(hosts: &Hosts, host: usize, granted: &[Setting]) {
    let pid = hosts.cluster.members[host].agent_pid().expect("the agent was started");
    let agent = Treatment::of(pid);
    for setting in granted {
        match setting {
            Setting::LockedMemory => assert!(agent.locked_kilobytes > 0, "{agent:?}"),
            Setting::OomScore => assert_eq!(agent.oom_score_adj, -900),
            Setting::Priority => {
                assert_eq!(agent.policy, libc::SCHED_RR, "the main thread");
                for name in ["store", "store-writer"] {
                    let threads = Vec::from_iter(threads_named(pid, name).iter().filter_map(|it| Treatment::read(it)));
                    assert!(threads.iter().any(|thread| thread.policy == libc::SCHED_RR), "{name}: {threads:?}");
                }
            }
        }
    }
}

fn its_programs_are_not(hosts: &Hosts, host: usize, granted: &[Setting]) {
    // A setting that the host refuses leaves the test's own value to all processes.
    let own = Treatment::of(std::process::id());
    let [has_priority, has_score] = [Setting::Priority, Setting::OomScore].map(|setting| granted.contains(&setting));
    let ordinary = Treatment {
        policy: libc::SCHED_OTHER,
        nice: if has_priority { 0 } else { own.nice },
        locked_kilobytes: 0,
        oom_score_adj: if has_score { 0 } else { own.oom_score_adj },
        hard_rtprio_limit: if has_priority { 0 } else { own.hard_rtprio_limit },
    };
    let postmaster = hosts.cluster.postmaster(host).expect("PostgreSQL runs");
    let oom_score_adj = if has_score { -900 } else { own.oom_score_adj };
    assert_eq!(Treatment::of(postmaster), Treatment { oom_score_adj, ..ordinary }, "the postmaster");
    assert_eq!(Treatment::of(hosts.sql(host, WRITERS_PID).parse().expect("one pid")), ordinary, "a backend");
    let is_archiver =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains("archiver"));
    let archiver = wait("the archiver runs", || children(postmaster).into_iter().find(is_archiver));
    assert_eq!(Treatment::of(archiver), ordinary, "the archiver");
    let callback = wait("the callback has run", || Treatment::read(&hosts.home(host).join("callback.proc")));
    assert_eq!(callback, ordinary, "a callback");
}

fn doctor_names_only_what_the_host_refuses(hosts: &Hosts, host: usize, granted: &[Setting]) {
    let output = hosts.run(host, "tamadactl doctor -f json").unwrap_or_else(|findings| findings);
    let report: Value = serde_json::from_str(output.lines().next().unwrap_or_default()).expect(&output);
    let results = report["results"].as_array().expect("doctor lists its results");
    let notes: String = results.iter().filter(|it| it["code"] == "agent-unprotected").map(Value::to_string).collect();
    assert_eq!(notes.is_empty(), granted == Setting::ALL, "{output}");
    assert!(!granted.iter().any(|setting| notes.contains(setting.line())), "{notes}");
}

#[test]
fn only_the_agent_is_protected_and_the_primary_outlasts_the_other_voters_disks() {
    Rig::with(&[], with_archiver_and_callback, |rig| {
        let primary = rig.pair.settled().host;
        let (writer, ttl) = (Writer::start(&rig.pair, primary, 0), rig.ttl);
        rig.pair.hosts.cluster.note_setup();

        let granted = Vec::from_iter(Setting::ALL.into_iter().filter(|setting| setting.is_granted()));
        the_agent_is_protected(&rig.pair.hosts, primary, &granted);
        its_programs_are_not(&rig.pair.hosts, primary, &granted);
        doctor_names_only_what_the_host_refuses(&rig.pair.hosts, primary, &granted);

        let frozen = [1 - primary, WITNESS].map(|host| rig.store_disks[host].freeze());
        pause(2 * ttl);
        drop(frozen);
        writer.finish(&rig.pair, "with the other voters' disks frozen");

        let outage = rig.pair.lose(primary);
        assert!(outage < 2 * ttl, "the failover took {outage:?}");
        assert_eq!(rig.pair.hosts.sql(1 - primary, "select pg_is_in_recovery()"), "f");
    });
}

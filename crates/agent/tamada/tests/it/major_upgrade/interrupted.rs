//! An upgrade in which an agent is killed, or the leader's host is lost, in each phase. The cluster has a tablespace, a
//! separate `pg_wal` and an unlogged table, and a client writes throughout. In the slow cases it has backups too, and
//! fails over and is recovered afterwards.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{bin_of, clock, pg_bin, wait};
use crate::init::hosts::Hosts;
use crate::init::on_hosts;
use crate::sql::SOCKETS;

use super::three_members::{NAMES, leader};

const ETCD_HOST: usize = 3;
const ETCD: &str = "10.0.0.4:2379";
const MAJOR: &str = "select current_setting('server_version_num')::int / 10000";

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    Three,
    Witness,
    Etcd,
}

#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Leader,
    Standby,
    Reserve,
    LeadersHost,
}

struct Run {
    hosts: Hosts,
    members: usize,
    has_backups: bool,
}

impl Run {
    fn start(mut hosts: Hosts, layout: Layout, has_backups: bool) -> Self {
        let (base, members) = (hosts.cluster.base.clone(), if layout == Layout::Witness { 2 } else { 3 });
        hosts.succeeds(0, "mkdir ../repository ../space");
        if has_backups {
            let bin = std::env::var("TAMADA_TEST_NEW_PGBACKREST_BIN").expect("scripts/test-servers.sh sets it");
            hosts.succeeds(0, &format!("ln -s {bin}/pgbackrest .."));
        }
        let third = if layout == Layout::Witness { "--witness 10.0.0.3" } else { "db3=10.0.0.3" };
        let backups = if has_backups { format!("--backup-repo {}/repository", base.display()) } else { String::new() };
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 db2=10.0.0.2 {third} {backups}"));
        if layout == Layout::Etcd {
            let etcd = format!("exec etcd --listen-client-urls http://{ETCD} --advertise-client-urls http://{ETCD}");
            hosts.cluster.start_program(ETCD_HOST, Path::new("/bin/sh"), &[OsStr::new("-c"), OsStr::new(&etcd)]);
        }
        for (host, name) in NAMES.into_iter().enumerate().take(members) {
            hosts.cluster.testbed.machine(host).mount(&base.join("space"), 256 << 20);
            hosts.succeeds(host, &format!("mkdir ../space/one && cp -r ../home-0/main/{name} ."));
            let old = bin_of(15);
            hosts.succeeds(host, &hosts.install_command(host, name).replace(pg_bin().to_str().unwrap(), &old));
            let file = hosts.home(host).join("etc/tamada.yml");
            let mut text = fs::read_to_string(&file).unwrap();
            for key in ["\n  initdb: [", "\n  basebackup: ["] {
                text = text.replace(key, &format!("{key}{{waldir: {}/wal}}, ", hosts.home(host).display()));
            }
            if layout == Layout::Etcd {
                let (before, raft) = text.split_once("\nraft:\n").unwrap();
                text = format!("{before}\netcd3: {{host: '{ETCD}'}}\n{}", raft.split_once("\n\n").unwrap().1);
            }
            fs::write(file, text).unwrap();
            hosts.start(host);
        }
        if layout == Layout::Witness {
            hosts.set_up(2, "witness");
        }
        let run = Self { hosts, members, has_backups };
        if has_backups {
            // pgBackRest fails if a tablespace is created during a backup.
            wait("the first backup", || run.hosts.cluster.log(run.leader()).find("finished the full backup"));
        }
        run.sql(&format!("create tablespace space location '{}/space/one'", base.display()));
        run.sql(
            "create table beat (n text primary key); create unlogged table scratch (n int primary key); \
             create table far tablespace space as select generate_series(1, 5000) n; create index on far (n); \
             insert into scratch values (1)",
        );
        if has_backups {
            run.hosts.succeeds(0, "tamadactl backup");
        }
        run.hosts.switch_over_with(0, "--accept lost-unlogged-rows");
        run
    }

    fn leader(&self) -> usize {
        leader(&self.hosts, 0, self.members - 1)
    }

    fn sql(&self, statement: &str) -> String {
        self.hosts.wait_for_sql(self.leader(), statement)
    }

    /// Returns at the line of the log that follows the change of phase.
    #[expect(clippy::disallowed_methods, reason = "a phase can be shorter than the interval of `wait`")]
    fn await_phase(&self, leader: usize, phase: &str) {
        let (start, quoted) = (clock(), format!("phase \"{phase}\""));
        while self.hosts.cluster.log(leader).split_once(&quoted).is_none_or(|(_, rest)| rest.lines().count() < 2) {
            assert!(clock() - start < Duration::from_secs(180), "the upgrade has not reached {quoted}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Also kills `pg_upgrade`, its servers and the client.
    fn lose_host(&mut self, host: usize) {
        let agent = self.hosts.cluster.members[host].agent_pid().unwrap();
        let network = fs::read_link(format!("/proc/{agent}/ns/net")).unwrap();
        for signal in [Signal::STOP, Signal::STOP, Signal::KILL] {
            for entry in fs::read_dir("/proc").unwrap().flatten() {
                let link = |name| fs::read_link(entry.path().join(name)).unwrap_or_default();
                let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
                let is_ours = link("ns/net") == network && link("cwd").starts_with(&self.hosts.cluster.base);
                // It may have exited.
                let _ = pid.filter(|_| is_ours).map(|pid| kill_process(pid, signal));
            }
        }
        self.hosts.cluster.kill_agent(host);
    }

    /// Waits until a host other than `lost` commits.
    fn await_takeover(&self, lost: usize) {
        let commits = |host: &usize| self.hosts.try_sql(*host, "insert into far values (0)").is_ok();
        wait("another member takes writes", || (0..self.members).filter(|host| *host != lost).find(commits));
    }

    fn interrupt(&mut self, victim: Victim, phase: &str) {
        let leader = self.leader();
        let (standby, reserve) = ((leader + 1) % self.members, (leader + 2) % 3);
        // A commit that prints a warning was not confirmed by a standby.
        let client = "n=0; while [ -e ../writing ]; do n=$((n + 1)); sleep 0.3; \
            said=$(psql -Xq postgres -c \"insert into beat values ('$$-$n')\" 2>&1) && [ -z \"$said\" ] && \
            echo $$-$n >>../acknowledged; done >/dev/null 2>&1 &";
        for host in [leader, standby] {
            self.hosts.succeeds(host, &format!("touch ../writing; export PGHOST={SOCKETS}; {client}"));
        }
        wait("the client commits", || fs::metadata(self.hosts.cluster.base.join("acknowledged")).ok());
        let option = match (self.members, self.has_backups) {
            (3, _) => format!("--reserve {}", NAMES[reserve]),
            (_, true) => String::new(),
            (_, false) => "--without-backup".to_owned(),
        };
        self.hosts.succeeds(standby, &format!("tamadactl upgrade --to 18 --force {option} >../upgrade.log 2>&1 &"));
        self.await_phase(leader, phase);
        let host = match victim {
            Victim::Leader | Victim::LeadersHost => leader,
            Victim::Standby => standby,
            Victim::Reserve => reserve,
        };
        if victim == Victim::LeadersHost {
            self.lose_host(host);
            self.await_takeover(host);
        } else {
            self.hosts.cluster.kill_agent(host);
        }
        self.hosts.start(host);
    }

    /// Returns the version that the cluster ends with.
    fn await_end(&self) -> &'static str {
        let state = "curl -sm 5 --noproxy 10.0.0.1 --cacert etc/ca.crt --cert etc/host.crt --key etc/host.key \
                     https://10.0.0.1:8008/tamada/upgrade";
        let major = wait("the upgrade has ended", || {
            let key: serde_json::Value = serde_json::from_str(&self.hosts.run(0, state).ok()?).ok()?;
            [("completed", "18"), ("aborted", "15")].into_iter().find(|(phase, _)| key["phase"] == *phase)
        });
        if major.1 == "18" {
            wait("it is finalized", || self.hosts.run(0, "tamadactl upgrade --finalize --force").ok());
        }
        self.hosts.succeeds(0, "rm ../writing");
        major.1
    }

    fn assert_equal_and_sound(&self, major: &str) {
        self.sql("create extension if not exists amcheck; truncate scratch; insert into scratch values (2)");
        let programs = bin_of(major);
        let dump = |host| {
            let text = self.hosts.run(host, &format!("{programs}/pg_dumpall --no-unlogged-table-data")).ok()?;
            // The key of `\restrict` is random.
            Some(text.lines().filter(|line| !line.contains("restrict ")).collect::<String>())
        };
        for host in 0..self.members {
            assert_eq!(self.hosts.wait_for_sql(host, MAJOR), major);
            wait("the dumps are equal", || (dump(host)? == dump((host + 1) % self.members)?).then_some(()));
            self.hosts.succeeds(host, &format!("{programs}/pg_amcheck --heapallindexed postgres"));
            assert!(self.hosts.cluster.data_dir(host).join("pg_wal").is_symlink());
            wait("the tablespace has one version", || {
                (self.hosts.succeeds(host, "ls ../space/one").lines().count() == 1).then_some(())
            });
        }
        let (acknowledged, rows) = (self.hosts.succeeds(0, "cat ../acknowledged"), self.sql("select n from beat"));
        let lost = &acknowledged.lines().collect::<BTreeSet<_>>() - &rows.lines().collect();
        assert!(lost.is_empty(), "{lost:?}");
    }

    /// After an upgrade, the recovery depends on the backup that the agents take by themselves.
    fn fail_over_and_recover(&mut self) {
        let system_id = self.sql("select system_identifier from pg_control_system()");
        wait("this version has a backup", || {
            let listed = self.hosts.run(0, "tamadactl backups -f json").ok()?;
            (listed.contains(&system_id) && listed.contains("\"stop_lsn\"")).then_some(())
        });
        let leader = self.leader();
        self.lose_host(leader);
        self.await_takeover(leader);
        self.hosts.start(leader);

        let rows = self.sql("select count(*) from far");
        self.sql("select pg_create_restore_point('before')");
        self.sql("drop table far");
        self.hosts.succeeds(0, "tamadactl pitr --target-name before --force");
        assert_eq!(self.sql("select count(*) from far"), rows);
    }
}

fn upgrade(run: &mut Run, victim: Victim, phase: &str) {
    run.interrupt(victim, phase);
    let major = run.await_end();
    eprintln!("the cluster has ended with version {major}");
    assert!(major == "18" || !matches!(phase, "committed" | "starting" | "finishing"));
    run.assert_equal_and_sound(major);
}

fn upgrade_and_recover(layout: Layout, victim: Victim, phase: &str) {
    on_hosts(4, |hosts| {
        let mut run = Run::start(hosts, layout, true);
        upgrade(&mut run, victim, phase);
        run.fail_over_and_recover();
    });
}

#[test]
fn the_leaders_host_is_lost_before_the_commit() {
    on_hosts(4, |hosts| upgrade(&mut Run::start(hosts, Layout::Witness, false), Victim::LeadersHost, "upgrading"));
}

#[test]
#[ignore = "make test-all"]
fn the_leaders_agent_is_killed_after_the_commit() {
    on_hosts(4, |hosts| upgrade(&mut Run::start(hosts, Layout::Witness, false), Victim::Leader, "committed"));
}

macro_rules! cases {
    ($module:ident, $layout:ident, $victim:ident) => {
        cases!($module, $layout, $victim: checking stopping upgrading linking committed starting finishing);
    };
    ($module:ident, $layout:ident, $victim:ident: $($phase:ident)+) => {
        mod $module {$(
            #[test]
            #[ignore = "make test-all"]
            fn $phase() {
                super::upgrade_and_recover(super::Layout::$layout, super::Victim::$victim, stringify!($phase));
            }
        )+}
    };
}

cases!(leader_killed, Three, Leader);
cases!(standby_killed, Three, Standby);
cases!(reserve_killed, Three, Reserve);
cases!(host_lost, Three, LeadersHost);
cases!(host_lost_with_a_witness, Witness, LeadersHost: upgrading committed);
cases!(host_lost_on_etcd, Etcd, LeadersHost: linking starting);

//! One trial: its loads begin, the cluster bears them, and it becomes whole again.

use std::fs;
use std::time::Duration;

use fastrand::Rng;

use super::Load;
use super::application::{self, ORDINARY_ROLE, Writer};
use super::rig::Rig;
use super::shortages::{ENDLESS_PROCEDURE, ENDLESS_QUERY, Shortage};
use crate::chaos::links::pair::{DEAD, WITNESS, pause};
use crate::cluster::{clock, poll_for};
use crate::sql::Session;
use crate::testbed::disk::Disk;

const LONGEST_FLUSH: Duration = Duration::from_secs(20);
/// A login check begins within 15 s, and then has the time to end in a kill.
const LOAD_TIME: Duration = Duration::from_secs(40);
/// For a server that has no other load than an unread log.
const RESPONSE_TIME: Duration = Duration::from_secs(3);

pub struct Trial<'t> {
    rig: &'t mut Rig,
    loads: &'t [Load],
    name: String,
    rng: Rng,
    /// The loaded host. It is the primary, or becomes it for a rejoin.
    host: usize,
    writer: Writer,
}

impl<'t> Trial<'t> {
    /// Returns the longest pause between two commits. For a rejoin, it counts from the new primary's first commit.
    pub fn run(rig: &'t mut Rig, loads: &'t [Load], number: usize, name: String, rng: Rng) -> Duration {
        let primary = rig.pair.settled().host;
        let host = if loads.contains(&Load::Rejoin) { 1 - primary } else { primary };
        let log_size = fs::metadata(rig.pair.hosts.cluster.log_path(host)).expect("the agent was started").len();
        let writer = Writer::start(&rig.pair, host, number);
        let mut trial = Self { rig, loads, name, rng, host, writer };
        let loses_standby = loads.iter().any(|load| load.loses_standby());

        let shortage = trial.begin();
        if loses_standby {
            trial.lose_standby();
        } else if loads.contains(&Load::Rejoin) {
            trial.lose_primary_and_rejoin();
        } else {
            trial.bear();
        }
        trial.watch(Duration::ZERO);
        assert!(shortage.lasts(), "{}: a session of the load was ended", trial.name);
        drop(shortage);

        let forbids_stall = trial.forbids_stall();
        let Self { rig, name, writer, .. } = trial;
        application::terminate_sessions(&rig.pair.hosts.cluster, host);
        if loses_standby {
            rig.pair.bring_back(1 - host);
        }
        let longest = writer.finish(&rig.pair, &name);
        let log = rig.pair.hosts.cluster.log_from(host, log_size);
        let verdict = log.lines().find(|line| forbids_stall && line.contains("[stalled]"));
        assert_eq!(verdict, None, "{name}: the primary was called stalled");
        assert!(loads != [Load::Log] || longest < RESPONSE_TIME, "{name}: commits stood for {longest:?}");
        longest
    }

    /// A disk that is frozen for half of `primary_stall_timeout` is rightly reported.
    fn forbids_stall(&self) -> bool {
        self.loads.iter().any(|load| load.computes()) && !self.loads.contains(&Load::Disks)
    }

    fn begin(&mut self) -> Shortage {
        let (rig, host, mut shortage) = (&*self.rig, self.host, Shortage::default());
        let mut readers = if self.loads.contains(&Load::Memory) { Shortage::readers(rig, host) } else { Vec::new() };
        for load in self.loads {
            match load {
                Load::Log => {
                    shortage.keep(rig.log_readers[host].stop());
                    // The agent logs a reload.
                    rig.pair.hosts.reload(host);
                    self.assert_error_is_answered();
                }
                Load::Queries => shortage.add_busy_backends(rig, host, ENDLESS_QUERY),
                Load::Procedures => shortage.add_busy_backends(rig, host, ENDLESS_PROCEDURE),
                Load::Memory => shortage.shrink_page_cache(rig, host, std::mem::take(&mut readers)),
                Load::Voters | Load::Disks => {}
                Load::Slots if self.rng.u8(..4) == 0 => shortage.fill_slots(rig, host, "postgres"),
                Load::Slots => shortage.take_agents_slots(rig, host),
                Load::Tasks => shortage.use_up_tasks(rig, host),
                Load::Descriptors => shortage.use_up_descriptors(rig, host),
                Load::Rejoin => shortage.fill_slots(rig, host, ORDINARY_ROLE),
            }
        }
        shortage
    }

    /// Lets the time pass, and fails as soon as the server is disturbed.
    fn watch(&self, time: Duration) {
        let began = clock();
        loop {
            self.writer.assert_undisturbed(&self.rig.pair, &self.name);
            let Some(left) = time.checked_sub(began.elapsed()) else { return };
            pause(left.min(Duration::from_millis(200)));
        }
    }

    fn bear(&mut self) {
        let began = clock();
        if self.loads.contains(&Load::Voters) {
            self.freeze_other_voters();
        }
        if self.loads.contains(&Load::Disks) {
            let longest = self.rig.primary_stall_timeout - Duration::from_secs(1);
            while began.elapsed() < LOAD_TIME {
                self.freeze_all_disks(longest);
            }
        }
        while self.loads != [Load::Voters] && began.elapsed() < LOAD_TIME {
            if self.loads == [Load::Log] {
                self.assert_error_is_answered();
            }
            if self.forbids_stall() {
                self.assert_not_listed_as_stalled();
            }
            self.watch(Duration::from_secs(1));
        }
    }

    /// Mostly close to `longest`, and at least a third of it.
    fn up_to(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(1.0 - self.rng.f64().powi(3) * 2.0 / 3.0)
    }

    /// Freezes the disks in their order and thaws them in the opposite one, so the last is frozen for `time` at most.
    fn freeze(&self, disks: &[&Disk], time: Duration) {
        let began = clock();
        let mut frozen: Vec<_> = disks.iter().map(|disk| disk.freeze()).collect();
        frozen.reverse();
        self.watch(time.saturating_sub(began.elapsed()));
    }

    fn freeze_other_voters(&mut self) {
        let time = if self.loads.len() == 1 { LONGEST_FLUSH } else { self.up_to(LONGEST_FLUSH) };
        let (standby, shares_disk) = (1 - self.host, self.rng.bool());
        let mut disks = vec![&self.rig.store_disks[WITNESS], &self.rig.store_disks[standby]];
        disks.extend(shares_disk.then_some(&self.rig.data_disks[standby]));
        self.freeze(&disks, time);
    }

    fn freeze_all_disks(&mut self, longest: Duration) {
        let (time, respite) = (self.up_to(longest), Duration::from_millis(self.rng.u64(500..2000)));
        let data = [1 - self.host, self.host].map(|host| &self.rig.data_disks[host]);
        self.freeze(&Vec::from_iter(self.rig.store_disks.iter().chain(data)), time);
        self.watch(respite);
    }

    fn assert_error_is_answered(&self) {
        let session = Session { timeout: Some(RESPONSE_TIME), ..Session::DEFAULT };
        let answer = self.rig.pair.hosts.try_sql_in(self.host, session, &["select 1 / 0"]);
        let is_answered = answer.as_ref().is_err_and(|error| error.contains("division by zero"));
        assert!(is_answered, "{}: a statement that logs an error got {answer:?}", self.name);
    }

    fn assert_not_listed_as_stalled(&self) {
        let table = self.rig.pair.hosts.succeeds(WITNESS, "tamadactl list");
        let name = format!("db{}", self.host + 1);
        let is_well = table.lines().find(|line| line.contains(&name)).is_some_and(|line| !line.contains("stalled"));
        assert!(is_well, "{}: the primary is missing, or was called stalled:\n{table}", self.name);
    }

    fn lose_standby(&mut self) {
        let deadline = self.rig.ttl + Duration::from_secs(1);
        let lead_time = Duration::from_millis(self.rng.u64(1000..8000));
        self.watch(lead_time);
        let (cluster, record) = (&mut self.rig.pair.hosts.cluster, &self.writer.record);
        cluster.testbed.impair(1 - self.host, DEAD);
        let lost_at = record.now();
        cluster.kill_host(1 - self.host);
        // The longer wait tells a late commit from a hung one.
        let resumed = poll_for(deadline * 4, || record.first_acknowledged_since(lost_at)).map(|at| at - lost_at);
        self.watch(Duration::ZERO);
        let resumed = resumed.unwrap_or_else(|| panic!("{}: commits hang after the standby's loss", self.name));
        assert!(resumed <= deadline, "{}: commits resumed {resumed:?} after the standby's loss", self.name);
        // A lease that could not be renewed since the loss ends in this time.
        self.watch(deadline);
    }

    fn lose_primary_and_rejoin(&mut self) {
        let (pair, former) = (&mut self.rig.pair, 1 - self.host);
        pair.hosts.cluster.testbed.impair(former, DEAD);
        // With a row of its own, the former primary needs a rewind.
        pair.hosts.sql(former, "set synchronous_commit = local; insert into chaos values (0)");
        pair.lose(former);
        eprintln!("  the former primary rejoined after {:.1} s", pair.bring_back(former).as_secs_f64());
    }
}

//! The failure detectors of `fast_failover`: which hosts each agent watches, and which of them it finds silent.
//!
//! A host's kernel answers as long as its agent or PostgreSQL listens, even if frozen. Probes are simulated only while
//! one of them could fail, to keep runs fast.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tamada_core::Event;
use tamada_model::WatchedHost;

use super::{SimEvent, World};
use crate::member::RunState;
use crate::net::{Endpoint, Traffic};
use crate::{Host, Moment};

const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const SILENT_AFTER: Duration = Duration::from_millis(400);
/// The leader probes its standbys less often.
const STANDBY_SILENT_AFTER: Duration = Duration::from_millis(1400);

#[derive(Debug, Default)]
pub(super) struct Detectors {
    /// By the watching and the watched host.
    watches: BTreeMap<(Host, Host), PeerWatch>,
    /// The members that find every host silent, by the number of the fault. `None` stands for all members.
    pub false_alarms: BTreeMap<usize, Option<Host>>,
    is_scheduled: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct PeerWatch {
    timeout: Duration,
    unanswered_since: Option<Moment>,
    is_silent: bool,
}

impl World {
    pub(super) fn watch_hosts(&mut self, watcher: Host, hosts: &[WatchedHost]) {
        let hosts: BTreeMap<Host, bool> = hosts
            .iter()
            .filter_map(|host| {
                Some((self.host(host.name.as_str()).or(Host::named(host.name.as_str()))?, host.is_leader))
            })
            .collect();
        self.detectors.watches.retain(|(by, host), _| *by != watcher || hosts.contains_key(host));
        for (host, is_leader) in hosts {
            self.detectors.watches.entry((watcher, host)).or_default().timeout =
                if is_leader { SILENT_AFTER } else { STANDBY_SILENT_AFTER };
        }
        self.schedule_probes();
    }

    /// Call this whenever a host or a link may have failed.
    pub(super) fn schedule_probes(&mut self) {
        if !self.detectors.watches.is_empty() && !std::mem::replace(&mut self.detectors.is_scheduled, true) {
            self.queue.put(self.now + PROBE_INTERVAL, SimEvent::ProbeHosts);
        }
    }

    pub(super) fn probe_hosts(&mut self) {
        self.detectors.is_scheduled = false;
        let mut changed = BTreeSet::new();
        for ((watcher, host), before) in self.detectors.watches.clone() {
            let is_alarmed = self.detectors.false_alarms.values().any(|at| at.is_none_or(|at| at == watcher));
            let is_suspect = is_alarmed || before.is_silent || before.unanswered_since.is_some();
            if !is_suspect && !self.probe_may_fail(watcher, host) {
                continue;
            }
            self.schedule_probes();
            if !self.members[watcher.0].is_responsive() {
                continue;
            }
            let unanswered_since = (!self.answers(watcher, host)).then(|| before.unanswered_since.unwrap_or(self.now));
            let is_silent = is_alarmed || unanswered_since.is_some_and(|since| self.now.since(since) >= before.timeout);
            self.detectors.watches.insert((watcher, host), PeerWatch { unanswered_since, is_silent, ..before });
            changed.extend((is_silent != before.is_silent).then_some(watcher));
        }
        changed.into_iter().for_each(|watcher| self.report_silence(watcher));
    }

    fn open_ports(&self, host: Host) -> impl Iterator<Item = Traffic> + use<> {
        let member = &self.members[host.0];
        let is_up = member.host_state == RunState::Running;
        let ports = [(Traffic::Rest, member.agent().is_some()), (Traffic::Postgres, self.pg.is_running(host))];
        ports.into_iter().filter_map(move |(port, listens)| (is_up && listens).then_some(port))
    }

    fn probe_may_fail(&self, watcher: Host, host: Host) -> bool {
        let [here, there] = [watcher, host].map(Endpoint::Host);
        let works = |port| self.net.is_faultless(here, there, port) && self.net.is_faultless(there, here, port);
        !self.open_ports(host).any(works)
    }

    fn answers(&mut self, watcher: Host, host: Host) -> bool {
        let [here, there] = [watcher, host].map(Endpoint::Host);
        let mut ports = self.open_ports(host);
        let connects = |port| self.net.round_trip(here, there, port).is_some_and(|trip| trip < SILENT_AFTER);
        ports.any(connects)
    }

    fn report_silence(&mut self, watcher: Host) {
        let silent = self.detectors.watches.iter().filter(|((by, _), watch)| *by == watcher && watch.is_silent);
        let names: Vec<&str> = silent.map(|((_, host), _)| self.pg.member_name(*host)).collect();
        self.trace.record(self.now, Some(watcher), || format!("silent hosts: [{}]", names.join(", ")));
        self.deliver(watcher, Event::Silent(names.into_iter().map(Into::into).collect()));
    }
}

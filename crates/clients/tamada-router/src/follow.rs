//! Follows the cluster: reads the DCS when it changes, checks the members, and publishes the routes.
//!
//! All requests run concurrently, a check and a watch per member and one read of the DCS, so that an unreachable host
//! delays nothing else.

mod check;
mod decide;
mod log;
mod members;
mod pace;
mod reason;
mod source;
mod topology;
mod watch;

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{Member, MemberName, Mono, WatchedHost};
use tamada_net::liveness::{Host, HostWatch, Liveness};
use tamada_os::clock::mono;
use tamada_wire::rest::TopologyDocument;
use tokio::sync::mpsc;
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::check::Probe;
use self::decide::{Decision, decide};
pub use self::members::{KnownMembers, MemberError, Members, try_members};
use self::pace::{MIN_INTERVAL, Pace, end_of_pause};
use self::reason::Reason;
use self::source::Reading;
pub use self::source::Source;
use self::topology::{Check, Health, Lock, Topology};
use self::watch::{Answer, ClusterWatch};
use crate::proxy::{Backend, Routes};
use crate::settings::{ClusterAccess, Policy, Settings};

pub struct Follower {
    source: Arc<Source>,
    client: Client,
    scope: Arc<str>,
    topology: Topology,
    decision: Decision,
    started_at: Mono,
    changed_at: Mono,
    /// How the last read failed.
    read_failure: Option<Discriminant<Reading>>,
    read: Schedule,
    checks: BTreeMap<MemberName, Schedule>,
    watches: BTreeMap<MemberName, ClusterWatch>,
    tasks: JoinSet<Done>,
    log: log::RouteLog,
    /// With `fast_failover`. The watch of the DCS may go silent with this host.
    leader_host: HostWatch,
}

/// When a recurring request is made next.
#[derive(Default)]
struct Schedule {
    is_running: bool,
    /// An event asks for a request that begins after it.
    is_requested: bool,
    ended_at: Option<Mono>,
}

impl Schedule {
    /// `None` while a request runs.
    fn due(&self, interval: Duration, origin: Mono, tick: Duration) -> Option<Mono> {
        let pause = if self.is_requested { MIN_INTERVAL } else { interval };
        (!self.is_running)
            .then(|| self.ended_at.map_or(Mono::default(), |ended| end_of_pause(ended, pause, origin, tick)))
    }

    /// Returns whether the request was asked for.
    fn begin(&mut self) -> bool {
        self.is_running = true;
        std::mem::take(&mut self.is_requested)
    }

    fn end(&mut self, now: Mono) {
        (self.is_running, self.ended_at) = (false, Some(now));
    }
}

enum Done {
    Read { began: Mono, reading: Reading },
    Watch { name: MemberName, answer: Answer },
    Check { name: MemberName, key: Arc<Member>, began: Mono, outcome: Option<(Health, Option<SocketAddr>)> },
}

impl Follower {
    pub fn new(source: Arc<Source>, cluster: ClusterAccess) -> Self {
        let mut topology = Topology::new(mono());
        topology.own_member = cluster.member;
        Self {
            source,
            client: cluster.client,
            scope: cluster.scope.into(),
            topology,
            decision: Decision::default(),
            started_at: mono(),
            changed_at: mono(),
            read_failure: None,
            read: Schedule::default(),
            checks: BTreeMap::new(),
            watches: BTreeMap::new(),
            tasks: JoinSet::new(),
            log: log::RouteLog::default(),
            leader_host: HostWatch::default(),
        }
    }

    /// Never returns.
    pub async fn run(
        mut self,
        mut settings: Receiver<Settings>,
        mut suspects: mpsc::Receiver<Backend>,
        routes: &Sender<Routes>,
    ) {
        // A channel without a sender never notifies.
        let mut dcs_changed = self.source.dcs().map_or_else(|| Sender::new(0).subscribe(), |dcs| dcs.changed());
        let mut policy = self.configure(&settings.borrow_and_update());
        loop {
            self.decide(policy, routes);
            self.start_watches();
            let wake = self.start_due(policy);
            tokio::select! {
                Some(done) = self.tasks.join_next() => match done {
                    Ok(done) => self.record(done),
                    Err(error) => std::panic::resume_unwind(Box::new(error.to_string())),
                },
                Ok(()) = dcs_changed.changed() => self.read.is_requested = true,
                liveness = self.leader_host.changed() => self.record_liveness(&liveness),
                Some(suspect) = suspects.recv() => self.suspect(&MemberName::new(suspect.name)),
                Ok(()) = settings.changed() => policy = self.configure(&settings.borrow_and_update()),
                () = tokio::time::sleep(wake) => {}
            }
        }
    }

    fn configure(&mut self, settings: &Settings) -> Policy {
        self.topology.own_site.clone_from(&settings.site);
        if let Source::Members(members) = &*self.source {
            members.configure(&settings.members, settings.data_dir.as_ref());
            self.read.is_requested = true;
        }
        self.check_all();
        settings.policy
    }

    fn start_watches(&mut self) {
        self.watches.retain(|name, watch| watch.is_running || self.topology.nodes.contains_key(name));
        for (name, node) in &self.topology.nodes {
            let watch = self.watches.entry(name.clone()).or_default();
            if let Some(api_url) = node.key.api_url.as_deref().filter(|_| !watch.is_running) {
                let (name, answer) = (name.clone(), watch.begin(self.client.clone(), api_url, mono()));
                self.tasks.spawn(async move { Done::Watch { name, answer: answer.await } });
            }
        }
    }

    fn decide(&mut self, policy: Policy, routes: &Sender<Routes>) {
        let now = mono();
        let decision = decide(&self.topology, &self.decision, policy, now);
        if self.decision.read_write.routes() && !decision.read_write.routes() {
            (self.changed_at, self.read.is_requested) = (now, true);
        }
        let new = decision.to_routes(&self.topology, policy);
        routes.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
        if self.read.ended_at.is_some() {
            self.log.record(&decision, &new, policy);
        }
        self.decision = decision;
    }

    /// Starts the requests that are due, and returns the time until the next one is.
    fn start_due(&mut self, policy: Policy) -> Duration {
        let (now, topology) = (mono(), &self.topology);
        let pace = Pace {
            topology,
            decision: &self.decision,
            policy,
            changed_at: self.changed_at,
            now,
            expects_takeover: self.leader_host.is_down(),
        };
        let mut wake = now + policy.check_interval;
        let mut is_due = |schedule: &Schedule, interval| {
            let due = schedule.due(interval, self.started_at, policy.check_interval);
            wake = due.filter(|due| *due > now).map_or(wake, |due| wake.min(due));
            due.is_some_and(|due| due <= now)
        };
        if is_due(&self.read, pace.read_interval()) {
            self.read.begin();
            let (source, has_failed) = (self.source.clone(), topology.lock == Lock::Unknown);
            self.tasks.spawn(async move { Done::Read { began: now, reading: source.read(has_failed).await } });
        }
        self.checks.retain(|name, schedule| schedule.is_running || topology.nodes.contains_key(name));
        for (name, node) in &topology.nodes {
            let schedule = self.checks.entry(name.clone()).or_default();
            if !is_due(schedule, pace.check_interval(name)) {
                continue;
            }
            let is_suspect = schedule.begin();
            let probe = Probe {
                client: self.client.clone(),
                scope: self.scope.clone(),
                name: name.clone(),
                key: node.key.clone(),
                address: node.address,
                is_suspect,
                idle_interval: (!is_suspect && pace.is_idle(node)).then_some(policy.check_interval),
                leader_position: topology.leader_position(),
                timeout: policy.check_timeout,
            };
            self.tasks.spawn(async move {
                let outcome = probe.run().await;
                Done::Check { name: probe.name, key: probe.key, began: now, outcome }
            });
        }
        now.until(wake)
    }

    fn record(&mut self, done: Done) {
        let now = mono();
        match done {
            Done::Read { began, reading } => {
                self.read.end(now);
                self.record_read(reading, began, now);
            }
            Done::Watch { name, answer } => {
                let watch = self.watches.entry(name.clone()).or_default();
                let is_stopping = matches!(answer, Answer::Version { is_stopping: true, .. });
                let has_changed = watch.end(answer, now);
                if has_changed {
                    self.checks.entry(name.clone()).or_default().is_requested = true;
                    self.read.is_requested = true;
                }
                if let Some(node) = self.topology.nodes.get_mut(&name) {
                    node.is_watched = watch.is_established();
                    node.announced_stop_at = (has_changed && is_stopping).then_some(now).or(node.announced_stop_at);
                }
            }
            Done::Check { name, key, began, outcome } => {
                self.checks.entry(name.clone()).or_default().end(now);
                if let Some((health, address)) = outcome {
                    self.topology.record_check(&name, &key, Check { began, ended: now, health }, address);
                }
            }
        }
    }

    fn record_read(&mut self, reading: Reading, began: Mono, now: Mono) {
        let state = |topology: &Topology| {
            (
                topology.lock.clone(),
                topology.switchover.as_ref().map(|request| request.since),
                topology.is_standby_cluster,
            )
        };
        let before = state(&self.topology);
        let failure = reading.failure();
        let earlier = std::mem::replace(&mut self.read_failure, failure.as_ref().map(|_| discriminant(&reading)));
        match failure {
            _ if earlier == self.read_failure => {}
            Some(failure) => warn!("router: {failure}"),
            None => info!("router: the DCS can be read again"),
        }
        match &reading {
            Reading::Current(document) => self.leader_host.set(leader_host(document)),
            Reading::NoCluster(_) => self.leader_host.set(None),
            Reading::Failed(_) | Reading::Outdated(_) | Reading::NoMember(_) => {}
        }
        self.topology.record_read(reading, began, now);
        if state(&self.topology) != before {
            self.changed_at = now;
            self.check_all();
        }
    }

    fn record_liveness(&mut self, liveness: &Liveness) {
        if let (Liveness::Silent(names), Some(dcs)) = (liveness, self.source.dcs()) {
            dcs.leave_host(names);
        }
        (self.changed_at, self.read.is_requested) = (mono(), true);
    }

    fn suspect(&mut self, name: &MemberName) {
        if let Some(schedule) = self.checks.get_mut(name) {
            schedule.is_requested = true;
        }
        self.read.is_requested |= matches!(self.decision.read_write.reason(), Reason::Published(_));
    }

    fn check_all(&mut self) {
        self.checks.values_mut().for_each(|schedule| schedule.is_requested = true);
    }
}

fn leader_host(document: &TopologyDocument) -> Option<Host> {
    let name = document.leader.clone().filter(|_| document.fast_failover)?;
    let Member { api_url, conn_url, .. } = &**document.members.get(&name)?;
    Host::of_member(&WatchedHost { name, api_url: api_url.clone()?, conn_url: conn_url.clone()?, is_leader: true })
}

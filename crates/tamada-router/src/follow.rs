//! Follows the cluster: reads the DCS when it changes, checks the members, and publishes the routes.
//!
//! All requests run concurrently, one per member and one for the DCS, so that an unreachable host delays nothing else.

mod check;
mod decide;
mod log;
mod pace;
mod reason;
mod topology;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_clock::mono;
use tamada_dcs::{Dcs, DcsError};
use tamada_model::{Cluster, Member, MemberName, Mono};
use tamada_net::silence::{Host, HostWatch, Liveness};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::check::Probe;
use self::decide::{Decision, decide};
use self::pace::{MIN_INTERVAL, Pace};
use self::reason::{NoCluster, Reason};
use self::topology::{Check, Health, Lock, Topology};
use crate::proxy::{Backend, Routes};
use crate::settings::{Policy, Settings};

/// After this time the router asks the members who the leader is.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// For a DCS that has just failed: connecting and logging in may take longer than a read.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// While the cluster has no keys, the namespace is listed at most this often.
const LIST_INTERVAL: Duration = Duration::from_secs(10);

pub struct Follower {
    dcs: Arc<dyn Dcs>,
    client: Client,
    scope: Arc<str>,
    topology: Topology,
    decision: Decision,
    changed_at: Mono,
    has_dcs_error: bool,
    /// When the other clusters were last listed, and their names.
    listed: Option<(Mono, Vec<String>)>,
    read: Schedule,
    checks: BTreeMap<MemberName, Schedule>,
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
    fn due(&self, interval: Duration) -> Option<Mono> {
        let pause = if self.is_requested { MIN_INTERVAL } else { interval };
        (!self.is_running).then(|| self.ended_at.map_or(Mono::default(), |ended| ended + pause))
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
    Read { began: Mono, cluster: Box<Result<Cluster, DcsError>>, other_clusters: Option<Vec<String>> },
    Check { name: MemberName, key: Arc<Member>, began: Mono, outcome: Option<(Health, Option<SocketAddr>)> },
}

impl Follower {
    pub fn new(dcs: Arc<dyn Dcs>, client: Client, scope: &str) -> Self {
        Self {
            dcs,
            client,
            scope: scope.into(),
            topology: Topology::new(mono()),
            decision: Decision::default(),
            changed_at: mono(),
            has_dcs_error: false,
            listed: None,
            read: Schedule::default(),
            checks: BTreeMap::new(),
            tasks: JoinSet::new(),
            log: log::RouteLog::default(),
            leader_host: HostWatch::default(),
        }
    }

    /// Never returns.
    pub async fn run(
        mut self,
        mut settings: watch::Receiver<Settings>,
        mut suspects: mpsc::Receiver<Backend>,
        routes: &watch::Sender<Routes>,
    ) {
        let mut dcs_changed = self.dcs.changed();
        loop {
            let policy = settings.borrow_and_update().policy;
            self.topology.own_site.clone_from(&settings.borrow().site);
            self.decide(policy, routes);
            let wake = self.start_due(policy);
            tokio::select! {
                Some(done) = self.tasks.join_next() => match done {
                    Ok(done) => self.record(done),
                    Err(error) => std::panic::resume_unwind(Box::new(error.to_string())),
                },
                Ok(()) = dcs_changed.changed() => self.read.is_requested = true,
                liveness = self.leader_host.changed() => self.record_liveness(&liveness),
                Some(suspect) = suspects.recv() => self.suspect(&MemberName::new(suspect.name)),
                Ok(()) = settings.changed() => self.check_all(),
                () = tokio::time::sleep(wake) => {}
            }
        }
    }

    fn decide(&mut self, policy: Policy, routes: &watch::Sender<Routes>) {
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
        let mut is_due = |due: Option<Mono>| {
            wake = due.filter(|due| *due > now).map_or(wake, |due| wake.min(due));
            due.is_some_and(|due| due <= now)
        };
        if is_due(self.read.due(pace.read_interval())) {
            self.read.begin();
            let timeout = if topology.lock == Lock::Unknown { RECONNECT_TIMEOUT } else { READ_TIMEOUT };
            let dcs = self.dcs.clone();
            let may_list = self.listed.as_ref().is_none_or(|(at, _)| now.since(*at) >= LIST_INTERVAL);
            self.tasks.spawn(async move {
                let cluster = dcs.read(timeout).await;
                let other_clusters = match may_list && has_no_keys(&cluster) {
                    true => Some(dcs.other_clusters(READ_TIMEOUT).await.unwrap_or_default()),
                    false => None,
                };
                Done::Read { began: now, cluster: Box::new(cluster), other_clusters }
            });
        }
        self.checks.retain(|name, schedule| schedule.is_running || topology.nodes.contains_key(name));
        for (name, node) in &topology.nodes {
            let schedule = self.checks.entry(name.clone()).or_default();
            if !is_due(schedule.due(pace.check_interval(name))) {
                continue;
            }
            let probe = Probe {
                client: self.client.clone(),
                scope: self.scope.clone(),
                name: name.clone(),
                key: node.key.clone(),
                address: node.address,
                is_suspect: schedule.begin(),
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
            Done::Read { began, cluster, other_clusters } => {
                self.listed = other_clusters.map(|names| (now, names)).or(self.listed.take());
                self.read.end(now);
                self.record_read(*cluster, began, now);
            }
            Done::Check { name, key, began, outcome } => {
                self.checks.entry(name.clone()).or_default().end(now);
                if let Some((health, address)) = outcome {
                    self.topology.record_check(&name, &key, Check { began, health }, address);
                }
            }
        }
    }

    fn record_read(&mut self, cluster: Result<Cluster, DcsError>, began: Mono, now: Mono) {
        let state = |topology: &Topology| {
            (
                topology.lock.clone(),
                topology.switchover.as_ref().map(|request| request.since),
                topology.is_standby_cluster,
            )
        };
        let before = state(&self.topology);
        self.topology.no_cluster = has_no_keys(&cluster).then(|| NoCluster {
            scope: self.scope.to_string(),
            others: self.listed.iter().flat_map(|(_, names)| names.clone()).collect(),
        });
        match (&cluster, std::mem::replace(&mut self.has_dcs_error, cluster.is_err())) {
            (Err(error), false) => warn!("router: cannot read the DCS ({error}); relying on the members' REST APIs"),
            (Ok(_), true) => info!("router: the DCS can be read again"),
            (Err(_), true) | (Ok(_), false) => {}
        }
        match cluster {
            Ok(cluster) => {
                let leader = cluster.leader_name().and_then(|leader| cluster.watched_host(leader));
                self.leader_host.set(leader.as_ref().and_then(Host::of_member));
                self.topology.record_read(&cluster, began, now);
            }
            Err(_) => self.topology.record_failed_read(now),
        }
        if state(&self.topology) != before {
            self.changed_at = now;
            self.check_all();
        }
    }

    fn record_liveness(&mut self, liveness: &Liveness) {
        if let Liveness::Silent(names) = liveness {
            self.dcs.leave_host(names);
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

fn has_no_keys(cluster: &Result<Cluster, DcsError>) -> bool {
    cluster.as_ref().is_ok_and(|cluster| *cluster == Cluster::default())
}

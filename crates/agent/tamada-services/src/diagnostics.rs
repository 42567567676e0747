//! Collects the facts for `tamadactl doctor` and `show-config --effective`.
//!
//! This runs on the REST thread, and shares no connection or thread with the HA cycle. Any client may request the
//! diagnostics, so one collection runs at a time, and requests that arrive meanwhile share its result.

mod backup_trial;
mod cache;
mod exposure;
mod growth;
mod hba;
mod parameters;
mod preconditions;
mod routing;
mod trials;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tamada_api::client::Client;
use tamada_config::Layers;
use tamada_model::{Member, MemberName, Mono, Report, Unverified};
use tamada_os::clock;
use tamada_pgbouncer::PgBouncers;
use tamada_postgres::{PgError, Postgres};
use tamada_process::runner::Runner;
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::diagnostics::{
    Diagnostics, FACT_TIMEOUT, HbaRule, Host, LoginProblem, Peer, SecretsStatus, Server, ServiceStatus, Setting,
    Settings, Unread, VoterLink,
};
use tamada_wire::events::{Event, EventList, Kind};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use self::cache::Cache;
use crate::Context;
use crate::dcs::EmbeddedNode;
use crate::equivalence::Comparisons;
use crate::host::HostSampler;

pub(crate) use exposure::public_part;
pub use routing::ProblemSource;

/// A document that the agent collects on request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inquiry {
    /// The diagnostics that any client may read.
    Diagnostics,
    /// The diagnostics with the facts that would help an attacker.
    FullDiagnostics,
    /// The same, without reusing earlier results.
    FreshDiagnostics,
    /// The full diagnostics with longer timeouts, for a host that was too busy for the usual ones.
    SlowDiagnostics,
    /// The effective configuration.
    Settings,
    /// A new comparison of the host with what the databases use.
    Equivalence,
}

/// Replaces [`FACT_TIMEOUT`] for [`Inquiry::SlowDiagnostics`].
const SLOW_TIMEOUT: Duration = Duration::from_secs(6);
/// A result is reused for this long, so that a loop of requests cannot keep PostgreSQL and the other members busy.
const REUSE: Duration = Duration::from_secs(1);
const REUSE_STABLE: Duration = Duration::from_secs(5 * 60);

type ReadRules = (Option<String>, Result<Vec<HbaRule>, Unread>);

pub struct Collector {
    postgres: Postgres,
    client: Client,
    store: Option<tamada_raft::Client>,
    runner: Runner,
    layers: watch::Receiver<Arc<Layers>>,
    rejected_reload: watch::Receiver<Option<String>>,
    secrets: watch::Receiver<SecretsStatus>,
    events: watch::Receiver<Arc<EventList>>,
    host: HostSampler,
    samples: Mutex<growth::Samples>,
    equivalence: Comparisons,
    trials: trials::Runner,
    preconditions: preconditions::Reader,
    problems: Vec<ProblemSource>,
    consoles: routing::Consoles,
    /// The `api_url`s that have responded lately, and when.
    responded: Mutex<BTreeMap<String, Mono>>,
    hba_rules: Cache<ReadRules>,
    last: Cache<Diagnostics>,
}

impl Collector {
    pub fn new(
        context: &Context,
        embedded: Option<&EmbeddedNode>,
        rejected_reload: watch::Receiver<Option<String>>,
        secrets: watch::Receiver<SecretsStatus>,
        events: watch::Receiver<Arc<EventList>>,
        problems: Vec<ProblemSource>,
        pgbouncers: PgBouncers,
    ) -> Self {
        Self {
            postgres: context.postgres.clone(),
            client: context.client.clone(),
            store: embedded.map(EmbeddedNode::client),
            runner: context.runner.clone(),
            layers: context.layers.clone(),
            rejected_reload,
            secrets,
            events,
            equivalence: Comparisons::start(context),
            host: context.host.clone(),
            samples: Mutex::default(),
            trials: trials::Runner::new(context.periods),
            preconditions: preconditions::Reader::default(),
            problems,
            consoles: routing::Consoles::new(pgbouncers),
            responded: Mutex::default(),
            hba_rules: Cache::default(),
            last: Cache::default(),
        }
    }

    pub async fn answer(&self, inquiry: Inquiry, report: &Report) -> serde_json::Value {
        let layers = self.layers.borrow().clone();
        let received = clock::now();
        let may_write = match inquiry {
            Inquiry::Settings => return json!(settings(&layers, report)),
            Inquiry::Equivalence => return json!(self.equivalence.get(true).await),
            Inquiry::Diagnostics => false,
            Inquiry::FullDiagnostics | Inquiry::FreshDiagnostics | Inquiry::SlowDiagnostics => true,
        };
        let fresh = inquiry == Inquiry::FreshDiagnostics;
        let restricted = async {
            match may_write {
                true => {
                    let trials = self.trials.results(&self.postgres, &layers, report, inquiry);
                    let bypasses = routing::bypasses(&self.postgres, &layers.checked, report, None);
                    let (hba_rules, bypasses, trials) = tokio::join!(self.hba_rules(inquiry), bypasses, trials);
                    Some(exposure::restricted(
                        &layers,
                        report,
                        &self.postgres.hba().subnets(),
                        hba_rules,
                        bypasses,
                        trials,
                        self.rejected_reload.borrow().clone(),
                    ))
                }
                false => None,
            }
        };
        let reuse = if fresh || inquiry == Inquiry::SlowDiagnostics { Duration::ZERO } else { REUSE };
        let collected = cached(&self.last, inquiry, |_| reuse, Box::pin(self.collect(&layers, report, inquiry)));
        let ((problems, poolers), login, equivalence, voter_links, restricted, mut collected) = tokio::join!(
            self.consoles.inspect(inquiry, report),
            self.postgres.stalls().login_obstacle(fresh),
            self.equivalence.get(fresh),
            self.voter_links(may_write),
            restricted,
            collected
        );
        collected.login = login.map(|(obstacle, detail)| LoginProblem { obstacle, detail });
        collected.voter_links = voter_links;
        collected.equivalence = Some(equivalence);
        if let Some(routing) = &mut collected.routing {
            routing.problems.extend(problems);
            routing.poolers = Some(poolers);
        }
        collected.secrets = Some(self.secrets.borrow().clone());
        collected.services = services(&self.runner);
        let facts = Diagnostics { received_at: received.wall, sent_at: clock::now().wall, restricted, ..collected };
        if may_write { json!(facts) } else { public_part(facts) }
    }

    async fn collect(&self, layers: &Arc<Layers>, report: &Report, inquiry: Inquiry) -> Diagnostics {
        let now = clock::now();
        let members = report.cluster.iter().flat_map(|cluster| &cluster.members);
        let others = members.filter(|(name, _)| **name != report.name);
        let peers = join_all(others.map(|(name, member)| self.reach(name, member, inquiry)));
        let preconditions = self.preconditions.read(&layers.checked, inquiry == Inquiry::FreshDiagnostics);
        let routing = routing::collect(&self.problems, &layers.checked, report);
        let (peers, (server, mut host), routing, preconditions) =
            tokio::join!(peers, self.local(timeout_of(inquiry)), routing, preconditions);
        if let Ok(host) = &mut host {
            self.add_growth(host, server.as_ref().ok(), report).await;
        }
        let unapplied = report.postgres.iter().flat_map(|facts| &facts.pending_configuration);
        let waits = report.postgres.as_ref().map(|facts| &facts.waits);
        Diagnostics {
            member: report.name.to_string(),
            received_at: now.wall,
            sent_at: now.wall,
            reads_dcs: report.is_fresh(now.mono),
            voter: layers.checked.dcs.raft().and_then(|raft| raft.voter.as_ref().map(|voter| voter.self_addr.clone())),
            voter_failure: self.store.as_ref().and_then(|store| store.local_failure()),
            voter_links: Vec::new(),
            peers,
            guard: report.guard.map(|guard| guard.text().to_owned()),
            unapplied: unapplied.clone().map(|(name, reason)| format!("{name}: {reason}")).collect(),
            unapplied_items: unapplied.map(|(name, reason)| (name.clone(), reason.clone())).collect(),
            secrets: None,
            equivalence: None,
            services: Vec::new(),
            login: None,
            crash_loop: self.postgres.stalls().crash_loop(),
            stalled_step: waits.into_iter().flatten().find(|waiting| waiting.is_stalled()).map(ToString::to_string),
            server,
            host,
            routing: Some(routing),
            preconditions: Some(preconditions),
            restricted: None,
        }
    }

    /// Only the full diagnostics have them, so that `why` does not wait for a distant witness.
    async fn voter_links(&self, are_wanted: bool) -> Vec<VoterLink> {
        let Some(store) = self.store.as_ref().filter(|_| are_wanted) else { return Vec::new() };
        let links = store.links().await.into_iter();
        links
            .map(|link| VoterLink {
                address: link.address,
                round_trip_seconds: link.round_trip.map(|time| time.as_secs_f64()),
            })
            .collect()
    }

    /// A backup and a verification end by themselves, so their time is left out. A clone is not sampled.
    async fn add_growth(&self, host: &mut Host, server: Option<&Server>, report: &Report) {
        let runs_task = report.cluster.as_ref().map(|cluster| BackupTasks::of(cluster)).is_some_and(|tasks| {
            Task::ALL
                .into_iter()
                .any(|task| tasks[task].running.as_ref().is_some_and(|run| run.member.as_str() == report.name.as_str()))
        });
        if let Some(server) = server {
            let usual_wal_bytes = server.max_wal_bytes + server.wal_keep_bytes.unwrap_or(0);
            self.samples.lock().await.record(clock::mono(), &mut host.volumes, usual_wal_bytes, runs_task);
        }
    }

    /// PostgreSQL is asked again as soon as the file's text differs.
    async fn hba_rules(&self, inquiry: Inquiry) -> Result<Vec<HbaRule>, Unread> {
        let text = self.postgres.hba().text().await;
        let reuse = |(then, rules): &ReadRules| stable_for(inquiry, rules.is_ok() && text.is_some() && *then == text);
        let read = async { (text.clone(), queried(timeout_of(inquiry), self.postgres.inspector().hba_rules()).await) };
        cached(&self.hba_rules, inquiry, reuse, read).await.1
    }

    /// What this member's PostgreSQL and its host's files show.
    pub async fn local(&self, limit: Duration) -> (Result<Server, Unread>, Result<Host, String>) {
        let upkeep = queried(limit, self.postgres.inspector().upkeep()).await;
        let tls_files = upkeep.as_ref().map(|upkeep| upkeep.tls_files.clone()).unwrap_or_default();
        let events = self.events.borrow().clone();
        let host = self.host.diagnostics(tls_files, self.postgres.process().postmaster_pid(), limit).await;
        (upkeep.map(|upkeep| with_gaps(upkeep.server, &events)), host)
    }

    /// Connects as this member would in a leader race, and as a replica of that member would. While
    /// PostgreSQL's port responds, the REST API is tried less often.
    async fn reach(&self, name: &MemberName, member: &Member, inquiry: Inquiry) -> Peer {
        let (url, now) = (member.api_url.clone().unwrap_or_default(), clock::mono());
        let reuse = stable_for(inquiry, member.is_running());
        let recently = self.responded.lock().await.get(&url).copied().filter(|at| now.since(*at) < reuse);
        let rest = async {
            match &member.api_url {
                Some(url) => {
                    self.client.get_from(name, url, timeout_of(inquiry)).await.err().map(|error| error.to_string())
                }
                None => Some("it publishes no api_url".to_owned()),
            }
        };
        let postgres = async {
            let address = member.address().filter(|_| member.is_running())?;
            let connected = in_time(timeout_of(inquiry), TcpStream::connect(address)).await;
            connected.and_then(|stream| stream.map_err(|error| error.to_string())).err()
        };
        let (rest_error, postgres_error) = match recently {
            None => tokio::join!(rest, postgres),
            Some(_) => match postgres.await {
                None => (None, None),
                error => (rest.await, error),
            },
        };
        let mut responded = self.responded.lock().await;
        responded.retain(|known, at| *known != url && now.since(*at) < REUSE_STABLE);
        responded.extend(rest_error.is_none().then(|| (url, recently.unwrap_or(now))));
        Peer { member: name.to_string(), rest_error, postgres_error }
    }
}

pub fn services(runner: &Runner) -> Vec<ServiceStatus> {
    let statuses = runner.statuses().into_iter().map(|(name, status)| ServiceStatus {
        name: name.to_owned(),
        failures: status.failures,
        seconds_since_failure: status.last_failure.map(|since| since.time().as_secs()),
        has_stopped: status.has_stopped,
        seconds_since_round: status.last_round.map(|since| since.time().as_secs()),
        overdue_round_seconds: status.overdue_round().map(|time| time.as_secs()),
        problems: status.problems,
    });
    statuses.collect()
}

fn timeout_of(inquiry: Inquiry) -> Duration {
    if inquiry == Inquiry::SlowDiagnostics { SLOW_TIMEOUT } else { FACT_TIMEOUT }
}

async fn cached<T: Clone>(
    cache: &Cache<T>,
    inquiry: Inquiry,
    reuse: impl FnOnce(&T) -> Duration,
    work: impl Future<Output = T>,
) -> T {
    if inquiry == Inquiry::SlowDiagnostics { cache.get_alone(reuse, work).await } else { cache.get(reuse, work).await }
}

async fn queried<T>(limit: Duration, query: impl Future<Output = Result<T, PgError>>) -> Result<T, Unread> {
    let result = in_time(limit, query).await?;
    result.map_err(|error| Unread { error: error.to_string(), proves_damage: Some(error.proves_damage()) })
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, String> {
    timeout(limit, work).await.map_err(|_| format!("no response within {} s", limit.as_secs()))
}

/// For how long the checks that repeat themselves reuse a fact that costs a TLS handshake and rarely changes.
fn stable_for(inquiry: Inquiry, is_usable: bool) -> Duration {
    let may_reuse = matches!(inquiry, Inquiry::FullDiagnostics | Inquiry::SlowDiagnostics);
    if may_reuse && is_usable { REUSE_STABLE } else { Duration::ZERO }
}

fn with_gaps(mut server: Server, events: &EventList) -> Server {
    let gap = |name: &str| {
        let is_gap = |event: &&Event| event.kind == Kind::SlotGap && event.subject.as_deref() == Some(name);
        events.open().filter(is_gap).last().map(|event| event.text.clone())
    };
    for slot in &mut server.slots {
        slot.gap = gap(&slot.name);
    }
    server
}

fn settings(layers: &Layers, report: &Report) -> Settings {
    let settings = layers.settings().into_iter().map(|setting| Setting {
        layer: setting.origin.layer().to_owned(),
        source: setting.origin.source(),
        key: setting.key,
        value: setting.value,
        note: setting.note,
    });
    let mut ignored = layers.ignored(exposure::stored_config(report));
    ignored.extend(layers.outdated_bootstrap());
    let unapplied = report.postgres.iter().flat_map(|facts| &facts.pending_configuration);
    let unapplied = unapplied.filter(|(name, _)| *name != Unverified::ITEM);
    ignored.extend(unapplied.map(|(name, reason)| format!("{name}: {reason}")));
    Settings { member: report.name.to_string(), settings: settings.collect(), ignored }
}

//! Gathers what the checks need. The DCS nodes and the members are queried concurrently, and none that is silent is asked
//! again, so any number of silent hosts delays the result by a few seconds only.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::{Client, Request, RouteError, Unexpected};
use tamada_api::routes;
use tamada_config::CheckedConfig;
use tamada_dcs::DcsError;
use tamada_dcs_backends::etcd3::survey::survey;
use tamada_model::address::authority;
use tamada_model::{Cluster, DcsConfig, Etcd3Config, Member, MemberName, PeerResponse, Settings, SystemId, Wall};
use tamada_net::tls::validity;
use tamada_net::{Cause, Detail};
use tamada_wire::beside::CopyStatus;
use tamada_wire::diagnostics::{Diagnostics, Server};
use tamada_wire::rest::{MemberStatus, MemberWhy, parse_peer_status};
use tokio::net::TcpStream;

use super::slow::was_too_busy;
use crate::dcs_kind::DcsKind;
use crate::store::{NodeStatuses, Outage};
use crate::{NamedCluster, Target, tls_hint};

const DCS_TIMEOUT: Duration = Duration::from_secs(4);
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// For each request of a command that must not keep the operator waiting.
const GLANCE_TIMEOUT: Duration = Duration::from_secs(2);
const FILE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether members try their logins and archiving now, or may report earlier results.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TrialAge {
    Fresh,
    Recent,
}

pub struct Observed {
    pub scope: String,
    /// The selected Citus group.
    pub group: Option<i64>,
    pub dcs: DcsNodes,
    /// Or why the DCS could not be read.
    pub cluster: Result<ClusterFacts, DcsError>,
    /// If it could not be read: the members that the local agent saw last. Keys and settings are defaults.
    pub without_dcs: Option<ClusterFacts>,
    /// If it could not be read: this host's expired certificate file for the DCS, and when it expired.
    pub expired_here: Option<(PathBuf, Wall)>,
}

#[derive(Clone, Default)]
pub struct DcsNodes {
    pub kind: DcsKind,
    /// Whether `nodes` are exactly the voters. Otherwise they are the configured addresses.
    pub lists_voters: bool,
    pub nodes: Vec<DcsNode>,
    /// The embedded store's nodes without a vote.
    pub learners: Vec<DcsNode>,
    pub alarms: Vec<String>,
    /// What the embedded store's nodes say about voters with another history.
    pub differences: Vec<String>,
    /// Why the embedded store cannot be read, if it has no majority.
    pub outage: Option<Outage>,
}

impl DcsNodes {
    pub fn is_embedded(&self) -> bool {
        self.kind == DcsKind::Embedded
    }
}

#[derive(Clone, Default)]
pub struct DcsNode {
    /// The member or witness that runs this node of the embedded store.
    pub name: Option<String>,
    pub address: String,
    /// Why the node does not count towards the majority.
    pub problem: Option<String>,
    /// What to do about it, if the cause is known.
    pub remedy: Option<&'static str>,
    /// Whether it returned its status.
    pub responds: bool,
    /// etcd's version.
    pub version: Option<String>,
    /// The release to upgrade to, if this one can revoke a live lease.
    pub fixed_in: Option<&'static str>,
    /// The files that an update has replaced under a node of the embedded store.
    pub replaced: Vec<String>,
}

impl DcsNode {
    pub fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.address)
    }
}

#[derive(Default)]
pub struct ClusterFacts {
    pub keys: Cluster,
    pub settings: Settings,
    /// How members adjust `ttl`, `loop_wait` and `retry_timeout`.
    pub adjustments: Vec<String>,
    pub members: Vec<MemberFacts>,
}

pub struct MemberFacts {
    pub name: MemberName,
    pub key: Member,
    /// The response to `GET /patroni`.
    pub status: PeerResponse,
    pub unreachable_cause: Option<Cause>,
    /// All of that response; empty if there was none.
    pub reported: MemberStatus,
    /// `None` from Patroni, and from a member that does not respond.
    pub why: Option<MemberWhy>,
    pub diagnostics: Result<Diagnosed, String>,
    pub repository: Result<Repository, String>,
    /// Its copy of `pitr --beside`. Only a caller that may write and wants fresh trials asks for it.
    pub copy: Option<CopyStatus>,
}

impl MemberFacts {
    /// The member's diagnostics, if it has sent them.
    pub fn facts(&self) -> Option<&Diagnostics> {
        Some(&self.diagnostics.as_ref().ok()?.facts)
    }

    pub(super) fn server(&self) -> Option<&Server> {
        self.facts()?.server.as_ref().ok()
    }

    pub(super) fn is_primary(&self) -> bool {
        matches!(&self.status, PeerResponse::Answered(status) if !status.in_recovery)
    }

    pub(super) fn is_silent(&self) -> bool {
        matches!(self.status, PeerResponse::Unreachable { .. })
    }
}

/// What a member finds in its pgBackRest repository.
#[derive(Clone)]
pub enum Repository {
    NotConfigured,
    /// The text quotes pgBackRest.
    Unreadable(String),
    Read {
        stanza: String,
        system_id: SystemId,
        last_backup_age: Option<Duration>,
    },
}

pub struct Diagnosed {
    pub facts: Diagnostics,
    /// This host's clock around the request.
    pub requested_at: Wall,
    pub answered_at: Wall,
}

pub async fn observe(target: &Target, age: TrialAge) -> Observed {
    let cluster = async {
        let named = target.read(DCS_TIMEOUT).await?;
        Ok(cluster_facts(&target.client, named, &target.dcs_config, age, &BTreeMap::new()).await)
    };
    let (dcs, cluster) = tokio::join!(dcs_nodes(&target.dcs_config), cluster);
    let cluster = cluster
        .map_err(|error| dcs.outage.as_ref().map_or(error, |outage| DcsError::unreachable(outage.cause.clone())));
    let (without_dcs, expired_here) = match cluster {
        Ok(_) => (None, None),
        Err(_) => tokio::join!(members_without_dcs(target), expired_certificate(&target.dcs_config)),
    };
    Observed { scope: target.scope.clone(), group: target.group, dcs, cluster, without_dcs, expired_here }
}

/// Gathers only what [`Observed::availability`] needs. Without the DCS, the member at `url` lists the others.
pub async fn glance(target: &Target, url: Option<&str>) -> Observed {
    let client = &target.client;
    let member = async |(name, key): (&MemberName, &Arc<Member>)| {
        let (facts, responds) = member_status(client, name, key, GLANCE_TIMEOUT).await;
        if !responds {
            return facts;
        }
        let request = routes::Diagnostics::request().within(STATUS_TIMEOUT);
        let (diagnostics, why) = tokio::join!(diagnose(client, name, key, request), why(client, name, key));
        MemberFacts { why, diagnostics, ..facts }
    };
    let cluster = async {
        let (read, keys, in_force) = match target.read(GLANCE_TIMEOUT).await {
            Ok(named) => (Ok(()), named.cluster.clone(), named.config_in_force()),
            Err(error) => (Err(error), target.last_seen_members(url).await.unwrap_or_default(), Default::default()),
        };
        let (settings, adjustments) = tamada_config::dynamic::shared_settings(&in_force, target.dcs_config.name());
        let members = join_all(keys.members.iter().map(member)).await;
        (read, ClusterFacts { keys, settings, adjustments, members })
    };
    let (dcs, (read, facts)) = tokio::join!(dcs_nodes_within(&target.dcs_config, GLANCE_TIMEOUT), cluster);
    let (cluster, without_dcs) = match read {
        Ok(()) => (Ok(facts), None),
        Err(error) => (Err(error), Some(facts)),
    };
    Observed { scope: target.scope.clone(), group: target.group, dcs, cluster, without_dcs, expired_here: None }
}

/// For an agent, which has just read the keys. A member in `known` is not asked to list its repository again.
pub async fn observe_as_agent(
    client: &Client,
    config: &CheckedConfig,
    keys: &Cluster,
    age: TrialAge,
    known: &BTreeMap<MemberName, Result<Repository, String>>,
) -> Observed {
    let scope = config.me.scope.clone();
    let named = NamedCluster { scope: scope.clone(), group: None, cluster: keys.clone() };
    let (dcs, cluster) = tokio::join!(dcs_nodes(&config.dcs), cluster_facts(client, named, &config.dcs, age, known));
    Observed { scope, group: config.me.group, dcs, cluster: Ok(cluster), without_dcs: None, expired_here: None }
}

async fn expired_certificate(config: &DcsConfig) -> Option<(PathBuf, Wall)> {
    let (files, now) = (config.tls_files(), tamada_os::clock::now().wall);
    let expired = move |file: Option<PathBuf>, is_ca| {
        let at = validity(file.as_ref()?, is_ca).ok()?.end;
        (at < now).then_some((file?, at))
    };
    let read = tokio::task::spawn_blocking(move || expired(files.cert, false).or(expired(files.ca, true)));
    tokio::time::timeout(FILE_TIMEOUT, read).await.ok()?.ok()?
}

/// `None` if the configuration file describes no member, or its agent does not respond.
async fn members_without_dcs(target: &Target) -> Option<ClusterFacts> {
    let keys = target.last_seen_members(None).await?;
    let members = keys.members.iter().map(|(name, key)| member(&target.client, name, key, TrialAge::Recent, None));
    Some(ClusterFacts { members: join_all(members).await, ..ClusterFacts::default() })
}

pub async fn dcs_nodes(config: &DcsConfig) -> DcsNodes {
    dcs_nodes_within(config, DCS_TIMEOUT).await
}

async fn dcs_nodes_within(config: &DcsConfig, timeout: Duration) -> DcsNodes {
    match config {
        DcsConfig::Etcd3(etcd) => etcd_nodes(etcd, timeout).await,
        DcsConfig::Raft(raft) => raft_nodes(&NodeStatuses::of_within(raft, timeout).await, raft.voters()),
        DcsConfig::Consul(_)
        | DcsConfig::Etcd2(_)
        | DcsConfig::Exhibitor(_)
        | DcsConfig::Kubernetes(_)
        | DcsConfig::ZooKeeper(_) => configured_nodes(config, timeout).await,
    }
}

/// Only whether each configured server accepts a connection is known.
async fn configured_nodes(config: &DcsConfig, timeout: Duration) -> DcsNodes {
    let node = |(host, port): (String, u16)| async move {
        let address = authority(&host, port);
        let problem = match tokio::time::timeout(timeout, TcpStream::connect((host, port))).await {
            Ok(connected) => connected.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no connection within {} s", timeout.as_secs())),
        };
        DcsNode { address, responds: problem.is_none(), problem, ..DcsNode::default() }
    };
    let nodes = join_all(tamada_config::dcs_servers(config).into_iter().map(node)).await;
    DcsNodes { kind: DcsKind::of(config), nodes, ..DcsNodes::default() }
}

async fn etcd_nodes(config: &Etcd3Config, timeout: Duration) -> DcsNodes {
    let survey = survey(config, timeout).await;
    let mut dcs = DcsNodes { lists_voters: survey.lists_voters, ..DcsNodes::default() };
    for (address, status) in survey.nodes {
        dcs.nodes.push(match status {
            Ok(status) => {
                dcs.alarms.extend(status.alarms.iter().map(|alarm| format!("{address}: {}", alarm.trim())));
                DcsNode {
                    address,
                    responds: true,
                    version: Some(status.version),
                    fixed_in: status.fixed_in,
                    ..DcsNode::default()
                }
            }
            Err(problem) => DcsNode {
                address,
                remedy: tls_hint::for_dcs(problem.cause),
                problem: Some(problem.text),
                ..DcsNode::default()
            },
        });
    }
    dcs
}

fn raft_nodes(statuses: &NodeStatuses, configured: Vec<String>) -> DcsNodes {
    let members = statuses.of_majority().map(|status| status.members.iter().filter(|member| member.voter));
    let voters = members.map(|voters| voters.map(|voter| voter.address.clone()).collect());
    let lists_voters = voters.is_some();
    let listed = || statuses.responses().flat_map(|status| &status.members);
    let of = |address: &str| statuses.responses().find(|status| status.address == address);
    let node = |address: String| DcsNode {
        name: listed().filter(|node| node.address == address).find_map(|node| node.name.clone()),
        problem: statuses.problem_of(&address),
        remedy: statuses.remedy_for(&address),
        responds: of(&address).is_some(),
        replaced: of(&address).map(|status| status.replaced.clone()).unwrap_or_default(),
        address,
        ..DcsNode::default()
    };
    let nodes = voters.unwrap_or(configured).into_iter().map(node).collect();
    let learners = statuses.of_majority().into_iter().flat_map(|status| &status.members).filter(|member| !member.voter);
    let learners = learners.map(|learner| node(learner.address.clone())).collect();
    let current = || statuses.responses().filter(|status| !statuses.was_removed(status));
    let differences: Vec<String> = current().filter_map(|status| status.difference.clone()).collect();
    let mut alarms: Vec<String> = current().flat_map(|status| status.warnings.clone()).collect();
    // `dcs-not-redundant` reports two voters.
    alarms.retain(|alarm| *alarm != tamada_raft::even_count_advice(2) && !differences.contains(alarm));
    alarms.sort();
    alarms.dedup();
    DcsNodes { kind: DcsKind::Embedded, lists_voters, nodes, learners, alarms, differences, outage: statuses.outage() }
}

async fn cluster_facts(
    client: &Client,
    named: NamedCluster,
    dcs: &DcsConfig,
    age: TrialAge,
    known: &BTreeMap<MemberName, Result<Repository, String>>,
) -> ClusterFacts {
    let (settings, adjustments) = tamada_config::dynamic::shared_settings(&named.config_in_force(), dcs.name());
    let members = named.cluster.members.iter().map(|(name, key)| member(client, name, key, age, known.get(name)));
    let mut members = join_all(members).await;
    let again = members.iter().map(async |member| match was_too_busy(member, &members) {
        true => diagnose(client, &member.name, &member.key, routes::SlowDiagnostics::request()).await.ok(),
        false => None,
    });
    for (diagnosed, member) in join_all(again).await.into_iter().zip(&mut members) {
        if let Some(diagnosed) = diagnosed {
            member.diagnostics = Ok(diagnosed);
        }
    }
    ClusterFacts { keys: named.cluster, settings, adjustments, members }
}

async fn member(
    client: &Client,
    name: &MemberName,
    key: &Member,
    age: TrialAge,
    known: Option<&Result<Repository, String>>,
) -> MemberFacts {
    let client = &client.session();
    let (facts, responds) = member_status(client, name, key, STATUS_TIMEOUT).await;
    let request = match age {
        TrialAge::Fresh => routes::FreshDiagnostics::request(),
        TrialAge::Recent => routes::FullDiagnostics::request(),
    };
    let diagnostics = match responds {
        true => diagnose(client, name, key, request).await,
        false => Err("its REST API does not respond".to_owned()),
    };
    let may_write = diagnostics.as_ref().is_ok_and(|diagnosed| diagnosed.facts.restricted.is_some());
    let asks_for_copy = may_write && key.supports_pitr && age == TrialAge::Fresh;
    let copy = async { if asks_for_copy { client.copy_beside(name, key).await } else { None } };
    let repository = async |now| match known {
        Some(known) => known.clone(),
        None => repository(client, name, key, now).await,
    };
    let (repository, why, copy) = match &diagnostics {
        Ok(diagnosed) => tokio::join!(repository(diagnosed.facts.sent_at), why(client, name, key), copy),
        Err(reason) => (Err(reason.clone()), None, None),
    };
    MemberFacts { why, diagnostics, repository, copy, ..facts }
}

/// The facts of `GET /patroni` alone, and whether there was a response.
pub async fn member_status(client: &Client, name: &MemberName, key: &Member, timeout: Duration) -> (MemberFacts, bool) {
    const NOT_ASKED: &str = "it was not asked";
    let response =
        client.call_member(name, key, &routes::Status::request().within(timeout)).await.map_err(Detail::from);
    let (status, reported, unreachable_cause) = match &response {
        Ok(response) => {
            (parse_peer_status(&response.body), MemberStatus::parse(&response.body).unwrap_or_default(), None)
        }
        Err(error) => (PeerResponse::Unreachable { error: error.text.clone() }, MemberStatus::default(), error.cause),
    };
    let (name, key, diagnostics, repository) =
        (name.clone(), key.clone(), Err(NOT_ASKED.into()), Err(NOT_ASKED.into()));
    (
        MemberFacts { name, key, status, unreachable_cause, reported, why: None, diagnostics, repository, copy: None },
        response.is_ok(),
    )
}

async fn why(client: &Client, name: &MemberName, key: &Member) -> Option<MemberWhy> {
    Some(client.ask_member(name, key, routes::Why::request()).await.ok()?.member)
}

/// `now` is the member's own time.
async fn repository(client: &Client, name: &MemberName, key: &Member, now: Wall) -> Result<Repository, String> {
    match client.ask_member(name, key, routes::BackupsOnly::request()).await {
        Ok(catalog) => {
            let last_backup_age = catalog.own_backups().next_back().map(|backup| elapsed(backup.stop, now));
            Ok(Repository::Read { last_backup_age, system_id: catalog.system_id, stanza: catalog.stanza })
        }
        Err(RouteError::Failed(Unexpected { status: 409, .. })) => Ok(Repository::NotConfigured),
        Err(RouteError::Failed(response)) if let (502, Some(error)) = (response.status, response.error()) => {
            Ok(Repository::Unreadable(error))
        }
        Err(error) => Err(why_missing("list of backups", error)),
    }
}

/// Zero if `earlier` is not earlier.
pub fn elapsed(earlier: Wall, later: Wall) -> Duration {
    Duration::from_micros(later.micros().saturating_sub(earlier.micros()).try_into().unwrap_or(0))
}

/// `POST` also returns the restricted facts. A caller that may not write gets the rest with `GET`.
async fn diagnose(
    client: &Client,
    name: &MemberName,
    key: &Member,
    request: Request<Diagnostics>,
) -> Result<Diagnosed, String> {
    let open = routes::Diagnostics::request().within(request.route().timeout);
    let mut requested_at = tamada_os::clock::now().wall;
    let mut facts = client.ask_member(name, key, request).await;
    if let Err(RouteError::Denied(_)) = facts {
        requested_at = tamada_os::clock::now().wall;
        facts = client.ask_member(name, key, open).await;
    }
    let answered_at = tamada_os::clock::now().wall;
    match facts.map_err(|error| why_missing("diagnostics", error))? {
        facts if facts.member == name.as_str() => Ok(Diagnosed { facts, requested_at, answered_at }),
        facts => Err(format!("its api_url leads to the member {}", facts.member)),
    }
}

fn why_missing(document: &str, error: RouteError) -> String {
    match error {
        RouteError::NoResponse(error) => error.to_string(),
        RouteError::Unsupported => error.to_string(),
        RouteError::Denied(response) | RouteError::Failed(response) | RouteError::Malformed(response, _) => {
            format!("its response (status {}) holds no {document}", response.status)
        }
    }
}

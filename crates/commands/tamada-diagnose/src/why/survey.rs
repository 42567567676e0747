//! Finds a cluster's members and queries them, within a few seconds whatever is down.
//!
//! The DCS lists the members. If it does not answer, one member lists those that it saw last: the one at `--url`, or
//! else the one that the configuration file describes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tamada_api::client::{Client, Request, RouteError};
use tamada_api::routes;
use tamada_dcs::DcsError;
use tamada_dcs_backends::embedded::remote_client;
use tamada_model::formats::{read, read_entries};
use tamada_model::{Cluster, Code, Ctl, MemberName};
use tamada_net::Detail;
use tamada_os::clock::Deadline;
use tamada_raft::StoreStatus;
use tamada_wire::diagnostics::{Peer, Volume};
use tamada_wire::rest::{MemberStatus, WhyDocument};
use tokio::task::JoinSet;

use crate::dcs_kind::DcsKind;
use crate::disk_space::shortages;
use crate::store::{NodeStatuses, Outage};
use crate::vip::{PrimaryAddresses, is_withheld};
use crate::{NamedCluster, Problem, Target, host_hint};

/// The time for each of two rounds: the DCS together with the first member, and then all members at once.
const ROUND: Duration = Duration::from_millis(1300);
/// A node of the embedded store waits one second for a Raft leader before it reports that there is none.
const STORE_ROUND: Duration = Duration::from_millis(1600);
/// The diagnostics wait 2 s for a member that does not answer.
const DIAGNOSTICS_ROUND: Duration = Duration::from_secs(3);

type Urls = BTreeMap<MemberName, Option<String>>;

pub struct Survey {
    pub scope: String,
    /// The selected Citus group.
    pub group: Option<i64>,
    /// `Err`: why the DCS could not be read.
    pub dcs: Result<NamedCluster, DcsError>,
    pub members: BTreeMap<MemberName, Response>,
    /// Why the first member gave no list, if the DCS gave none either.
    pub first_member_error: Option<String>,
    /// The other clusters in the namespace. They are read only if this one has no members.
    pub other_clusters: Vec<String>,
    pub dcs_kind: DcsKind,
    /// Set if `dcs` failed because the embedded store has no majority.
    pub outage: Option<Outage>,
    /// The status of the embedded store, if that is the DCS and a node answers.
    pub store: Option<StoreStatus>,
    /// Each virtual IP that the running leader should have and does not, with the cause.
    pub missing_addresses: Vec<(String, String)>,
    /// The cause and the hint for each member that has a full disk.
    pub full_disks: BTreeMap<MemberName, (String, String)>,
    /// Why the voter does not run, for each member whose agent does.
    pub failed_voters: BTreeMap<MemberName, String>,
    /// Set if no other member can connect to the leader's running PostgreSQL.
    pub closed_port: Option<Problem>,
}

#[derive(Clone)]
pub enum Response {
    Why(Box<WhyDocument>),
    /// The status document of Patroni, or of a Tamada that does not know the path.
    Status(Box<MemberStatus>),
    Unreachable(Detail),
    /// The command line names other members.
    NotQueried,
}

impl Response {
    /// The scope and the name that the responding agent reports.
    fn identity(&self) -> Option<(&str, &str)> {
        match self {
            Response::Why(document) => Some((&document.scope, &document.member.name)),
            Response::Status(status) => status.scope.as_deref().zip(status.name.as_deref()),
            Response::Unreachable(_) | Response::NotQueried => None,
        }
    }
}

impl Survey {
    pub async fn take(target: &Target, wanted: &[String], url: Option<&str>) -> Self {
        let store = async { remote_client(target.dcs_config.raft()?).status(ROUND).await.ok() };
        let (store, (survey, urls)) = tokio::join!(store, Self::with_urls(target, wanted, url));
        let diagnostics = survey.ask_for_diagnostics(&target.client, urls).await;
        let (full_disks, closed_port) = (Self::find_full_disks(&diagnostics), survey.find_closed_port(&diagnostics));
        let failure = |(name, body): (_, Value)| Some((name, body["voter_failure"].as_str()?.to_owned()));
        let failed_voters = diagnostics.into_iter().filter_map(failure).collect();
        Self { store, full_disks, failed_voters, closed_port, ..survey }
    }

    /// Leaves out what only the embedded store and the members' diagnostics tell.
    pub(super) async fn with_urls(target: &Target, wanted: &[String], url: Option<&str>) -> (Self, Urls) {
        let Target { scope, client, dcs_config: config, .. } = target;
        let local = target.local_member.clone();
        let first_url = url.map(str::to_owned).or_else(|| local.as_ref().map(|(_, url)| url.clone()));
        let first = first_url.map(|url| tokio::spawn(ask_for_members(client.clone(), url, scope.to_owned())));
        let dcs = target.read(ROUND).await;
        let raft = config.raft();
        let mut survey = Self {
            scope: scope.to_owned(),
            group: target.group,
            dcs,
            members: BTreeMap::new(),
            first_member_error: None,
            other_clusters: Vec::new(),
            dcs_kind: DcsKind::of(config),
            outage: None,
            store: None,
            missing_addresses: Vec::new(),
            full_disks: BTreeMap::new(),
            failed_voters: BTreeMap::new(),
            closed_port: None,
        };

        let mut urls = Urls::new();
        let listed = survey.cluster().into_iter().flat_map(|cluster| &cluster.members);
        urls.extend(listed.map(|(name, member)| (name.clone(), member.api_url.clone())));
        if let Some(first) = first.filter(|_| urls.is_empty()) {
            match first.await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(known) => urls.extend(known.into_iter().map(|(name, url)| (name, Some(url)))),
                Err(error) => survey.first_member_error = Some(error),
            }
        }
        if urls.is_empty() && survey.dcs.is_ok() {
            // Credentials for one cluster do not allow the list.
            survey.other_clusters = target.dcs.other_clusters(ROUND).await.unwrap_or_default();
        }
        // The local agent may be running although its key has expired, because it cannot reach the DCS.
        if let Some((name, url)) = local.filter(|_| !urls.is_empty()) {
            urls.entry(name).or_insert(Some(url));
        }
        let raft = raft.filter(|_| survey.dcs.is_err());
        let outage = async {
            let raft = raft?;
            NodeStatuses::of_within(raft, STORE_ROUND).await.outage()
        };
        if let (Some(outage), ()) = tokio::join!(outage, survey.ask_all(client, urls.clone(), wanted)) {
            survey.dcs = Err(DcsError::unreachable(outage.cause.clone()));
            survey.outage = Some(outage);
        }
        survey.missing_addresses = survey.find_missing_addresses(client).await.unwrap_or_default();
        (survey, urls)
    }

    /// Whether the leader reports that its PostgreSQL runs well.
    fn is_leader_healthy(&self) -> bool {
        let leader = self.cluster().and_then(Cluster::leader_name).and_then(|leader| self.members.get(leader));
        let healthy = [Code::Leading, Code::StandbyStalled].map(Some);
        matches!(leader, Some(Response::Why(why)) if healthy.contains(&why.member.code.known()))
    }

    /// A member that the command line leaves out is asked too, if it may know better than a healthy leader.
    async fn ask_for_diagnostics(&self, client: &Client, urls: Urls) -> Vec<(MemberName, Value)> {
        let mut requests = JoinSet::new();
        for (name, url) in urls {
            let is_asked = |response: &Response| {
                matches!(response, Response::Why(_))
                    || matches!(response, Response::NotQueried) && self.is_leader_healthy()
            };
            let Some(url) = url.filter(|_| self.members.get(&name).is_some_and(is_asked)) else { continue };
            let client = client.clone();
            requests.spawn(async move {
                Some((name, get(&client, &url, routes::Diagnostics::request(), DIAGNOSTICS_ROUND).await.ok()?))
            });
        }
        requests.join_all().await.into_iter().flatten().collect()
    }

    /// A full disk shows as any of many failures, also of the embedded store, or as none: a standby that cannot receive
    /// WAL still runs.
    fn find_full_disks(diagnostics: &[(MemberName, Value)]) -> BTreeMap<MemberName, (String, String)> {
        let full_disk = |(name, body): &(MemberName, Value)| {
            let volumes: Vec<Volume> = read(&body["host"]["volumes"])?;
            let full =
                volumes.iter().flat_map(|volume| shortages(name.as_str(), volume, None)).find(|it| it.is_exhausted)?;
            Some((name.clone(), (format!("its disk {}", full.text), full.hint)))
        };
        diagnostics.iter().filter_map(full_disk).collect()
    }

    fn find_closed_port(&self, diagnostics: &[(MemberName, Value)]) -> Option<Problem> {
        let peers = |body: &Value| read::<Vec<Peer>>(&body["peers"]).unwrap_or_default();
        let links = BTreeMap::from_iter(diagnostics.iter().map(|(name, body)| (name.as_str(), peers(body))));
        let cluster = self.cluster().filter(|_| self.is_leader_healthy())?;
        crate::closed_port::find(self.ctl(), cluster, links.iter().map(|(name, peers)| (*name, &peers[..])))
    }

    /// `None` unless the leader reports that it is healthy, since only then must it have the addresses, or they are
    /// withheld. A replaced cluster often has another problem too, because it cannot archive.
    async fn find_missing_addresses(&self, client: &Client) -> Option<Vec<(String, String)>> {
        let cluster = self.cluster()?;
        let leader = cluster.leader_name()?;
        self.members.get(leader)?;
        if !self.is_leader_healthy() && !is_withheld(cluster) {
            return None;
        }
        let members = cluster.members.iter().map(|(name, key)| (name, &**key));
        let members = members.filter(|(name, _)| !matches!(self.members.get(*name), Some(Response::Unreachable(_))));
        let addresses = PrimaryAddresses::request(client, members).await;
        let missing = |ip: &str| Some((ip.to_owned(), addresses.missing_on(leader, ip)?));
        Some(addresses.all().into_iter().filter_map(missing).collect())
    }

    pub(super) fn ctl(&self) -> Ctl<'_> {
        Ctl::new(&self.scope, self.group)
    }

    /// The next step for a member or a voter that does not answer.
    pub(super) fn host_hint(&self, name: &str) -> String {
        let is_paused = self.dcs.as_ref().is_ok_and(|named| named.mode().pause);
        let member = MemberName::new(name);
        match self.failed_voters.contains_key(&member) {
            true => host_hint::failed_voter(name),
            false if self.full_disks.contains_key(&member) => format!("make room on {name}"),
            false if matches!(self.members.get(&member), Some(Response::Why(_))) => {
                format!("Tamada runs on {name}; for the state of its voter: tamadactl store status")
            }
            false => host_hint::lost(name, self.dcs_kind == DcsKind::Embedded, self.cluster(), is_paused, self.group),
        }
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        self.dcs.as_ref().ok().map(|named| &named.cluster)
    }

    async fn ask_all(&mut self, client: &Client, urls: Urls, wanted: &[String]) {
        let mut requests = JoinSet::new();
        for (name, url) in urls {
            if !wanted.is_empty() && !wanted.iter().any(|wanted| wanted == name.as_str()) {
                self.members.insert(name, Response::NotQueried);
                continue;
            }
            let (client, scope) = (client.clone(), self.scope.clone());
            requests.spawn(async move {
                let response = match url {
                    Some(url) => expecting(&scope, &name, &url, ask(&client, &url).await),
                    None => Response::Unreachable("its member key has no api_url".into()),
                };
                (name, response)
            });
        }
        self.members.extend(requests.join_all().await);
    }
}

/// Another agent may have taken over the address, and its diagnosis must not be shown under this name.
fn expecting(cluster: &str, name: &MemberName, url: &str, response: Response) -> Response {
    match response.identity() {
        Some((scope, other)) if other != name.as_str() || scope.trim_matches('/') != cluster.trim_matches('/') => {
            Response::Unreachable(tamada_api::client::misdirected(url, name.as_str(), other, scope).into())
        }
        Some(_) | None => response,
    }
}

/// The member at `url`, and the members that it knows. Patroni lists them only in failsafe mode.
pub async fn ask_for_members(
    client: Client,
    url: String,
    scope: String,
) -> Result<BTreeMap<MemberName, String>, String> {
    let deadline = Deadline::after(ROUND);
    let response = ask(&client, &url).await;
    let mut members = match &response {
        Response::Why(document) => document.members.clone(),
        Response::Status(_) => {
            let listed = deadline.limit(get(&client, &url, routes::FailsafeMembers::request(), ROUND)).await;
            listed.and_then(Result::ok).as_ref().map(read_entries).unwrap_or_default()
        }
        Response::Unreachable(error) => return Err(error.text.clone()),
        Response::NotQueried => BTreeMap::new(),
    };
    match response.identity() {
        Some((theirs, name)) if theirs == scope => members.insert(MemberName::new(name), url),
        Some((theirs, name)) => return Err(format!("{url} is answered by member {name} of cluster {theirs}")),
        None => return Err(format!("the response of {url} names no member")),
    };
    Ok(members)
}

async fn ask(client: &Client, api_url: &str) -> Response {
    match get(client, api_url, routes::Why::request(), ROUND).await {
        Ok(body) => match WhyDocument::parse(&body) {
            Some(document) => Response::Why(Box::new(document)),
            None if let status @ MemberStatus { state: Some(_), .. } = MemberStatus::of(&body) => {
                Response::Status(Box::new(status))
            }
            None => Response::Unreachable(format!("the response of {api_url} is not a member's status").into()),
        },
        Err(error) => Response::Unreachable(error),
    }
}

/// The status code is ignored, because Patroni answers an unknown path with 503 and its status document.
async fn get<R>(client: &Client, api_url: &str, request: Request<R>, timeout: Duration) -> Result<Value, Detail> {
    let call = request.to(api_url).ok_or_else(|| format!("its api_url {api_url} is not a URL"))?;
    let url = call.url.clone();
    let response = client
        .send(call, timeout)
        .await
        .map_err(|error| Detail::from(error).map(|error| format!("GET {url} failed: {error}")))?;
    if let Err(error @ RouteError::Denied(_)) = request.decode(Ok(response.clone())) {
        return Err(error.to_string().into());
    }
    serde_json::from_slice(&response.body)
        .map_err(|_| format!("the response to GET {url} (status {}) is not JSON", response.status).into())
}

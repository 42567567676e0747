//! `POST /switchover` and `POST /failover`: validate the request, check the candidates, write the failover key, and
//! wait for the outcome.
//!
//! Patroni polls the DCS once per second for the outcome. This server watches the agent's reports, so it responds as
//! soon as this member sees the new leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;
use tamada_model::citus;
use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{
    Action, CandidateLimits, CandidateRule, Cluster, Document, FailoverKind, FailoverRequest, HarmName, Member,
    MemberName, Mono, Obstacle, PeerResponse, Reply, ReplyBody, Report, Request, Site, Wait, WalBytes, Wall,
};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::response::ApiResponse;
use super::{AgentHandle, Server, write};
use crate::STATUS_UNKNOWN;

/// The timeout for a candidate's status response.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A DCS read may lag behind this member's own write. A missing failover key therefore counts only if the key was seen
/// before, or if the read began at least this long after the write.
const READ_LAG: Duration = Duration::from_secs(1);

const SYNCHRONOUS_HINT: &str = "Hint: name a member that tamadactl list shows as Sync Standby or Quorum Standby; if \
    the replicas or synchronous mode have just started, wait until it shows one, and try again";

impl<D: AgentHandle> Server<D> {
    pub(super) async fn change_leader(
        &self,
        requested: FailoverKind,
        body: &Document,
    ) -> Result<ApiResponse, ApiResponse> {
        let body = RequestBody::from_body(body);
        body.log(requested);
        let (kind, request) = body.check(requested, self.agent.report().pause, self.agent.now().wall)?;
        let immediate = request.scheduled_at.is_none();
        if immediate {
            self.await_current_keys(kind, &request).await;
        }
        let (report, cluster) = self.recent_cluster()?;
        if kind == FailoverKind::Switchover {
            check_operations(&cluster)?;
        }
        if let Some(Err(obstacle)) = request.site.as_ref().map(|site| cluster.check_switchover_to(site)) {
            let refusal = format!("switchover is not possible: {obstacle}");
            return Err(ApiResponse::text(StatusCode::PRECONDITION_FAILED, refusal));
        }
        if immediate {
            self.check_feasible(kind, &request, &report, &cluster).await?;
            if kind == FailoverKind::Switchover {
                check_unchanged(&cluster, &self.recent_cluster()?.1)?;
            }
        }
        // A failover does not wait for the Citus coordinator.
        let group = self.agent.citus().filter(|_| kind == FailoverKind::Switchover).map(|citus| citus.group.into());
        let pending = PendingRequest {
            kind,
            old_leader: cluster.leader_name().cloned(),
            candidate: request.candidate.clone(),
            limit: 2 * report.loop_wait.max(Duration::from_secs(10)) + citus::pause_timeout(group, report.ttl),
        };
        let (reports, sent_at) = (self.agent.reports(), self.agent.now().mono);
        let written = self.reply_to(Request::SetFailover(request.clone())).await;
        if written.status != StatusCode::OK {
            let body = ReplyBody::Text("failed to write failover key into DCS".to_owned());
            return Err(Reply { body, ..written }.into());
        }
        if !immediate {
            return Ok(ApiResponse::text(StatusCode::ACCEPTED, format!("{} scheduled", title(kind))));
        }
        Ok(match pending.outcome(reports, self.agent.now().mono).await {
            Outcome::NewLeader(leader)
                if let Some(site) = &request.site
                    && !request.is_for(&leader, &cluster) =>
            {
                ApiResponse::text(StatusCode::OK, format!("Switched over to \"{leader}\" instead of site \"{site}\""))
            }
            Outcome::NewLeader(leader) => ApiResponse::text(StatusCode::OK, pending.success(&leader)),
            Outcome::Withdrawn => self.explain_failure(&request, &cluster, sent_at).await,
            Outcome::Pending => ApiResponse::text(StatusCode::SERVICE_UNAVAILABLE, pending.unknown()).indeterminate(),
        })
    }

    /// A request cannot be checked without a recent view of the cluster.
    fn recent_cluster(&self) -> Result<(Arc<Report>, Arc<Cluster>), ApiResponse> {
        let report = self.agent.report();
        let cluster = report.cluster.clone().filter(|_| report.is_fresh(self.agent.now().mono));
        Ok((report, cluster.ok_or(ApiResponse::ErrorPage(StatusCode::SERVICE_UNAVAILABLE))?))
    }

    /// The client may have seen a new leader or synchronous standby before this agent has read it. So keys that rule
    /// the request out, and were read before it arrived, get a moment to change.
    async fn await_current_keys(&self, kind: FailoverKind, request: &FailoverRequest) {
        let (arrived, mut reports) = (self.agent.now().mono, self.agent.reports());
        let is_decided = |report: &Arc<Report>| {
            report.cluster_seen_at >= Some(arrived)
                || report.cluster.as_ref().is_none_or(|cluster| candidates(kind, request, report, cluster).is_ok())
        };
        let _ = timeout(2 * READ_LAG, reports.wait_for(is_decided)).await;
    }

    /// Only the leader knows why it dropped the request. Its rule is applied again to name each member's obstacle.
    async fn explain_failure(&self, request: &FailoverRequest, cluster: &Cluster, sent_at: Mono) -> ApiResponse {
        let report = self.agent.report();
        let dropped = report.dropped_request.as_ref().filter(|dropped| dropped.at >= sent_at);
        let mut lines = dropped.map(|dropped| dropped.lines.clone()).unwrap_or_default();
        if !dropped.is_some_and(|dropped| dropped.was_abandoned) {
            let members = candidates(request.kind(), request, &report, cluster).unwrap_or_default();
            let mut requests = self.agent.client().poll_peers(&members, PEER_TIMEOUT);
            let mut responses = BTreeMap::new();
            while let Some((name, response)) = requests.next().await {
                responses.insert(name, response);
            }
            lines.extend(reasons(request, &report, cluster, &responses));
        }
        lines.extend(dropped.is_none().then(|| "Hint: the leader's log has the cause".to_owned()));
        let failed = ApiResponse::text(StatusCode::SERVICE_UNAVAILABLE, format!("{} failed", title(request.kind())));
        ApiResponse::WithWarnings(Box::new(failed), lines)
    }

    async fn check_feasible(
        &self,
        kind: FailoverKind,
        request: &FailoverRequest,
        report: &Report,
        cluster: &Cluster,
    ) -> Result<(), ApiResponse> {
        let impossible = |text| ApiResponse::text(StatusCode::PRECONDITION_FAILED, text);
        let candidates = candidates(kind, request, report, cluster).map_err(|text| {
            ApiResponse::WithWarnings(Box::new(impossible(text)), unlisted(request, report, cluster))
        })?;
        // A switchover is not urgent, so it gives a busy host as long as the leader does afterwards.
        let timeout = match kind {
            FailoverKind::Switchover => Wait::Reconnect.fixed_limit(),
            FailoverKind::ManualFailover => PEER_TIMEOUT,
        };
        let mut requests = self.agent.client().poll_peers(&candidates, timeout);
        let mut responses = BTreeMap::new();
        while let Some((name, response)) = requests.next().await {
            match CandidateRule::new(cluster).obstacle_in_response(Some(&response)) {
                // The last two may pass before the request is handled, or not apply to a manual failover.
                None | Some(Obstacle::BoundByFailsafe | Obstacle::OtherHistory) => return Ok(()),
                Some(obstacle) => info!("{}", obstacle.log_line(&name)),
            }
            responses.insert(name, response);
        }
        let refusal = format!("{} is not possible: no good candidates have been found", kind.short_name());
        Err(ApiResponse::WithWarnings(Box::new(impossible(refusal)), reasons(request, report, cluster, &responses)))
    }
}

/// Refuses a switchover during an operation that rules it out.
fn check_operations(cluster: &Cluster) -> Result<(), ApiResponse> {
    let Some(blocker) = cluster.blocker(Action::Switchover) else { return Ok(()) };
    let refusal = ApiResponse::text(StatusCode::PRECONDITION_FAILED, blocker.ongoing.text());
    Err(ApiResponse::WithWarnings(Box::new(refusal), vec![blocker.to_string()]))
}

/// After the wait for a slow candidate, a switchover must neither pass a failover off as its own success, nor replace a
/// later request.
fn check_unchanged(before: &Cluster, now: &Cluster) -> Result<(), ApiResponse> {
    let refusal = if now.leader_name() != before.leader_name() {
        "leader name does not match"
    } else if now.failover.is_some() && now.failover != before.failover {
        "switchover is not possible: another switchover or failover has been requested meanwhile"
    } else {
        return check_operations(now);
    };
    Err(ApiResponse::text(StatusCode::PRECONDITION_FAILED, refusal))
}

#[derive(Clone, PartialEq, Debug, Default)]
struct RequestBody {
    leader: Option<MemberName>,
    candidate: Option<MemberName>,
    site: Option<Site>,
    scheduled_at: Option<Value>,
    cancel_for: Vec<HarmName>,
}

impl RequestBody {
    fn from_body(body: &Document) -> Self {
        let given = |key: &str| body.get(key).filter(|value| truthy(value));
        let name = |key: &str| given(key).map(|value| MemberName::new(scalar_text(value)));
        Self {
            leader: name("leader"),
            candidate: name("candidate").or_else(|| name("member")),
            site: given("site").map(scalar_text).and_then(Site::new),
            scheduled_at: given("scheduled_at").cloned(),
            cancel_for: given("cancel_for").map(|names| HarmName::parse_list(&scalar_text(names))).unwrap_or_default(),
        }
    }

    fn log(&self, requested: FailoverKind) {
        let name = |name: &Option<MemberName>| name.as_ref().map_or("None".to_owned(), MemberName::to_string);
        let at = self.scheduled_at.as_ref().map_or("None".to_owned(), scalar_text);
        let (leader, candidate) = (name(&self.leader), name(&self.candidate));
        info!(
            "received {} request with leader={leader} candidate={candidate} scheduled_at={at}",
            requested.short_name()
        );
    }

    /// Validates the body, reporting errors in Patroni's order.
    fn check(
        self,
        requested: FailoverKind,
        pause: bool,
        now: Wall,
    ) -> Result<(FailoverKind, FailoverRequest), ApiResponse> {
        let bad = |text: &str| Err(ApiResponse::text(StatusCode::BAD_REQUEST, text));
        match requested {
            FailoverKind::ManualFailover if self.candidate.is_none() => {
                return bad("Failover could be performed only to a specific candidate");
            }
            FailoverKind::ManualFailover if self.scheduled_at.is_some() => return bad("Failover can't be scheduled"),
            FailoverKind::Switchover if self.leader.is_none() => {
                return bad("Switchover could be performed only from a specific leader");
            }
            FailoverKind::Switchover if self.scheduled_at.is_some() && pause => {
                return bad("Can't schedule switchover in the paused state");
            }
            FailoverKind::ManualFailover | FailoverKind::Switchover => {}
        }
        let at = self.scheduled_at.map(|at| write::schedule(&at, requested.short_name(), now)).transpose()?;
        if pause && self.candidate.is_none() {
            return bad("Switchover is possible only to a specific candidate in a paused state");
        }
        // As in Patroni, a candidate overrides the site.
        let site = self.site.filter(|_| self.candidate.is_none());
        let request = FailoverRequest {
            leader: self.leader,
            candidate: self.candidate,
            site,
            scheduled_at: at,
            cancel_for: self.cancel_for,
        };
        if requested == FailoverKind::ManualFailover && request.kind() == FailoverKind::Switchover {
            warn!("received failover request with leader specified - performing switchover instead");
        }
        if request.leader == request.candidate {
            return bad("Switchover target and source are the same");
        }
        Ok((request.kind(), request))
    }
}

/// The candidates according to the DCS keys, with their API URLs, or the reason why there is none.
fn candidates(
    kind: FailoverKind,
    request: &FailoverRequest,
    report: &Report,
    cluster: &Cluster,
) -> Result<Vec<(MemberName, String)>, String> {
    let synchronous_only = report.is_synchronous_mode && !report.is_quorum_mode;
    let is_named = request.candidate.is_some();
    let not_possible = |why: &str| format!("{} is not possible: {why}", kind.short_name());
    if request.leader.is_some() && request.leader.as_ref() != cluster.leader_name() {
        return Err("leader name does not match".into());
    }
    let sync = (report.is_synchronous_mode && kind == FailoverKind::Switchover).then(|| cluster.trusted_sync());
    let sync = sync.transpose().map_err(|outdated| not_possible(&outdated.to_string()))?;
    let rule = CandidateRule {
        leader: cluster.leader_name().filter(|_| !is_named && !synchronous_only),
        ..CandidateRule::among(cluster, sync.filter(|_| synchronous_only && !joins_sync(request, cluster)))
    };
    match &request.candidate {
        Some(name) if rule.listed_in.is_some_and(|sync| !sync.lists(name)) => {
            return Err("candidate name does not match with sync_standby".into());
        }
        Some(name) if !cluster.members.contains_key(name) => return Err("candidate does not exists".into()),
        None if rule
            .listed_in
            .is_some_and(|sync| !requested_members(request, cluster).any(|(name, _)| sync.lists(name))) =>
        {
            return Err(not_possible("can not find sync_standby"));
        }
        Some(_) | None => {}
    }
    // The tags are taken from the member's response, which is newer than its key.
    let is_tag = |obstacle| matches!(obstacle, Obstacle::NoFailover | Obstacle::NeedsReinitialize);
    let with_url: Vec<_> = requested_members(request, cluster)
        .filter(|(name, member)| rule.obstacles_in_keys(name, member).all(is_tag))
        .filter_map(|(name, member)| Some((name.clone(), member.api_url.clone()?)))
        .collect();
    if with_url.is_empty() && !is_named && !synchronous_only {
        return Err(not_possible("cluster does not have members except leader"));
    }
    Ok(with_url)
}

/// The candidate need not be in `/sync` yet.
fn joins_sync(request: &FailoverRequest, cluster: &Cluster) -> bool {
    let mode = cluster.cross_site();
    cluster.members.keys().any(|name| cluster.adds_to_sync(mode, request, name))
}

/// The named candidate, the members in the named site, or all members.
fn requested_members<'a>(
    request: &'a FailoverRequest,
    cluster: &'a Cluster,
) -> impl Iterator<Item = (&'a MemberName, &'a Arc<Member>)> {
    cluster.members.iter().filter(|(name, _)| request.is_for(name, cluster))
}

/// The rule that the leader applies, as far as this member's report shows it. Without a leader, a named candidate is
/// promoted whatever WAL it has.
fn leaders_rule<'a>(kind: FailoverKind, report: &Report, cluster: &'a Cluster) -> CandidateRule<'a> {
    if cluster.is_unlocked() {
        return CandidateRule::new(cluster);
    }
    let is_synchronous = report.is_synchronous_mode && !report.is_standby_cluster && kind == FailoverKind::Switchover;
    let sync = cluster.trusted_sync().ok().filter(|sync| is_synchronous && sync.leader.is_some());
    let live = report.postgres.as_ref().and_then(|facts| facts.probe.live());
    let check_timeline = cluster.config.as_ref().and_then(|config| config.value.get("check_timeline"));
    let limits = CandidateLimits {
        maximum_lag: WalBytes::new(report.maximum_lag_on_failover),
        check_timeline: check_timeline.and_then(boolean).unwrap_or(false),
        failsafe_mode: false,
        is_standby_cluster: report.is_standby_cluster,
    };
    let rule = CandidateRule::for_handover(cluster, limits, sync, live);
    match kind {
        FailoverKind::Switchover => CandidateRule { slots: &cluster.status.logical_slots, ..rule },
        FailoverKind::ManualFailover => CandidateRule { wal: tamada_model::RequiredWal::Any, ..rule },
    }
}

/// A line for each member that could have been the candidate. They go into headers, because clients compare the body.
fn reasons(
    request: &FailoverRequest,
    report: &Report,
    cluster: &Cluster,
    responses: &BTreeMap<MemberName, PeerResponse>,
) -> Vec<String> {
    reasons_under(&leaders_rule(request.kind(), report, cluster), request, responses, report.group)
}

fn reasons_under(
    rule: &CandidateRule<'_>,
    request: &FailoverRequest,
    responses: &BTreeMap<MemberName, PeerResponse>,
    group: Option<i64>,
) -> Vec<String> {
    let rule = CandidateRule { listed_in: rule.listed_in.filter(|_| !joins_sync(request, rule.cluster)), ..*rule };
    let obstacles = requested_members(request, rule.cluster);
    let obstacles: Vec<_> = obstacles.map(|(name, key)| (name, rule.cause(name, key, responses.get(name)))).collect();
    let is_blocked = obstacles.iter().flat_map(|(_, obstacle)| obstacle).any(Obstacle::blocks_open_race);
    let is_unlisted = obstacles.iter().any(|(_, obstacle)| *obstacle == Some(Obstacle::NotSynchronous));
    // A request that names no candidate needs a leader race.
    let is_open = request.candidate.is_none() && request.site.is_none();
    let needed = rule.listed_in.filter(|_| is_open).map_or(0, |sync| sync.quorum as usize + 1);
    let lacks_votes = !is_blocked && obstacles.iter().filter(|(_, obstacle)| obstacle.is_none()).count() < needed;
    let mut lines = Vec::new();
    for (name, obstacle) in obstacles {
        match obstacle {
            Some(Obstacle::IsLeader) if request.candidate.is_none() => {}
            Some(obstacle) => lines.push(format!("{name} {obstacle}")),
            None if is_blocked => lines.push(format!("{name} can take over if it is named as the candidate")),
            None if lacks_votes => lines.push(format!(
                "{name} would not get enough quorum votes: {needed} standbys must take part; start the missing ones"
            )),
            None => {}
        }
    }
    lines.extend(is_blocked.then(|| format!("Hint: {}", Obstacle::slots_hint(group))));
    lines.extend((is_unlisted && !is_blocked).then(|| SYNCHRONOUS_HINT.to_owned()));
    lines
}

/// Like [`reasons`], for a switchover that `/sync` rules out before any member is asked.
fn unlisted(request: &FailoverRequest, report: &Report, cluster: &Cluster) -> Vec<String> {
    let names_leader = request.leader.is_some() && request.leader.as_ref() == cluster.leader_name();
    let Some(sync) = cluster.trusted_sync().ok().filter(|_| report.is_synchronous_mode && names_leader) else {
        return Vec::new();
    };
    reasons_under(&CandidateRule::among(cluster, Some(sync)), request, &BTreeMap::new(), report.group)
}

/// A request that is in the failover key and has no outcome yet.
struct PendingRequest {
    kind: FailoverKind,
    old_leader: Option<MemberName>,
    candidate: Option<MemberName>,
    limit: Duration,
}

/// What one report says about the request.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    Pending,
    NewLeader(MemberName),
    /// The failover key is gone and the leader is unchanged.
    Withdrawn,
}

impl PendingRequest {
    /// `Pending` if there is no outcome in time.
    async fn outcome(&self, mut reports: watch::Receiver<Arc<Report>>, written_at: Mono) -> Outcome {
        let ended = timeout(self.limit, self.wait_for_outcome(&mut reports, written_at)).await;
        ended.ok().flatten().unwrap_or(Outcome::Pending)
    }

    /// Returns `None` if the agent publishes no more reports.
    async fn wait_for_outcome(&self, reports: &mut watch::Receiver<Arc<Report>>, written_at: Mono) -> Option<Outcome> {
        let mut was_seen = false;
        loop {
            let report = reports.borrow_and_update().clone();
            match self.classify(&report, written_at, &mut was_seen) {
                Outcome::Pending => reports.changed().await.ok()?,
                ended @ (Outcome::NewLeader(_) | Outcome::Withdrawn) => return Some(ended),
            }
        }
    }

    fn classify(&self, report: &Report, written_at: Mono, was_seen: &mut bool) -> Outcome {
        let (Some(cluster), Some(read_at)) = (&report.cluster, report.cluster_seen_at) else { return Outcome::Pending };
        match cluster.leader_name() {
            Some(leader) if Some(leader) != self.old_leader.as_ref() => return Outcome::NewLeader(leader.clone()),
            Some(_) | None => {}
        }
        let is_there = cluster.failover.is_some();
        *was_seen |= is_there && read_at >= written_at;
        let absence_counts = *was_seen || read_at >= written_at + READ_LAG;
        if !is_there && read_at >= written_at && absence_counts { Outcome::Withdrawn } else { Outcome::Pending }
    }

    fn success(&self, leader: &MemberName) -> String {
        let done = match self.kind {
            FailoverKind::Switchover => "switched",
            FailoverKind::ManualFailover => "failed",
        };
        match &self.candidate {
            Some(candidate) if candidate != leader => {
                format!("{} over to \"{leader}\" instead of \"{candidate}\"", capitalized(done))
            }
            Some(_) | None => format!("Successfully {done} over to \"{leader}\""),
        }
    }

    fn unknown(&self) -> String {
        let (title, seconds) = (title(self.kind), self.limit.as_secs());
        format!("{title} {STATUS_UNKNOWN} after {seconds} seconds; operation may still be in progress")
    }
}

fn title(kind: FailoverKind) -> String {
    capitalized(kind.short_name())
}

fn capitalized(word: &str) -> String {
    word.chars().enumerate().map(|(i, c)| if i == 0 { c.to_ascii_uppercase() } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_wire::fixture;

    use super::*;

    const SWITCHOVER: FailoverKind = FailoverKind::Switchover;
    const FAILOVER: FailoverKind = FailoverKind::ManualFailover;

    fn now() -> Wall {
        tamada_wire::time::instant("2026-11-23T09:00:00+00:00").expect("a timestamp")
    }

    fn checked(requested: FailoverKind, pause: bool, body: Value) -> String {
        match RequestBody::from_body(&fixture::object(body)).check(requested, pause, now()) {
            Ok((kind, request)) => {
                let name = |name: &Option<MemberName>| name.as_ref().map_or("anybody".into(), MemberName::to_string);
                let at = request.scheduled_at.map_or("now".into(), |at| at.text);
                format!("{} {} -> {} {at}", kind.short_name(), name(&request.leader), name(&request.candidate))
            }
            Err(ApiResponse::Body { status, body, .. }) => {
                format!("{} {}", status.as_u16(), String::from_utf8_lossy(&body))
            }
            Err(other) => format!("{other:?}"),
        }
    }

    #[test]
    fn request_errors_are_reported_in_patronis_order() {
        let no_candidate = "400 Failover could be performed only to a specific candidate";
        let no_leader = "400 Switchover could be performed only from a specific leader";
        let in_pause = "400 Can't schedule switchover in the paused state";
        let anonymous = "400 Switchover is possible only to a specific candidate in a paused state";
        let same = "400 Switchover target and source are the same";
        let later = "2026-11-23T10:00:00+01:00";
        let soon = "2026-11-23T10:00:00+00:00";
        for (requested, pause, body, expected) in [
            (FAILOVER, false, json!({"leader": "a", "scheduled_at": soon}), no_candidate),
            (FAILOVER, false, json!({"candidate": ""}), no_candidate),
            (SWITCHOVER, true, json!({"candidate": "b", "scheduled_at": soon}), no_leader),
            (FAILOVER, false, json!({"candidate": "b", "scheduled_at": soon}), "400 Failover can't be scheduled"),
            (SWITCHOVER, true, json!({"leader": "a", "scheduled_at": "nonsense"}), in_pause),
            (
                SWITCHOVER,
                false,
                json!({"leader": "a", "scheduled_at": "2026-11-23T10:00"}),
                "400 Timezone information is mandatory for the scheduled switchover",
            ),
            (
                SWITCHOVER,
                false,
                json!({"leader": "a", "scheduled_at": "2026-11-23T08:00:00+00:00"}),
                "422 Cannot schedule switchover in the past",
            ),
            (SWITCHOVER, true, json!({"leader": "a"}), anonymous),
            (SWITCHOVER, false, json!({"leader": "a", "candidate": "a"}), same),
            (FAILOVER, false, json!({"leader": "a", "candidate": "a"}), same),
            (FAILOVER, false, json!({"leader": "a", "member": "b"}), "switchover a -> b now"),
            (FAILOVER, true, json!({"candidate": "b"}), "failover anybody -> b now"),
            (SWITCHOVER, false, json!({"leader": "a"}), "switchover a -> anybody now"),
            (SWITCHOVER, false, json!({"leader": 1, "candidate": 2}), "switchover 1 -> 2 now"),
            (
                SWITCHOVER,
                false,
                json!({"leader": "a", "candidate": "b", "scheduled_at": later}),
                "switchover a -> b 2026-11-23T10:00:00+01:00",
            ),
        ] {
            assert_eq!(checked(requested, pause, body.clone()), expected, "{body}");
        }
    }

    fn feasible(kind: FailoverKind, leader: &str, candidate: &str, report: &Report, cluster: &Cluster) -> String {
        let name = |name: &str| (!name.is_empty()).then(|| MemberName::new(name));
        let request = FailoverRequest { leader: name(leader), candidate: name(candidate), ..Default::default() };
        match candidates(kind, &request, report, cluster) {
            Ok(members) => members.iter().map(|(name, _)| format!("{name} ")).collect(),
            Err(text) => text,
        }
    }

    #[test]
    fn candidates_come_from_the_dcs_keys() {
        let cluster = fixture::three_members();
        let report = fixture::leader();
        let synchronous = Report { is_synchronous_mode: true, ..fixture::leader() };
        let quorum = Report { is_quorum_mode: true, ..synchronous.clone() };
        let not_listed = "candidate name does not match with sync_standby";
        for (kind, leader, candidate, report, expected) in [
            (SWITCHOVER, "b", "", &report, "leader name does not match"),
            (SWITCHOVER, "a", "x", &report, "candidate does not exists"),
            (FAILOVER, "", "x", &synchronous, "candidate does not exists"),
            (SWITCHOVER, "a", "x", &synchronous, not_listed),
            (SWITCHOVER, "a", "c", &synchronous, not_listed),
            (SWITCHOVER, "a", "c", &quorum, ""),
            (SWITCHOVER, "a", "b", &synchronous, "b "),
            (SWITCHOVER, "a", "", &synchronous, "b "),
            (SWITCHOVER, "a", "", &quorum, "b "),
            (SWITCHOVER, "a", "", &report, "b "),
            (FAILOVER, "", "c", &synchronous, ""),
        ] {
            assert_eq!(feasible(kind, leader, candidate, report, &cluster), expected, "{leader} -> {candidate}");
        }
    }

    #[test]
    fn a_candidate_outside_sync_is_accepted_only_if_sites_choose_the_standbys() {
        let report = Report { is_synchronous_mode: true, ..fixture::leader() };
        let refused = "candidate name does not match with sync_standby";
        for (mode, site, nosync, expected) in [
            ("prefer_remote", "x", false, "c "),
            ("any", "x", false, refused),
            ("prefer_remote", "", false, refused),
            ("prefer_remote", "x", true, refused),
        ] {
            let member = json!({"api_url": "http://h/patroni", "site": site, "tags": {"nosync": nosync}});
            let cluster = fixture::cluster(&[
                ("leader", json!("a")),
                ("config", json!({"synchronous_cross_site": mode})),
                ("sync", json!({"leader": "a", "sync_standby": "b"})),
                ("members/a", member.clone()),
                ("members/c", member),
            ]);
            assert_eq!(feasible(SWITCHOVER, "a", "c", &report, &cluster), expected, "{mode} {site} {nosync}");
        }
    }

    #[test]
    fn a_cluster_without_candidates_is_refused() {
        let mut cluster = fixture::three_members();
        cluster.members.remove(&"b".into());
        let alone = "switchover is not possible: cluster does not have members except leader";
        assert_eq!(feasible(SWITCHOVER, "a", "", &fixture::leader(), &cluster), alone);
        cluster.sync = None;
        let synchronous = Report { is_synchronous_mode: true, ..fixture::leader() };
        let none = "switchover is not possible: can not find sync_standby";
        assert_eq!(feasible(SWITCHOVER, "a", "", &synchronous, &cluster), none);
    }

    #[test]
    fn an_outdated_sync_key_refuses_a_synchronous_switchover_but_no_failover() {
        let mut cluster = fixture::three_members();
        cluster.outdated_sync = Some(cluster.sync_version());
        let refusal = "switchover is not possible: the DCS has lost data, and the leader has not written /sync since";
        for is_quorum_mode in [false, true] {
            let report = Report { is_synchronous_mode: true, is_quorum_mode, ..fixture::leader() };
            assert_eq!(feasible(SWITCHOVER, "a", "b", &report, &cluster), refusal);
            assert_eq!(feasible(SWITCHOVER, "a", "", &report, &cluster), refusal);
            assert_eq!(feasible(FAILOVER, "", "b", &report, &cluster), "b ");
        }
        assert_eq!(feasible(SWITCHOVER, "a", "b", &fixture::leader(), &cluster), "b ");
    }

    #[test]
    fn a_failure_names_each_members_obstacle() {
        let mut cluster = fixture::three_members();
        cluster.status.optime = tamada_model::Lsn::new(0x4000_0000);
        let request = FailoverRequest { leader: Some("a".into()), ..FailoverRequest::default() };
        let responses = BTreeMap::from([("b".into(), PeerResponse::Answered(Box::default()))]);
        let report = Report { maximum_lag_on_failover: 1 << 20, ..fixture::leader() };
        let lines = reasons(&request, &report, &cluster, &responses);
        let lags = "b is 1.0 GB behind the leader (0/0 < 0/40000000); maximum_lag_on_failover is 1.0 MB";
        assert_eq!(lines[0], lags);
        assert!(lines.len() == 2 && lines[1].starts_with("c "), "{lines:?}");
    }

    #[test]
    fn a_candidate_outside_sync_is_refused_for_its_failure_or_else_with_a_hint() {
        let mut cluster = fixture::three_members();
        let report = Report { is_synchronous_mode: true, ..fixture::leader() };
        let request = FailoverRequest { leader: Some("a".into()), candidate: Some("c".into()), ..Default::default() };
        let after = |response| reasons(&request, &report, &cluster, &BTreeMap::from([("c".into(), response)]));
        let status =
            |stalled| PeerResponse::Answered(Box::new(tamada_model::PeerStatus { stalled, ..Default::default() }));
        let wait = ["c is not a synchronous standby", SYNCHRONOUS_HINT];
        let stalled = [format!("c {}", Obstacle::Stalled)];
        assert_eq!(after(status(false)), wait);
        assert_eq!(after(status(true)), stalled);
        assert_eq!(after(PeerResponse::Starting), ["c is still starting PostgreSQL"]);
        assert_eq!(unlisted(&request, &report, &cluster), wait);
        assert!(unlisted(&request, &fixture::leader(), &cluster).is_empty());
        cluster.members.insert("c".into(), Arc::new(Member { stalled: Some("a write".into()), ..Member::default() }));
        assert_eq!(unlisted(&request, &report, &cluster), stalled);
    }

    #[test]
    fn missing_quorum_votes_are_named() {
        let mut cluster = fixture::three_members();
        let sync = &mut cluster.sync.as_mut().unwrap().value;
        (sync.quorum, sync.standbys) = (1, vec!["b".into(), "c".into()]);
        let request = FailoverRequest { leader: Some("a".into()), candidate: None, ..Default::default() };
        let rule = CandidateRule::among(&cluster, cluster.sync.as_ref().map(|sync| &sync.value));
        let rule = CandidateRule { leader: request.leader.as_ref(), ..rule };
        let status = tamada_model::PeerStatus { in_recovery: true, ..Default::default() };
        let responses = [("b".into(), PeerResponse::Answered(Box::new(status))), ("c".into(), PeerResponse::Starting)];
        let lines = reasons_under(&rule, &request, &responses.into(), None);
        assert!(lines[0].starts_with("b would not get enough quorum votes: 2 standbys"), "{lines:?}");
    }

    fn pending(kind: FailoverKind, candidate: Option<&str>) -> PendingRequest {
        let limit = Duration::from_secs(20);
        PendingRequest { kind, old_leader: Some("a".into()), candidate: candidate.map(MemberName::from), limit }
    }

    /// A report of a DCS read that began `after` the write.
    fn read(leader: Option<&str>, has_request: bool, after: Duration) -> Report {
        let mut cluster = fixture::three_members();
        cluster.leader = cluster.leader.map(|known| tamada_model::Versioned {
            value: leader.map_or(known.value, MemberName::from),
            version: known.version,
        });
        cluster.leader = cluster.leader.filter(|_| leader.is_some());
        cluster.failover = cluster.failover.filter(|_| has_request);
        Report { cluster: Some(Arc::new(cluster)), cluster_seen_at: Some(fixture::now() + after), ..fixture::leader() }
    }

    fn outcomes(reports: &[Report]) -> Vec<Outcome> {
        let mut was_seen = false;
        let pending = pending(SWITCHOVER, None);
        reports.iter().map(|report| pending.classify(report, fixture::now(), &mut was_seen)).collect()
    }

    #[test]
    fn only_a_new_leader_ends_the_wait() {
        let at = Duration::from_millis;
        let reports = [read(Some("a"), true, at(0)), read(None, true, at(10)), read(Some("b"), true, at(20))];
        assert_eq!(outcomes(&reports), [Outcome::Pending, Outcome::Pending, Outcome::NewLeader("b".into())]);
    }

    #[test]
    fn a_removed_request_has_failed_unless_the_read_may_lag() {
        let at = Duration::from_millis;
        let before = Report { cluster_seen_at: Some(fixture::now() - at(1)), ..read(Some("a"), false, at(0)) };
        let reports =
            [before, read(Some("a"), false, at(5)), read(Some("a"), true, at(10)), read(Some("a"), false, at(20))];
        assert_eq!(outcomes(&reports), [Outcome::Pending, Outcome::Pending, Outcome::Pending, Outcome::Withdrawn]);
        assert_eq!(outcomes(&[read(Some("a"), false, READ_LAG)]), [Outcome::Withdrawn]);
    }

    #[test]
    fn a_request_read_before_the_write_is_ignored() {
        let at = Duration::from_millis;
        let before = Report { cluster_seen_at: Some(fixture::now() - at(1)), ..read(Some("a"), true, at(0)) };
        assert_eq!(outcomes(&[before, read(Some("a"), false, at(5))]), [Outcome::Pending, Outcome::Pending]);
    }

    #[test]
    fn outcome_messages_match_patroni() {
        let b = MemberName::from("b");
        assert_eq!(pending(SWITCHOVER, None).success(&b), "Successfully switched over to \"b\"");
        assert_eq!(pending(FAILOVER, Some("b")).success(&b), "Successfully failed over to \"b\"");
        assert_eq!(pending(SWITCHOVER, Some("c")).success(&b), "Switched over to \"b\" instead of \"c\"");
        assert_eq!(pending(FAILOVER, Some("c")).success(&b), "Failed over to \"b\" instead of \"c\"");
        let unknown = "Failover status unknown after 20 seconds; operation may still be in progress";
        assert_eq!(pending(FAILOVER, None).unknown(), unknown);
    }
}

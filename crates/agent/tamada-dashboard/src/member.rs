//! One member in the overview: its key, its status and its diagnosis combined, with its lag and its upstream.

use serde::Serialize;
use serde_json::{Map, Value, json};
use tamada_api::client::member::endpoint;
use tamada_config::masked_entry;
use tamada_diagnose::doctor::elapsed;
use tamada_model::address::authority;
use tamada_model::{Cluster, Code, Lsn, MemberName, RosterEntry};
use tamada_wire::rest::{ClusterMode, MemberStatus, MemberWhy};

use crate::overview::Facts;

#[derive(Serialize)]
pub struct MemberView {
    name: String,
    site: Option<String>,
    /// It holds the leader lock. False for all members while the DCS cannot be read.
    #[serde(rename = "leader")]
    pub is_leader: bool,
    /// Its PostgreSQL responds, and is not in recovery.
    #[serde(rename = "primary")]
    pub is_primary: bool,
    pub responds: bool,
    /// `sync` or `quorum`, if the `sync` key lists it.
    synchronous: Option<&'static str>,
    /// The member that sends it WAL.
    upstream: Option<String>,
    pub address: Option<String>,
    dashboard_url: Option<String>,
    pub timeline: Option<u64>,
    lsn: Option<String>,
    receive_lag: Option<u64>,
    replay_lag: Option<u64>,
    pending_restart: bool,
    guard: Option<String>,
    tags: Map<String, Value>,
    pub why: MemberWhy,
    progress: Option<String>,
    server_version: Option<String>,
}

pub fn views(facts: &Facts<'_>, mode: ClusterMode) -> Vec<MemberView> {
    let head = head_of_wal(facts);
    let mut members = facts.members.clone();
    for (name, entry) in facts.keys.lost_members() {
        let lost = lost(name, entry, facts, mode);
        match members.iter_mut().find(|why| why.name == name.as_str()) {
            Some(inferred) if inferred.code == Code::MemberAbsent => inferred.seconds = lost.seconds,
            Some(_) => {}
            None => members.push(lost),
        }
    }
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members.iter().map(|why| view(why, facts, mode, head)).collect()
}

/// A member of the roster without a member key. It is also listed while the DCS cannot be read.
fn lost(name: &MemberName, entry: &RosterEntry, facts: &Facts<'_>, mode: ClusterMode) -> MemberWhy {
    let keys = facts.dcs_error.is_none().then_some(facts.keys);
    MemberWhy {
        seconds: entry.lost_since.map(|since| elapsed(since, facts.at).as_secs()),
        cause: Some("its host or its agent is down, or cannot reach the DCS".to_owned()),
        hint: Some(tamada_diagnose::host_hint::lost(name.as_str(), facts.dcs == "raft", keys, mode.pause, facts.group)),
        ..MemberWhy::new(name.as_str(), Code::MemberAbsent)
    }
}

/// What lag is measured against: the position of the last known leader or, if it does not respond, the last that it
/// published.
fn head_of_wal(facts: &Facts<'_>) -> Lsn {
    let status = facts.keys.leader_name().and_then(|leader| facts.statuses.get(leader.as_str()));
    status.and_then(MemberStatus::position).unwrap_or(facts.keys.status.optime)
}

fn view(why: &MemberWhy, facts: &Facts<'_>, mode: ClusterMode, head: Lsn) -> MemberView {
    let (keys, name) = (facts.keys, MemberName::new(&*why.name));
    let (key, status) = (keys.member(&name), &facts.statuses.get(&why.name).cloned().unwrap_or_default());
    let is_leader = facts.dcs_error.is_none() && keys.leader_name() == Some(&name);
    let is_primary = status.location.is_some();
    // WAL beyond the end of an abandoned timeline does not bring a member closer to the leader.
    let lag = |at: Option<Lsn>| {
        at.filter(|_| !is_leader && !is_primary)
            .map(|at| head.since(keys.effective_position(status.timeline, at)).bytes())
    };
    let listed_in = keys.trusted_sync().ok().filter(|sync| mode.synchronous && !is_leader && sync.lists(&name));
    let tags = key.into_iter().flat_map(|key| &key.tags.0);
    let is_web = |url: &String| url.starts_with("http://") || url.starts_with("https://");
    MemberView {
        name: why.name.clone(),
        site: keys.site_of(&name).map(ToString::to_string),
        why: why.clone(),
        progress: why.progress.as_ref().map(ToString::to_string),
        server_version: status.server_version.map(|version| version.to_string()),
        is_leader,
        responds: !matches!(why.code.known(), Some(Code::AgentUnreachable | Code::MemberAbsent)),
        is_primary,
        timeline: status.timeline.map(|timeline| timeline.number().into()),
        pending_restart: status.pending_restart.is_some(),
        synchronous: listed_in.map(|sync| if sync.elects_by_quorum(mode.quorum) { "quorum" } else { "sync" }),
        upstream: upstream(&why.name, facts).or_else(|| intended_upstream(&name, status, keys)),
        address: key
            .and_then(|key| key.address())
            .map(|(host, port)| authority(&host, port))
            .or_else(|| keys.hosts_by_member().remove(&name)),
        dashboard_url: key.and_then(|key| endpoint(key.api_url.as_deref()?, "/ui/")).filter(is_web),
        lsn: status.position().map(|lsn| lsn.to_string()),
        receive_lag: lag(status.position()),
        replay_lag: lag(status.replayed_location),
        guard: status.guard.clone(),
        tags: tags.map(|(name, value)| (name.clone(), masked_entry(name, value))).collect(),
    }
}

fn upstream(name: &str, facts: &Facts<'_>) -> Option<String> {
    let application_name = MemberName::new(name).application_name().into_owned();
    let sends_to_it = |status: &MemberStatus| {
        status
            .senders
            .iter()
            .any(|sender| sender.application_name == application_name && sender.name_conflict.is_none())
    };
    facts.statuses.iter().find(|(other, status)| *other != name && sends_to_it(status)).map(|(other, _)| other.clone())
}

/// For a streaming member whose WAL sender is not found: the upstream's agent is silent, or the member is Patroni's and
/// PostgreSQL has altered its `application_name`, as it does with a long name or one that is not ASCII.
fn intended_upstream(name: &MemberName, status: &MemberStatus, keys: &Cluster) -> Option<String> {
    let tagged = status.tags.replicatefrom().filter(|from| keys.member(from).is_some());
    let upstream = tagged.as_ref().or(keys.leader_name()).filter(|upstream| *upstream != name)?;
    status.is_streaming().then(|| upstream.to_string())
}

impl MemberView {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn has(&self, code: Code) -> bool {
        self.why.code == code
    }

    pub fn to_json(&self, actions: Value) -> Value {
        let mut member = json!(self);
        member["actions"] = actions;
        member
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::{HistoryEntry, KeyVersion, SyncState, Versioned};

    use super::*;

    fn key<T>(value: T) -> Option<Versioned<T>> {
        Some(Versioned { version: KeyVersion::new("1"), value })
    }

    /// Each member's upstream, receive lag and replay lag. The leader `a` has published 900, and timeline 1 ended at 500.
    fn replication(statuses: Value) -> Value {
        let promotion = HistoryEntry {
            timeline: 1,
            lsn: Lsn::new(500),
            reason: String::new(),
            loss: None,
            at: None,
            new_leader: None,
        };
        let mut keys = Cluster { leader: key("a".into()), history: key(vec![promotion]), ..Cluster::default() };
        keys.status.optime = Lsn::new(900);
        let row = |member: &MemberView| json!([member.upstream, member.receive_lag, member.replay_lag]);
        views(&facts(&keys, &statuses), ClusterMode::default()).iter().map(row).collect()
    }

    fn facts<'a>(keys: &'a Cluster, statuses: &Value) -> Facts<'a> {
        let statuses = statuses.as_object().unwrap();
        Facts {
            members: statuses.keys().map(|name| MemberWhy { name: name.clone(), ..MemberWhy::default() }).collect(),
            statuses: statuses.iter().map(|(name, body)| (name.clone(), MemberStatus::of(body))).collect(),
            ..Facts::of_keys(keys)
        }
    }

    #[test]
    fn an_outdated_sync_key_makes_no_member_synchronous() {
        let sync = SyncState { leader: Some("a".into()), standbys: vec!["b".into()], ..SyncState::default() };
        let mut keys = Cluster { sync: key(sync), ..Cluster::default() };
        let mode = ClusterMode { synchronous: true, ..ClusterMode::default() };
        let shown = |keys: &Cluster| views(&facts(keys, &json!({"b": {}})), mode)[0].synchronous;
        assert_eq!(shown(&keys), Some("sync"));
        keys.outdated_sync = Some(keys.sync_version());
        assert_eq!(shown(&keys), None);
    }

    fn standby(timeline: u32, received: u64, replayed: u64) -> Value {
        json!({"timeline": timeline, "xlog": {"received_location": received, "replayed_location": replayed}})
    }

    #[test]
    fn the_page_gets_every_field() {
        let members = views(&facts(&Cluster::default(), &json!({"b": standby(2, 16, 0)})), ClusterMode::default());
        let expected = concat!(
            r#"{"name":"b","site":null,"leader":false,"primary":false,"responds":true,"synchronous":null,"#,
            r#""upstream":null,"#,
            r#""address":null,"dashboard_url":null,"timeline":2,"lsn":"0/10","receive_lag":0,"replay_lag":null,"#,
            r#""pending_restart":false,"guard":null,"tags":{},"why":{"name":"b","role":null,"state":null,"code":"","#,
            r#""severity":"","status":null,"since":null,"seconds":null,"cause":null,"hint":null,"progress":null,"#,
            r#""paused_since":null},"progress":null,"server_version":null,"actions":[]}"#,
        );
        assert_eq!(members[0].to_json(json!([])).to_string(), expected);
    }

    #[test]
    fn lag_is_measured_against_the_leader_also_in_a_cascade() {
        let mut b = standby(2, 1010, 700);
        b["replication"] = json!([{"application_name": "c"}]);
        let a = json!({"xlog": {"location": 1000}, "replication": [{"application_name": "b"}]});
        let found = replication(json!({"a": a, "b": b, "c": standby(2, 0, 600), "diverged": standby(1, 990, 990)}));
        assert_eq!(found, json!([[null, null, null], ["a", 0, 300], ["b", 400, 400], [null, 500, 500]]));
    }

    #[test]
    fn without_the_leaders_status_its_published_position_counts() {
        let mut b = standby(2, 800, 700);
        b["replication_state"] = "streaming".into();
        assert_eq!(replication(json!({"b": b, "stopped": {}})), json!([["a", 100, 200], [null, null, null]]));
    }
}

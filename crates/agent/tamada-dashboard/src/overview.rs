//! The body of `GET /ui/state`, as a pure function of the collected facts. `ui/types.js` describes it for the page.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tamada_diagnose::Problem;
use tamada_diagnose::doctor::{Availability, DcsNode, Outcome};
use tamada_model::{Cluster, Ctl, Report, Wall};
use tamada_wire::events::Event;
use tamada_wire::rest::{ClusterMode, MemberStatus, MemberWhy, cluster_document};

use crate::actions::Commands;
use crate::cards::{self, Row};
use crate::history::millis;
use crate::member::{self, MemberView};
use crate::{events, history, verdict};

pub struct Facts<'a> {
    pub at: Wall,
    /// The Citus group, for the commands on the page.
    pub group: Option<i64>,
    /// From the last read of the DCS that succeeded.
    pub keys: &'a Cluster,
    /// The name of the DCS's configuration section.
    pub dcs: &'a str,
    pub dcs_error: Option<String>,
    pub dcs_nodes: Vec<DcsNode>,
    pub problem: Option<Problem>,
    pub availability: Option<Availability>,
    pub members: Vec<MemberWhy>,
    /// `GET /patroni` of the members that responded.
    pub statuses: BTreeMap<String, MemberStatus>,
    pub checkup: Option<Checkup>,
    /// The oldest comes first.
    pub events: &'a [Event],
}

#[cfg(test)]
impl<'a> Facts<'a> {
    pub fn of_keys(keys: &'a Cluster) -> Self {
        let (at, dcs_error, dcs_nodes, problem, members, statuses, checkup, events) = Default::default();
        Self {
            at,
            group: None,
            keys,
            dcs: "raft",
            dcs_error,
            dcs_nodes,
            problem,
            availability: None,
            members,
            statuses,
            checkup,
            events,
        }
    }
}

/// One run of `doctor`.
#[derive(Clone, Default)]
pub struct Checkup {
    pub at: Wall,
    /// The worst comes first.
    pub results: Vec<Outcome>,
    pub routers: Vec<Row>,
    pub backups: Vec<Row>,
    pub archiving: Option<Row>,
    /// The leader was not ready, so `doctor` runs again soon.
    pub is_repeated: bool,
    /// The cluster has changed since.
    pub is_outdated: bool,
}

/// The cluster as the page shows it.
pub struct Overview<'a> {
    pub facts: Facts<'a>,
    pub mode: ClusterMode,
    pub members: Vec<MemberView>,
    pub commands: Commands<'a>,
}

impl<'a> Overview<'a> {
    pub fn new(scope: &'a str, mode: ClusterMode, facts: Facts<'a>) -> Self {
        Self { members: member::views(&facts, mode), commands: Commands(Ctl::new(scope, facts.group)), facts, mode }
    }

    /// `None` also while the DCS cannot be read.
    pub fn leader(&self) -> Option<&str> {
        self.facts.keys.leader_name().filter(|_| self.facts.dcs_error.is_none()).map(|name| name.as_str())
    }
}

pub fn document(report: &Report, facts: Facts<'_>) -> Value {
    let overview = Overview::new(&report.scope, ClusterMode::of_report(report), facts);
    let Overview { facts, mode, members, commands } = &overview;
    let scheduled_switchover = cluster_document(facts.keys, &report.scope, *mode)["scheduled_switchover"].take();
    let leader_timeline = members.iter().find(|member| member.is_leader).and_then(|leader| leader.timeline);
    let member = |member: &MemberView| member.to_json(commands.for_member(member, &overview));
    let node = |node: &DcsNode| json!({"name": node.name, "address": node.address, "problem": node.problem});
    let doctor = |checkup: &Checkup| {
        let results: Value = checkup.results.iter().flat_map(Outcome::results).collect();
        json!({"checked_at": millis(checkup.at), "outdated": checkup.is_outdated, "results": results})
    };
    json!({
        "scope": report.scope,
        "served_by": report.name.as_str(),
        "version": env!("CARGO_PKG_VERSION"),
        "collected_at": millis(facts.at),
        "verdict": verdict::of(&overview),
        "leader": overview.leader(),
        "paused": mode.pause,
        "standby_cluster": mode.standby_cluster,
        "synchronous_mode": if mode.quorum { "quorum" } else if mode.synchronous { "on" } else { "off" },
        "failsafe_mode": report.failsafe_mode,
        "ttl": report.ttl.as_secs_f64(),
        "dcs": {"name": facts.dcs, "error": facts.dcs_error, "nodes": facts.dcs_nodes.iter().map(node).collect::<Value>()},
        "members": members.iter().map(member).collect::<Value>(),
        "history": history::promotions(facts.keys, facts.events, leader_timeline),
        "events": events::latest(facts.events),
        "clients": cards::clients(&overview),
        "backups": cards::backups(&overview),
        "recovering": facts.keys.active_pitr().map(|key| key.value.member.as_str()),
        "doctor": facts.checkup.as_ref().map(doctor),
        "actions": commands.for_cluster(&overview, !scheduled_switchover.is_null()),
        "scheduled_switchover": scheduled_switchover,
    })
}

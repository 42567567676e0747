//! Gathers the facts for the overview. All I/O of the dashboard is here, and every request has a timeout.
//!
//! Three loops run side by side, so that a slow check never delays the members' states.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tamada_api::client::Client;
use tamada_config::Layers;
use tamada_diagnose::doctor::{Availability, ClusterFacts, DcsNode, DcsNodes, MemberFacts, member_status};
use tamada_diagnose::{Explanation, Inspector};
use tamada_model::{Cluster, MemberName, Wall};
use tamada_os::clock;
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::code::ReportedCode;
use tamada_wire::rest::MemberStatus;
use tokio::time::{sleep, timeout};

use crate::overview::{self, Checkup, Facts};
use crate::{Dashboard, cards};

const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_millis(1300);
const DCS_NODES_INTERVAL: Duration = Duration::from_secs(5);
/// `doctor` makes every member read its backup repository. It runs once a minute, and after the cluster has changed.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(60);
const DOCTOR_MIN_INTERVAL: Duration = Duration::from_secs(5);
/// A server that has just started may not report yet. Patroni never does, so the repetitions are counted.
const DOCTOR_REPETITIONS: u32 = 3;

/// What the loops know of each other.
#[derive(Default)]
struct Shared {
    condition: Condition,
    /// The last results of `doctor`, and the condition at its start.
    checkup: Option<(Condition, Checkup)>,
}

/// The results of `doctor` are outdated when this changes.
#[derive(Clone, PartialEq, Default)]
struct Condition {
    /// `None` if the DCS cannot be read.
    leader_and_pause: Option<(Option<MemberName>, bool)>,
    /// Each member's name and diagnosis code.
    codes: Vec<(String, ReportedCode)>,
    failed_dcs_nodes: Vec<String>,
    /// When a backup task last ended.
    last_task: Option<Wall>,
}

/// Publishes overviews until it is dropped. It starts afresh when a reload changes the member's configuration.
pub async fn run(dashboard: &Dashboard) {
    let mut changes = dashboard.layers.clone();
    loop {
        let layers = changes.borrow_and_update().clone();
        let scope = dashboard.reports.borrow().scope.clone();
        let name = dashboard.reports.borrow().name.clone();
        let inspector = || Inspector::new(layers.local.clone(), &scope);
        let (shared, nodes) = (RefCell::default(), RefCell::default());
        tokio::select! {
            () = watch_members(inspector(), dashboard, &layers, &shared, &nodes) => {}
            () = watch_dcs_nodes(inspector(), &nodes) => {}
            () = run_doctor(inspector(), name.as_str(), &layers, &shared) => {}
            reloaded = changes.wait_for(|new| !new.local.has_same_content(&layers.local)) => {
                if reloaded.is_err() {
                    return;
                }
            }
        }
    }
}

async fn watch_members(
    mut inspector: Inspector,
    dashboard: &Dashboard,
    layers: &Layers,
    shared: &RefCell<Shared>,
    dcs_nodes: &RefCell<DcsNodes>,
) {
    let client = Client::for_agent(&layers.checked.ctl).in_scope(&layers.checked.me.scope);
    let mut keys = dashboard.reports.borrow().cluster.clone().unwrap_or_default();
    let (mut known, mut read_at) = (Vec::new(), None);
    loop {
        let started = clock::now().mono;
        known = known_names(&keys, known);
        let (explanation, mut responses) = tokio::join!(inspector.why(&known), responses(&client, &keys));
        let report = dashboard.reports.borrow().clone();
        match explanation {
            Ok(Explanation { cluster, problem, members }) => {
                let dcs_error = cluster.as_ref().err().cloned();
                // The agent may read the DCS although the dashboard's own client cannot.
                let agents_keys = report.cluster.clone().filter(|_| report.cluster_seen_at > read_at);
                match (cluster, agents_keys) {
                    (Ok(cluster), _) => (keys, read_at) = (Arc::new(cluster), Some(started)),
                    (Err(_), Some(newer)) => keys = newer,
                    (Err(_), None) => {}
                }
                let statuses = statuses(&responses);
                for response in &mut responses {
                    response.why = members.iter().find(|why| why.name == response.name.as_str()).cloned();
                }
                let settings = dashboard.layers.borrow().checked.settings.clone();
                let cluster =
                    ClusterFacts { keys: (*keys).clone(), settings, members: responses, adjustments: Vec::new() };
                let availability = Availability::of(&dcs_nodes.borrow(), &cluster, dcs_error.is_none());
                let dcs_nodes = dcs_nodes.borrow().nodes.clone();
                let condition = Condition {
                    leader_and_pause: dcs_error.is_none().then(|| (keys.leader_name().cloned(), report.pause)),
                    codes: members.iter().map(|why| (why.name.clone(), why.code.clone())).collect(),
                    failed_dcs_nodes: failed(&dcs_nodes),
                    last_task: last_task(&keys),
                };
                let checkup = shared.borrow_mut().update(condition);
                let (dcs, keys, at) = (layers.checked.dcs.name(), &*keys, clock::now().wall);
                let list = dashboard.events.borrow().clone();
                let events = list.all();
                let facts = Facts {
                    at,
                    group: report.group,
                    keys,
                    dcs,
                    dcs_error,
                    dcs_nodes,
                    problem,
                    availability,
                    members,
                    statuses,
                    checkup,
                    events,
                };
                dashboard.publish(&overview::document(&report, facts));
            }
            Err(error) => dashboard.publish(&json!({"error": error})),
        }
        sleep(MEMBERS_INTERVAL).await;
    }
}

impl Shared {
    /// Records the cluster's condition, and returns the results of `doctor`, marked if they are from another one.
    fn update(&mut self, condition: Condition) -> Option<Checkup> {
        self.condition = condition;
        let (checked, checkup) = self.checkup.as_ref()?;
        Some(Checkup { is_outdated: *checked != self.condition, ..checkup.clone() })
    }
}

fn last_task(keys: &Cluster) -> Option<Wall> {
    let tasks = BackupTasks::of(keys);
    Task::ALL.into_iter().filter_map(|task| Some(tasks[task].last.as_ref()?.ended_at)).max()
}

fn failed(nodes: &[DcsNode]) -> Vec<String> {
    nodes.iter().filter(|node| node.problem.is_some()).map(|node| node.address.clone()).collect()
}

/// The members, the former leaders, and the names from before that still have a slot.
fn known_names(keys: &Cluster, before: Vec<MemberName>) -> Vec<MemberName> {
    let former_leaders = keys.history.iter().flat_map(|key| &key.value).filter_map(|entry| entry.new_leader.clone());
    let has_slot = |name: &MemberName| keys.status.retain_slots.iter().any(|slot| *slot == name.slot_name());
    let absent = before.into_iter().chain(former_leaders).filter(has_slot);
    let listed = keys.members.keys().chain(keys.roster_entries().map(|(name, _)| name));
    listed.cloned().chain(absent).collect::<BTreeSet<_>>().into_iter().collect()
}

/// `GET /patroni` of every member. The positions in the member keys are up to one `loop_wait` old.
async fn responses(client: &Client, keys: &Cluster) -> Vec<MemberFacts> {
    let requests = keys.members.iter().map(|(name, key)| member_status(client, name, key, STATUS_TIMEOUT));
    join_all(requests).await.into_iter().map(|(member, _)| member).collect()
}

fn statuses(responses: &[MemberFacts]) -> BTreeMap<String, MemberStatus> {
    let statuses = responses.iter().filter(|member| member.reported.state.is_some());
    statuses.map(|member| (member.name.to_string(), member.reported.clone())).collect()
}

async fn watch_dcs_nodes(mut inspector: Inspector, nodes: &RefCell<DcsNodes>) {
    loop {
        // An unusable configuration is reported with the members.
        let mut found = inspector.dcs_nodes().await.unwrap_or_default();
        found.nodes.sort_by(|a, b| a.address.cmp(&b.address));
        nodes.replace(found);
        sleep(DCS_NODES_INTERVAL).await;
    }
}

async fn run_doctor(mut inspector: Inspector, own_name: &str, layers: &Layers, shared: &RefCell<Shared>) {
    let (mut checked, mut repetitions) = (Condition::default(), 0_u32);
    loop {
        let changed = async {
            while repetitions == 0 && shared.borrow().condition == checked {
                sleep(MEMBERS_INTERVAL / 4).await;
            }
        };
        let _ = timeout(DOCTOR_INTERVAL - DOCTOR_MIN_INTERVAL, changed).await;
        let before = std::mem::replace(&mut checked, shared.borrow().condition.clone());
        repetitions = if before == checked { repetitions.saturating_sub(1) } else { DOCTOR_REPETITIONS };
        if let Ok((observed, results)) = inspector.doctor().await {
            let routers = cards::routers(&observed, own_name, layers.checked.router.as_ref());
            let (backups, archiving) = (cards::repository(&observed, &results), cards::archiving(&observed, &results));
            if archiving.is_some() {
                repetitions = 0;
            }
            let (at, is_repeated) = (clock::now().wall, repetitions > 0);
            let checkup = Checkup { at, results, routers, backups, archiving, is_repeated, is_outdated: false };
            shared.borrow_mut().checkup = Some((checked.clone(), checkup));
        }
        sleep(DOCTOR_MIN_INTERVAL).await;
    }
}

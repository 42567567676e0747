//! Runs the checks of `doctor` again and again, on the member that records the cluster's events.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_diagnose::doctor::{self, DEFAULT_MAX_BACKUP_AGE, Limits, Observed, Outcome, TrialAge};
use tamada_model::{Cluster, Code, Escalation, Mono, Severity};
use tamada_os::clock;
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tokio::time::{sleep, timeout};

use super::Shared;
use super::detect::Input;
use super::detect::findings::{Checkup, Tracker};
use crate::diagnostics::public_part;
use crate::sampled::Sampled;

const INTERVAL: Duration = Duration::from_secs(60);
/// While a change is being confirmed, and after `tamadactl doctor`.
const SHORT_INTERVAL: Duration = Duration::from_secs(15);
/// An object store may charge for each request.
const LISTING_INTERVAL: Duration = Duration::from_secs(15 * 60);
const LISTING_INTERVAL_WITH_PROBLEM: Duration = Duration::from_secs(2 * 60);
const DISK_STEP_PERCENT: u64 = 5;
const DISK_TIMEOUT: Duration = Duration::from_secs(1);
const BACKUP_GRACE: Duration = Duration::from_secs(24 * 3600);

pub(super) async fn run(shared: &Shared) {
    let (mut tracker, mut doctor_runs) = (Tracker::default(), shared.doctor_runs.subscribe());
    let (mut repositories, mut listed_at) = (BTreeMap::new(), Mono::default());
    let mut wal_disk = WalDisk::default();
    let [long_interval, short_interval] = [INTERVAL, SHORT_INTERVAL].map(|it| shared.context.periods.scale(it));
    wal_disk.has_filled(shared).await;
    loop {
        let interval = if tracker.is_confirming() { short_interval } else { long_interval };
        let due = clock::now().mono + interval;
        sleep(short_interval).await;
        let mut has_doctor_run = doctor_runs.borrow_and_update().has_changed();
        while !wal_disk.has_filled(shared).await && !has_doctor_run && clock::now().mono < due {
            has_doctor_run = timeout(short_interval, doctor_runs.changed()).await.is_ok();
        }
        let (Some(keys), now) = (shared.keys_if_recorder(), clock::now().mono) else {
            tracker = Tracker::default();
            continue;
        };
        // A trial or a listing that has failed once must not confirm itself.
        let age = if tracker.may_begin_next() { TrialAge::Fresh } else { TrialAge::Recent };
        if has_doctor_run || age == TrialAge::Fresh || now.since(listed_at) >= listing_interval(shared) {
            (repositories, listed_at) = (BTreeMap::new(), now);
        }
        let (client, layers) = (&shared.context.client, shared.context.layers());
        let observed = Box::pin(doctor::observe_as_agent(client, &layers.checked, &keys, age, &repositories)).await;
        if age == TrialAge::Fresh {
            doctor_runs.mark_unchanged();
        }
        let members = observed.cluster.iter().flat_map(|cluster| &cluster.members);
        let asked = members.filter(|member| member.diagnostics.is_ok());
        repositories = asked.map(|member| (member.name.clone(), member.repository.clone())).collect();
        if shared.keys_if_recorder().is_some() {
            let checkup = Checkup { keys: &keys, outcomes: public_outcomes(observed, limits(&keys)) };
            let (report, list) = (shared.context.report(), shared.list.borrow().clone());
            let input = Input { report: &report, list: &list, rank: Some(0), now: clock::now() };
            shared.record(tracker.step(&input, &checkup));
        }
    }
}

/// WAL can fill a disk between two checkups. The standbys get the same WAL, so this member's disk stands for all.
#[derive(Default)]
struct WalDisk {
    /// How full it is, in steps of [`DISK_STEP_PERCENT`].
    steps: Sampled<Option<u64>>,
    before: Option<u64>,
}

impl WalDisk {
    async fn has_filled(&mut self, shared: &Shared) -> bool {
        let host = shared.context.host.clone();
        let read = async move {
            let space = host.wal_space().await?;
            Some(space.used_bytes * 100 / (space.used_bytes + space.free_bytes).max(1) / DISK_STEP_PERCENT)
        };
        if let Some(reading) = self.steps.refresh(Duration::ZERO, read) {
            let _ = timeout(DISK_TIMEOUT, reading).await;
        }
        let Some(steps) = self.steps.get(clock::now().mono).flatten() else { return false };
        self.before.replace(steps).is_some_and(|before| steps > before)
    }
}

/// With a weekly schedule, a backup of three days is not too old.
fn limits(keys: &Cluster) -> Limits {
    let tasks = BackupTasks::of(keys);
    let schedules = Task::ALL.into_iter().filter(|task| task.is_backup()).flat_map(|task| &tasks[task].schedule);
    let period = schedules.map(|schedule| doctor::elapsed(schedule.since, schedule.next)).min().unwrap_or_default();
    Limits { backup_age: DEFAULT_MAX_BACKUP_AGE.max(period + BACKUP_GRACE) }
}

fn listing_interval(shared: &Shared) -> Duration {
    let has_problem = shared.list.borrow().open().flat_map(|event| &event.finding).any(|it| it.check == "backups");
    shared.context.periods.scale(if has_problem { LISTING_INTERVAL_WITH_PROBLEM } else { LISTING_INTERVAL })
}

/// The events go to webhooks, and without `private_api` to any client. So each finding gets the words that `doctor` has
/// for a caller without the password, and only its code if that caller would not see it.
fn public_outcomes(mut observed: Observed, limits: Limits) -> Vec<Outcome> {
    let all = doctor::check(&observed, limits);
    let members = observed.cluster.iter_mut().flat_map(|cluster| &mut cluster.members);
    for member in members {
        let Ok(diagnosed) = &mut member.diagnostics else { continue };
        match serde_json::from_value(public_part(diagnosed.facts.clone())) {
            Ok(facts) => diagnosed.facts = facts,
            Err(error) => member.diagnostics = Err(error.to_string()),
        }
    }
    let public = doctor::check(&observed, limits);
    let reword = |mut full: Outcome| {
        if full.code.and_then(Code::escalation) == Some(Escalation::Unnamed) {
            (full.code, full.check) = (Some(Code::RestrictedFinding), "access");
        }
        if public.contains(&full) {
            return full;
        }
        let identity = |it: &Outcome| (it.check, it.status, it.code, it.members.clone(), it.object.clone());
        // That caller has reasons of its own for what is not checked.
        let same = public.iter().find(|it| identity(it) == identity(&full) && it.status != Severity::Unknown);
        same.cloned().unwrap_or_else(|| {
            let place = if full.members.is_empty() { "this cluster".to_owned() } else { full.members.join(", ") };
            let message = format!("doctor reports {} on {place}", full.code.map_or(full.check, Code::text));
            Outcome { message, hint: Some(format!("tamadactl doctor {} has the details", observed.scope)), ..full }
        })
    };
    all.into_iter().map(reword).collect()
}

//! The `upgrade:` and `marker:` lines of a text case, and the rendering of the `upgrade` key.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    FollowUp, FollowUps, Initialize, LocalUpgrade, Lsn, PgMajor, Upgrade, UpgradeCheck, UpgradeOptions, UpgradePhase,
    UpgradePlan, UpgradeReport, UpgradeStage, UpgradeStep, UpgradeTask,
};

use crate::types::upgrade::TaskEnd;

use super::fixture::{Fixture, versioned};
use super::parse_postgres::{other_system_id, our_system_id};

pub fn plan() -> UpgradePlan {
    UpgradePlan { id: 1, from: PgMajor::of(15), to: PgMajor::of(18), options: UpgradeOptions::default() }
}

/// `linking, b linked, c failed, for 20`: upgrade 1 of the leader a, the standby b and the reserve c, in that phase for
/// 20 s. The shutdown checkpoint is at 0/5000, and the new data is `of another cluster`. The members that precede the
/// line support upgrades.
pub fn parse(line: &str, fixture: &mut Fixture) {
    use UpgradePhase as P;
    let mut parts = line.split(',').map(str::trim);
    let phase = parts.next().and_then(P::parse).expect("a phase");
    let step = if phase.is_committed() { UpgradeStep::Checked } else { UpgradeStep::Pending };
    let mut upgrade = Upgrade {
        plan: plan(),
        phase,
        since: fixture.now.wall,
        paused_at: None,
        resumed_at: None,
        leader: "a".into(),
        members: ["a", "b", "c"].map(|name| (name.into(), UpgradeReport { step, ..UpgradeReport::default() })).into(),
        reserve: Some("c".into()),
        old_system_id: our_system_id(),
        new_system_id: (!matches!(phase, P::Checking | P::Stopping | P::Upgrading)).then(other_system_id),
        checkpoint: (!matches!(phase, P::Checking | P::Stopping)).then_some(Lsn::new(0x5000)),
        error: None,
        retired: Vec::new(),
        follow_ups: FollowUps::new(),
    };
    let (state, now, error) = (&mut fixture.state.upgrade, fixture.now.mono, || "no space left".to_owned());
    state.observe(Some(&upgrade), now);
    for part in parts {
        match part.split_once(' ').expect("two words") {
            ("for", seconds) => {
                state.phase = Some((1, phase, (fixture.now - Duration::from_secs(seconds.parse().unwrap())).mono));
            }
            ("no", "reserve") => upgrade.reserve = None,
            ("after", "the stop") => state.restarts_after_abort = true,
            ("after", "a rollback") => upgrade.error = Some(error()),
            ("job", "failed") => state.job_error = Some(error()),
            ("check", "done") => {
                let task = UpgradeTask::Check { plan: plan(), is_leader: false };
                state.task_end = Some(TaskEnd { task, result: Ok(UpgradeCheck::default()), at: now });
            }
            ("statistics", "missing") => {
                let follow_ups = FollowUps::from([(FollowUp::Statistics, error())]);
                let result = Ok(UpgradeCheck { follow_ups, ..UpgradeCheck::default() });
                state.task_end = Some(TaskEnd { task: UpgradeTask::Finish { plan: plan() }, result, at: now });
            }
            (name, step) => {
                let report = upgrade.members.entry(name.into()).or_default();
                match step {
                    "failed" => report.error = Some(error()),
                    "stopped for rollback" => report.stopped_for_rollback = true,
                    step => report.step = UpgradeStep::parse(step).expect("a step"),
                }
            }
        }
    }
    if phase.is_committed() && phase != P::Committed {
        fixture.cluster.initialize = Some(versioned(Initialize::Done(other_system_id())));
    }
    fixture.cluster.members.values_mut().for_each(|member| Arc::make_mut(member).supports_upgrade = true);
    fixture.cluster.upgrade = Some(versioned(upgrade));
}

pub fn marker(stage: &str) -> LocalUpgrade {
    let stage = match stage.trim() {
        "building" => UpgradeStage::Building,
        "built" => UpgradeStage::Built,
        "exchanging" => UpgradeStage::Exchanging,
        other => panic!("not a stage: {other}"),
    };
    LocalUpgrade { id: 1, stage, new_system_id: (stage != UpgradeStage::Building).then(other_system_id) }
}

pub fn render(upgrade: &Upgrade) -> String {
    // After the commit, every member that takes part has passed its check.
    let is_before_commit =
        upgrade.phase.can_be_aborted() || matches!(upgrade.phase, UpgradePhase::Checked | UpgradePhase::Aborted);
    let implied = if is_before_commit { UpgradeStep::Pending } else { UpgradeStep::Checked };
    let reports = upgrade.members.iter().filter_map(|(name, report)| match &report.error {
        Some(error) => Some(format!("{name} failed ({error})")),
        None if report.stopped_for_rollback => Some(format!("{name} stopped for rollback")),
        None => (report.step > implied).then(|| format!("{name} {}", report.step.text())),
    });
    let left = upgrade.follow_ups.iter().map(|(step, left)| format!("{} left ({left})", step.name()));
    std::iter::once(upgrade.phase.text().to_owned()).chain(reports).chain(left).collect::<Vec<_>>().join(", ")
}

//! Follows an upgrade or its rollback through the phases.

use std::collections::BTreeSet;

use tamada_api::routes;
use tamada_diagnose::upgrade::{follow_ups, headline, next_step, state};
use tamada_model::{Cluster, FollowUp, Severity, Upgrade, UpgradePhase, UpgradeStep};
use tamada_wire::events::one_line;

use super::{command, plan};
use crate::commands::operation::{PHASE_TIMEOUT, STATUS_TIMEOUT, Steps, stalled, until_members_run};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;

/// A single query that times out is no failure.
const LASTING_SECONDS: u64 = 3;

pub async fn to_the_end(ctx: &mut Context, named: &NamedCluster, first: &Upgrade) -> Result<(), Failure> {
    let last = phases(ctx, named, first).await?;
    if last.phase != UpgradePhase::Checked {
        until_members_run(ctx, named).await?;
    }
    let now = ctx.read_again(named).await?;
    conclude(ctx, &now, &last);
    Ok(())
}

pub fn conclude(ctx: &mut Context, named: &NamedCluster, upgrade: &Upgrade) {
    ctx.console.print_now(headline(&named.cluster, upgrade));
    if let Some(error) = &upgrade.error {
        let label = if upgrade.phase == UpgradePhase::Aborted { "Why" } else { "Warning" };
        ctx.console.print_now(format!("{label}: {}", one_line(error)));
    }
    for (step, left, hint) in follow_ups(upgrade, &command(ctx, named)) {
        let label = if step == FollowUp::OldExtensions { "Note" } else { "Warning" };
        ctx.console.print_now(format!("{label}: {}", one_line(&left)));
        ctx.console.print_now(format!("Hint: {hint}"));
    }
    if let Some(obstacle) = named.cluster.upgrade_reserve().and(named.cluster.rollback_obstacle()) {
        ctx.console
            .print_now(format!("Warning: no rollback is possible now, because {obstacle}; {}", obstacle.remedy()));
    }
    if let Some(next) = next_step(&named.cluster, upgrade, &command(ctx, named)) {
        ctx.console.print_now(format!("Next: {next}"));
    }
}

/// Waits for the primary's first attempt.
pub async fn extension_updates(ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
    let repeats = format!("Hint: the primary's agent goes on; follow it with: {}", command(ctx, named));
    let entry = |now: &NamedCluster, step: FollowUp| now.cluster.upgrade.as_ref()?.value.follow_ups.get(&step).cloned();
    let check = async |_: &mut Context, now: NamedCluster| match entry(&now, FollowUp::ExtensionUpdates) {
        None if entry(&now, FollowUp::OldExtensions).is_some() => Err(Failure::command("The update was withdrawn")),
        None => Ok(Poll::Done(())),
        Some(left) if left.is_empty() => {
            Ok(Poll::Waiting(Failure::Command(format!("The extensions are not updated yet\n{repeats}"))))
        }
        Some(left) => Err(Failure::Command(format!("{}\n{repeats}", one_line(&left)))),
    };
    Follower::new(PHASE_TIMEOUT).until(ctx, named, check).await?;
    ctx.console.print_now("All extensions have their default version");
    Ok(())
}

/// Why the new primary does not serve, and the way out, as its agent has said for a few seconds.
async fn start_failure(ctx: &Context, cluster: &Cluster, upgrade: &Upgrade) -> Option<[String; 2]> {
    let name = (upgrade.phase == UpgradePhase::Starting).then(|| cluster.leader_name().unwrap_or(&upgrade.leader))?;
    let why = ctx.ask(name, cluster.member(name)?, routes::Why::request().within(STATUS_TIMEOUT)).await.ok()?.member;
    let lasts = why.severity == Severity::Warning.text() && why.seconds >= Some(LASTING_SECONDS);
    let (cause, hint) = why.cause.zip(why.hint).filter(|_| lasts)?;
    Some([format!("  {name}: {}", one_line(&cause)), format!("  Hint: {}", one_line(&hint))])
}

/// Returns whether there is one.
pub async fn show_start_failure(ctx: &mut Context, cluster: &Cluster, upgrade: &Upgrade) -> bool {
    let lines = start_failure(ctx, cluster, upgrade).await;
    lines.iter().flatten().for_each(|line| ctx.console.print_now(line));
    lines.is_some()
}

/// Returns the key when the agents have reached what `first` was heading for.
pub async fn phases(ctx: &mut Context, named: &NamedCluster, first: &Upgrade) -> Result<Upgrade, Failure> {
    use UpgradePhase::*;
    let is_rollback = matches!(first.phase, StoppingForRollback | RollingBack);
    let max_pause = if first.phase == Checking { plan::max_pause(ctx, named).await } else { None };
    let (command, mut steps, mut shown) = (command(ctx, named), Steps::of(None), BTreeSet::new());
    // Returns whether a new phase has begun.
    let mut show = |ctx: &mut Context, steps: &mut Steps, upgrade: &Upgrade| {
        let estimate = upgrade.members.values().find_map(|report| report.check.estimate);
        let lines = reports(upgrade).into_iter().chain(estimate.map(|time| plan::estimate(time, max_pause)));
        lines.filter(|line| !is_rollback && shown.insert(line.clone())).for_each(|line| ctx.console.print_now(line));
        let next = next_step(&named.cluster, upgrade, &command).unwrap_or_default();
        ctx.if_interrupted = Some(Failure::Command(format!("Interrupted, but the agents go on\nHint: {next}")));
        upgrade.phase.is_active()
            && steps.show_phase(ctx, format!("{}: {}", upgrade.phase.text(), state(&named.cluster, upgrade)))
    };
    show(ctx, &mut steps, first);
    let mut has_shown_failure = false;
    let check = async |ctx: &mut Context, now: NamedCluster| {
        let has_progress = steps.show_progress(ctx, &now.cluster).await;
        let key = now.cluster.upgrade.as_ref().filter(|key| key.value.plan.id == first.plan.id);
        let upgrade = &key.ok_or_else(|| Failure::command("Another request has replaced this upgrade"))?.value;
        let is_new = show(ctx, &mut steps, upgrade);
        has_shown_failure = has_shown_failure || show_start_failure(ctx, &now.cluster, upgrade).await;
        Ok(match upgrade.phase {
            phase if !phase.is_active() => Poll::Done(upgrade.clone()),
            _ if is_new || has_progress => Poll::Working,
            // These take as long as the database needs. The leader's agent ends them if they make no progress.
            Checking | Upgrading | Linking | Finishing if !now.cluster.is_unlocked() => Poll::Working,
            phase => {
                let next = next_step(&now.cluster, upgrade, &command).unwrap_or_default();
                Poll::Waiting(stalled(ctx, named, "upgrade", phase.text(), &next))
            }
        })
    };
    let goes_on = format!("the agents go on when the DCS is back; follow them with: {command}");
    let upgrade = match first.phase.is_active() {
        true => Follower::new(PHASE_TIMEOUT).with_outage_hint(goes_on).until(ctx, named, check).await?,
        false => first.clone(),
    };
    ctx.if_interrupted = None;
    let what = match upgrade.phase {
        Aborted if upgrade.plan.options.check_only => "The check has failed, and nothing was changed".to_owned(),
        Aborted => format!("The upgrade was aborted, and the cluster stays on version {}", upgrade.plan.from),
        RolledBack if !is_rollback => "The upgrade was rolled back".to_owned(),
        Completed | Finalized if is_rollback => format!("The cluster stays on version {}", upgrade.plan.to),
        _ => return Ok(upgrade),
    };
    Err(Failure::Command(format!(
        "{what}: {}",
        one_line(upgrade.error.as_deref().unwrap_or("an operator asked for that"))
    )))
}

/// What the members have found so far, and the measured pause.
pub fn reports(upgrade: &Upgrade) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, report) in &upgrade.members {
        let is_checked = report.step >= UpgradeStep::Checked && !upgrade.plan.options.after_check;
        lines.extend(is_checked.then(|| format!("  {name}: the checks have passed")));
        lines.extend(report.check.warnings.iter().map(|warning| format!("  {name}: warning: {warning}")));
        lines.extend(report.error.iter().map(|error| format!("  {name}: failed: {error}")));
        if upgrade.phase.is_committed() && report.step != UpgradeStep::Linked {
            lines.push(format!("  {name}: not upgraded in place, so it clones the primary"));
        }
    }
    lines.extend(upgrade.pause().map(|pause| format!("  Writes were paused for about {:.1} s", pause.as_secs_f64())));
    lines.iter().map(|line| one_line(line)).collect()
}

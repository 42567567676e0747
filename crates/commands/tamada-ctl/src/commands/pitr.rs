//! `pitr`: takes the whole cluster back to an earlier point in time.
//!
//! The agents do the work, and keep its state in the DCS. This command only requests, watches and confirms, so it may be
//! interrupted at any time.

mod beside;
mod follow;
mod plan;

use std::time::Duration;

use serde_json::json;
use tamada_api::routes::{self, PitrBody, RestoreFields};
use tamada_diagnose::way_back::abort_obstacle;
use tamada_model::{Action, Member, MemberName, Operation, Pitr, PitrPhase, shell_word};

use super::operation::{PHASE_TIMEOUT, post, post_to_any, until_members_run};
use super::switchover;
use crate::claim;
use crate::cli::{
    ABORT, Args, BESIDE, CLUSTER, DISCARD, DRY_RUN, MEMBER, RESUME, SET, SKIP_ARCHIVING, TARGET_LSN, TARGET_NAME,
    TARGET_TIME, TARGET_TIMELINE,
};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::format::Format;
use crate::formation;
use crate::members::{self, Columns, NamedCluster};
use crate::outcome::describe_call_error;
use crate::selection::{self, join_names};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    if !args.flag(BESIDE) && !args.flag(DISCARD) {
        formation::refuse(ctx, args, tamada_model::citus::NO_PITR)?;
    }
    let group = ctx.group(args)?;
    let named = ctx.read(&scope, group).await?;
    if args.flag(DISCARD) {
        return beside::discard(ctx, args, &named).await;
    }
    if args.flag(BESIDE) {
        return beside::restore(ctx, args, &named).await;
    }
    if !args.flag(RESUME) && !args.flag(ABORT) {
        return start(ctx, args, &named).await;
    }
    let pitr = active(&named, if args.flag(ABORT) { PitrPhase::Aborted } else { PitrPhase::Completed })?;
    if args.flag(ABORT) {
        return abort(ctx, args, &named, pitr).await;
    }
    ctx.console.print(format_args!("Point-in-time recovery of {} to {}", pitr.member, pitr.plan.target));
    if pitr.phase == PitrPhase::Failed {
        ctx.console.print(format_args!("The restore has failed: {}", pitr.error.as_deref().unwrap_or_default()));
        selection::confirm(ctx, args, "Try it again?", "Aborted; the members stay stopped").await?;
        change(ctx, &named, PitrBody::Retry { id: pitr.id }).await?;
    }
    follow::to_the_end(ctx, args, &named, pitr.id).await
}

/// `goal` is the phase in which the command would leave the recovery.
fn active(named: &NamedCluster, goal: PitrPhase) -> Result<&Pitr, Failure> {
    let last = named.cluster.pitr.as_ref().map_or(PitrPhase::Aborted, |key| key.value.phase);
    let failure =
        if last == goal && named.cluster.running_leader().is_some() { Failure::Already } else { Failure::Command };
    match named.cluster.pitr.as_ref().map(|key| &key.value) {
        Some(pitr) if pitr.phase.is_active() => Ok(pitr),
        Some(Pitr { plan, phase, .. }) => Err(failure(format!(
            "No point-in-time recovery is in progress; the last one, to {}, was {}",
            plan.target,
            phase.text()
        ))),
        None => Err(failure("No point-in-time recovery is in progress".to_owned())),
    }
}

async fn start(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let (name, member) = chosen_member(args, named)?;
    if !member.supports_pitr {
        let cause = match member.agent {
            Some(_) => "its configuration has no backup section",
            None => "it runs Patroni, or an older Tamada without a backup section",
        };
        return Err(Failure::Command(format!("{name} cannot be restored: {cause}")));
    }
    claim::require_free(ctx, named, Action::Pitr).await?;
    let start = |fields| routes::Pitr::request(&PitrBody::Start(fields));
    let (pitr, response) = post(ctx, name, member, start(restore_fields(args, true))).await?;
    members::show(&mut ctx.console, named, Format::Pretty, Columns::AsNeeded);
    ctx.console.print(plan::describe(named, &pitr, &response));
    let lost = |slot| format!("the recovery loses the logical slot {slot}, whose consumer must be initialized again");
    ctx.console.print_warnings(named.cluster.status.logical_slots.iter().map(lost));
    if args.flag(DRY_RUN) {
        ctx.console.print("Dry run: nothing was changed.");
        return Ok(());
    }
    let question = format!("Are you sure you want to stop cluster {} and restore {name}?", named.scope);
    selection::confirm(ctx, args, &question, "Aborted point-in-time recovery").await?;
    // The plan that was shown is carried out, even if another backup has ended meanwhile.
    let (set, timeline) = (Some(pitr.plan.backup), Some(pitr.plan.timeline.number().into()));
    claim::require_free(ctx, named, Action::Pitr).await?;
    let (pitr, _) =
        post(ctx, name, member, start(RestoreFields { set, timeline, ..restore_fields(args, false) })).await?;
    claim::sign(ctx, named, Operation::Pitr(Box::new(pitr.clone()))).await?;
    follow::to_the_end(ctx, args, named, pitr.id).await
}

fn restore_fields(args: &Args, dry_run: bool) -> RestoreFields {
    let text = |option| args.text(option).map(str::to_owned);
    RestoreFields {
        target_time: text(TARGET_TIME),
        target_lsn: text(TARGET_LSN),
        target_name: text(TARGET_NAME),
        set: text(SET),
        timeline: args.integer(TARGET_TIMELINE),
        archive_wal: !args.flag(SKIP_ARCHIVING),
        dry_run,
    }
}

/// `--member`; by default the member that is already being restored, or else the leader.
fn chosen_member<'c>(args: &Args, named: &'c NamedCluster) -> Result<(&'c MemberName, &'c Member), Failure> {
    let cluster = &named.cluster;
    let names: Vec<MemberName> = cluster.members.keys().cloned().collect();
    let choices = match names.as_slice() {
        [] => format!("cluster {} has no members; start their agents", named.scope),
        names => format!("the members are {}", join_names(names)),
    };
    let default = cluster.active_pitr().map(|key| &key.value.member).or(cluster.leader_name());
    let Some(name) = args.text(MEMBER).map(MemberName::new).or(default.cloned()) else {
        return Err(Failure::Command(format!("There is no leader, so --member is required; {choices}")));
    };
    let found = cluster.members.get_key_value(&name).map(|(name, member)| (name, member.as_ref()));
    found.ok_or_else(|| Failure::Command(format!("{name} is not a member; {choices}")))
}

async fn abort(ctx: &mut Context, args: &Args, named: &NamedCluster, pitr: &Pitr) -> Result<(), Failure> {
    let mut question =
        format!("Are you sure you want to abort the recovery of {} to {}?", pitr.member, pitr.plan.target);
    // A released agent would accept an abort that leads to no primary.
    let candidate = match (abort_obstacle(&named.cluster), args.text(MEMBER).map(MemberName::new)) {
        (None, _) => None,
        (Some(obstacle), Some(name)) if obstacle.yields_to_failover(&name) => {
            if named.mode().pause {
                let refusal = Failure::Command(format!("The cluster is paused, so no agent would start {name}"));
                return Err(refusal.with_hints(["resume the cluster first".to_owned()]));
            }
            if let Some(start) = obstacle.start_absent() {
                ctx.console.print_error(&format!("Hint: to avoid a loss, first {start}"));
            }
            question = format!("Abort the recovery and promote {name}, without the commits that it may lack?");
            Some(name)
        }
        (Some(obstacle), _) => {
            let refusal = Failure::Command(format!("The recovery cannot be aborted: {obstacle}"));
            return Err(refusal.with_hints([obstacle.remedy()]));
        }
    };
    selection::confirm(ctx, args, &question, "The recovery was not aborted").await?;
    let member = candidate.as_ref().map(|name| name.as_str().to_owned());
    let pitr = change(ctx, named, PitrBody::Abort { id: pitr.id, member }).await?;
    ctx.console.print("The recovery is aborted. The members start with the data that they had before.");
    if !pitr.overwritten.is_empty() {
        let names = join_names(&pitr.overwritten);
        ctx.console
            .print(format_args!("The data of {names} was overwritten, and is replaced once there is a primary."));
    }
    if let Some(candidate) = &candidate {
        ctx.console.print_error(&format!("Warning: the promotion of {candidate} loses the commits that it lacks"));
        fail_over(ctx, named, candidate).await?;
    }
    until_members_run(ctx, named).await
}

/// Requests a manual failover until there is a leader. The candidate refuses it while it is starting.
async fn fail_over(ctx: &mut Context, named: &NamedCluster, candidate: &MemberName) -> Result<(), Failure> {
    let body = json!({"candidate": candidate.as_str()});
    let hint = format!("{} failover {} --candidate {}", ctx.prog, named.scope, shell_word(candidate.as_str()));
    let attempt = async |ctx: &mut Context, now: NamedCluster| {
        if !now.cluster.is_unlocked() {
            return Ok(Poll::Done(()));
        }
        let request = routes::Failover::request(&body).within(switchover::request_timeout(&now));
        let cause = match ctx.call(candidate, selection::member(&now.cluster, candidate)?, request).await {
            Ok(response) if response.status == 200 => return Ok(Poll::Done(())),
            Ok(response) => response.text().to_string(),
            Err(error) => describe_call_error(error),
        };
        Ok(Poll::Waiting(Failure::Command(format!("{candidate} was not promoted: {cause}")).with_hints([hint.clone()])))
    };
    Follower::new(PHASE_TIMEOUT).every(Duration::from_secs(1)).until(ctx, named, attempt).await
}

async fn change(ctx: &Context, named: &NamedCluster, body: PitrBody) -> Result<Pitr, Failure> {
    Ok(post_to_any(ctx, named, |_, member| member.supports_pitr, || routes::Pitr::request(&body)).await?.0)
}

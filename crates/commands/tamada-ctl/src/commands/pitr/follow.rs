//! Follows a point-in-time recovery through its phases, and asks before the promotion.

use std::time::Duration;

use tamada_api::routes::{self, PitrBody};
use tamada_diagnose::way_back::abort_obstacle;
use tamada_model::{Cluster, Member, MemberName, NoWayBack, Pitr, PitrPhase, Role};
use tamada_os::clock::Deadline;
use tamada_wire::equivalence::Comparison;
use tamada_wire::rest::parse_progress;

use crate::cli::{Args, FORCE};
use crate::commands::operation::{PHASE_TIMEOUT, PROGRESS_INTERVAL, STATUS_TIMEOUT, Steps, stalled, until_members_run};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;
use crate::selection::join_names;

/// A member's check of its databases may be under way, or may wait for the end of a job.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when the recovery is complete, or needs a decision that the operator has not made.
pub async fn to_the_end(ctx: &mut Context, args: &Args, named: &NamedCluster, id: u64) -> Result<(), Failure> {
    let command = format!("{} pitr {}", ctx.prog, named.scope);
    let interrupted = |choices: &str| {
        Some(Failure::Command(format!("Interrupted, but the agents go on with the recovery\nHint: {choices}")))
    };
    ctx.if_interrupted = interrupted(&choices(&named.cluster, &command));
    let (mut steps, mut next_progress) = (Steps::of(None), Deadline::after(PROGRESS_INTERVAL));
    let check = async |ctx: &mut Context, named: NamedCluster| {
        let pitr = named.cluster.pitr.as_ref().map(|key| &key.value).filter(|pitr| pitr.id == id);
        let pitr = pitr.ok_or_else(|| Failure::command("Another request has replaced this recovery"))?;
        let choices = choices(&named.cluster, &command);
        ctx.if_interrupted = interrupted(&choices);
        let is_new = steps.show_phase(ctx, step(&named.cluster, pitr));
        let error = pitr.error.as_deref();
        match (pitr.phase, named.cluster.member(&pitr.member)) {
            (PitrPhase::Completed, _) => return Ok(Poll::Done(named)),
            (PitrPhase::Aborted, _) => {
                return Err(error.map_or(Failure::Reported, |error| {
                    Failure::Command(format!(
                        "{error}\nHint: nothing was stopped; --skip-archiving uses only the WAL that is archived"
                    ))
                }));
            }
            (PitrPhase::Failed, _) => {
                let error = error.unwrap_or_default();
                return Err(Failure::Command(format!(
                    "{error}\nHint: the members stay stopped; run the command with another target; or, if backup {} is \
                     damaged, with --set and an older backup from: {} backups {}; or {choices}",
                    pitr.plan.backup, ctx.prog, named.scope
                )));
            }
            (_, None) => {
                let member = &pitr.member;
                return Err(Failure::Command(format!(
                    "The agent of {member} is gone\nHint: run the command with the target and another --member; or start \
                     it, and {choices}"
                )));
            }
            (PitrPhase::AtTarget, Some(member)) => {
                if is_new {
                    let lacks = unusable_databases(ctx, &pitr.member, member).await;
                    ctx.console.print_warnings(lacks);
                }
                if !wants_promotion(ctx, args, pitr, member).await? {
                    return Err(Failure::Command(format!("{} was not promoted\nHint: {choices}", pitr.member)));
                }
                super::change(ctx, &named, PitrBody::Promote { id: pitr.id }).await?;
            }
            (PitrPhase::Restoring, Some(member)) if next_progress.has_passed() => {
                next_progress = Deadline::after(PROGRESS_INTERVAL);
                if let Some(progress) = progress(ctx, &pitr.member, member).await {
                    ctx.console.print_now(format!("  {progress}"));
                }
            }
            // These take as long as the database needs. The agent ends them if they make no progress.
            (PitrPhase::Restoring, Some(_)) => {}
            (PitrPhase::Archiving, Some(_)) if has_primary(&named) && !named.mode().pause => {}
            (phase, Some(_)) => {
                if !steps.show_progress(ctx, &named.cluster).await && !is_new {
                    return Ok(Poll::Waiting(stalled(ctx, &named, "recovery", phase.text(), &choices)));
                }
            }
        }
        Ok(Poll::Working)
    };
    let goes_on =
        format!("the agents go on with the recovery when the DCS is back; then continue with: {command} --resume");
    let named = Follower::new(PHASE_TIMEOUT).with_outage_hint(goes_on).until(ctx, named, check).await?;
    ctx.if_interrupted = None;
    until_members_run(ctx, &named).await?;
    let hold = tamada_config::dynamic::subscriptions::hold(&named.config_in_force());
    if !hold.is_empty() {
        let (work, prog, scope) = (hold.work(), &ctx.prog, &named.scope);
        ctx.console.print(format_args!("On hold: {work}. Check them with {prog} doctor {scope}, and then run:"));
        ctx.console.print(format_args!("  {}", ctx.ctl(&named).command("start-jobs")));
    }
    // The operator may have installed a package since the warning.
    if let Some((name, leader)) = named.cluster.leader_name().zip(named.cluster.leader_member())
        && let lacks = unusable_databases(ctx, name, leader).await
        && !lacks.is_empty()
    {
        let hint = format!("do not repeat the recovery; for the cure, see: {} doctor {}", ctx.prog, named.scope);
        return Err(Failure::Command(format!("The recovery has ended, but {}", lacks.join("; "))).with_hints([hint]));
    }
    ctx.console.print_now("The recovery is complete. The leader takes a new backup now.");
    Ok(())
}

/// Why the member cannot run the restored databases.
async fn unusable_databases(ctx: &mut Context, name: &MemberName, member: &Member) -> Vec<String> {
    let check = async || {
        let reply = ctx.ask(name, member, routes::Equivalence::request()).await;
        reply.map(|it| if it.incomplete.is_none() { Poll::Done(it) } else { Poll::Incomplete(it) })
    };
    let unanswered = || Comparison { incomplete: Some("its agent gave no result".to_owned()), ..Default::default() };
    let comparison = Follower::new(CHECK_TIMEOUT).until_reported(check).await.unwrap_or_else(|_| unanswered());
    if let Some(cause) = comparison.incomplete {
        ctx.console.print_error(&format!("Note: it is not known whether {name} can run every database ({cause})"));
    }
    let fatal = comparison.published.unwrap_or_default().fatal;
    let lacks = comparison.differences.iter().filter(|difference| fatal.contains(&difference.text));
    lacks.map(|lack| format!("{name} {}, and so cannot run {}", lack.text, lack.affected.join(", "))).collect()
}

/// What the operator can do now. `command` is `tamadactl pitr SCOPE`.
fn choices(cluster: &Cluster, command: &str) -> String {
    format!("continue with: {command} --resume; {}", NoWayBack::or_abort(abort_obstacle(cluster), command))
}

fn has_primary(named: &NamedCluster) -> bool {
    named.cluster.leader_member().is_some_and(|leader| leader.is_running() && leader.role == Some(Role::Primary))
}

/// What is happening now.
fn step(cluster: &Cluster, pitr: &Pitr) -> String {
    let member = &pitr.member;
    match pitr.phase {
        PitrPhase::Archiving => "Archiving the last WAL".into(),
        PitrPhase::Stopping => {
            let stopped = Some(pitr.id);
            let others =
                cluster.members.iter().filter(|(name, other)| *name != member && other.stopped_for_pitr != stopped);
            let names: Vec<MemberName> = others.map(|(name, _)| name.clone()).collect();
            match cluster.leader_name() {
                Some(leader) => format!("Stopping the leader {leader}"),
                None if names.is_empty() => "The other members have stopped".into(),
                None => format!("Waiting for {} to stop", join_names(&names)),
            }
        }
        PitrPhase::Restoring => format!("Restoring backup {} on {member}, and replaying WAL", pitr.plan.backup),
        PitrPhase::AtTarget => match pitr.reached {
            Some(point) => match point.last_commit {
                Some(at) => format!("{member} has paused at {}; its last transaction ended at {}", point.lsn, at.utc()),
                None => format!("{member} has paused at {}", point.lsn),
            },
            None => format!("{member} has paused at the target"),
        },
        PitrPhase::Confirmed | PitrPhase::Promoting => format!("Promoting {member}"),
        PitrPhase::Completed => match &pitr.completed {
            Some(completed) => format!("{member} is the primary, on timeline {}", completed.timeline),
            None => format!("{member} is the primary"),
        },
        PitrPhase::Failed => format!("The restore on {member} has failed"),
        PitrPhase::Aborted => "The recovery was aborted".into(),
    }
}

async fn wants_promotion(ctx: &mut Context, args: &Args, pitr: &Pitr, member: &Member) -> Result<bool, Failure> {
    if args.flag(FORCE) {
        return Ok(true);
    }
    if let Some((host, port)) = member.address() {
        // Through the Unix socket: after `tamada init`, the superuser needs a certificate to connect over TCP.
        let command = format!("sudo -u postgres psql -p {port}");
        ctx.console.print(format_args!("You can check the data now, read-only. On {host}, run: {command}"));
        ctx.console.print("A table that an unfinished transaction drops or alters stays locked until the promotion.");
    }
    let question = format!("Promote {}, and discard the later transactions on all members?", pitr.member);
    ctx.console.confirm(&question).await
}

/// How far the restore, or else the replay, has come.
async fn progress(ctx: &Context, name: &MemberName, member: &Member) -> Option<String> {
    let response = ctx.call(name, member, routes::Progress::request()).await.ok()?;
    if let Some(progress) = parse_progress(&serde_json::from_slice(&response.body).ok()?) {
        return Some(progress.to_string());
    }
    let status = ctx.ask(name, member, routes::Status::request().within(STATUS_TIMEOUT)).await.ok()?;
    let lsn = status.replayed_location?;
    Some(match status.replayed_timestamp {
        Some(at) => format!("replayed up to {lsn}, {at}"),
        None => format!("replayed up to {lsn}"),
    })
}

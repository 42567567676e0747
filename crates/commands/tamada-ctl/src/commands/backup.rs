//! `backup` and `backups verify`: put a request into the `backups` key, and follow the agent that claims it.

use std::time::Duration;

use tamada_dcs::{Change, key};
use tamada_diagnose::backups::Problem;
use tamada_diagnose::{NamedCluster, backups as text};
use tamada_model::{Action, Cluster, MemberName};
use tamada_wire::backup_tasks::{BackupTasks, Outcome, Reason, Request, Task};

use crate::cli::{Args, CANCEL, MEMBER, TYPE};
use crate::clock;
use crate::context::{Context, update_failure};
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::format::sentence;

/// How long the command waits while no task runs, which covers a failover. The agent ends a task that hangs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    run_or_cancel(ctx, args, args.text(TYPE).and_then(Task::parse).unwrap_or(Task::Full)).await
}

pub async fn verify(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    run_or_cancel(ctx, args, Task::Verify).await
}

async fn run_or_cancel(ctx: &mut Context, args: &Args, task: Task) -> Result<(), Failure> {
    let named = ctx.read_one(args).await?;
    if args.flag(CANCEL) {
        return cancel(ctx, &named, task).await;
    }
    // The command may join the request for a repository's first backup, which an old one satisfies.
    if request(ctx, &named, task, args.text(MEMBER)).await?.existed {
        let named = ctx.read_again(&named).await?;
        request(ctx, &named, task, None).await?;
    }
    Ok(())
}

/// Requests the task, or joins the request that exists, and returns when it has ended.
pub(super) async fn request(
    ctx: &mut Context,
    named: &NamedCluster,
    task: Task,
    member: Option<&str>,
) -> Result<Outcome, Failure> {
    let own = Request { member: member.map(str::to_owned), ..Request::new(Reason::Operator, clock::now()) };
    submit(ctx, named, task, own).await
}

async fn submit(ctx: &mut Context, named: &NamedCluster, task: Task, own: Request) -> Result<Outcome, Failure> {
    check_obstacles(named, task, own.member.as_deref())?;
    let last = BackupTasks::of(&named.cluster)[task].last.take();
    let requested = change(ctx, named, |tasks| {
        let state = &mut tasks[task];
        match &mut state.request {
            // It has ended since the command read the cluster.
            _ if state.last.is_some() && state.last != last => {}
            Some(request) if state.running.is_some() => request.stanza_only = false,
            Some(request) if request.needs_stanza() && request.reason != own.reason => request.renew(),
            request => *request = Some(own.clone()),
        }
    });
    requested.await?;
    follow(ctx, named, task, last).await
}

/// Like [`request`] for a full backup, but one that the repository has will do if its WAL reaches the present.
pub(super) async fn request_first(ctx: &mut Context, named: &NamedCluster) -> Result<Outcome, Failure> {
    let own = Request::new(Reason::First, clock::now());
    // An old backup does not show that a failure is over.
    if BackupTasks::of(&named.cluster)[Task::Full].failure().is_some() {
        return submit(ctx, named, Task::Full, Request { needs_new: true, ..own }).await;
    }
    check_obstacles(named, Task::Full, None)?;
    let had_changed = ctx.console.report.changed.get();
    let requested = change(ctx, named, |tasks| {
        // The same backup may be found again, and that outcome must be noticed.
        tasks[Task::Full].last = None;
        tasks[Task::Full].request.get_or_insert(own.clone()).renew();
    });
    requested.await?;
    let outcome = follow(ctx, named, Task::Full, None).await?;
    ctx.console.report.changed.set(had_changed || !outcome.existed);
    Ok(outcome)
}

fn check_obstacles(named: &NamedCluster, task: Task, member: Option<&str>) -> Result<(), Failure> {
    let refusal = |obstacle| Failure::Command(format!("No {} was requested, because {obstacle}", task.noun()));
    obstacle(named, task, member).map(refusal).map_or(Ok(()), Err)
}

fn obstacle(named: &NamedCluster, task: Task, member: Option<&str>) -> Option<String> {
    let cluster = &named.cluster;
    if let Some(blocker) = cluster.blocker(Action::Backup) {
        return Some(blocker.to_string());
    } else if named.mode().standby_cluster && task != Task::Verify {
        return Some("a standby cluster has no primary; back up its source".to_owned());
    }
    let Some(name) = member.map(MemberName::new).or_else(|| cluster.leader_name().cloned()) else {
        return Some("the cluster has no leader".to_owned());
    };
    match cluster.member(&name) {
        None => Some(format!("{name} is not a running member")),
        Some(key) if key.agent.is_none() => Some(format!("{name} runs Patroni or an older Tamada")),
        Some(key) if !key.supports_pitr => {
            Some(format!("{name} has no backup repository\nHint: {} --repo DIR", named.ctl().command("backups setup")))
        }
        Some(_) => None,
    }
}

/// Returns the key as it was before.
pub(super) async fn change(
    ctx: &mut Context,
    named: &NamedCluster,
    edit: impl Fn(&mut BackupTasks),
) -> Result<BackupTasks, Failure> {
    let updated = ctx.update(named, key::Backups, async |_, now| {
        let before = BackupTasks::of(&now.cluster);
        let mut tasks = before.clone();
        edit(&mut tasks);
        Ok(if tasks == before { Change::Keep(before) } else { Change::Write(tasks, before) })
    });
    updated.await.map_err(|error| update_failure(error, "Writing the key backups"))
}

/// Shows the progress until the task has another outcome than `last`.
async fn follow(
    ctx: &mut Context,
    named: &NamedCluster,
    task: Task,
    last: Option<Outcome>,
) -> Result<Outcome, Failure> {
    // A backup can take hours, in which a recovery must be possible.
    crate::claim::release(ctx).await;
    let (noun, command) = (task.noun(), text::command(task, ctx.ctl(named)));
    let hint = format!("Hint: follow it with: {command}; or end it with: {command} --cancel");
    ctx.if_interrupted = Some(Failure::Command(format!("Interrupted, but the agents go on with the {noun}\n{hint}")));
    let mut shown = None;
    let check = async |ctx: &mut Context, named: NamedCluster| {
        let tasks = BackupTasks::of(&named.cluster);
        let is_expiring = task.is_backup() && is_running(&named.cluster, &tasks, Task::Expire);
        match (tasks[task].last.as_ref().filter(|it| Some(*it) != last.as_ref()), text::failure(&tasks, task)) {
            (Some(_), Some(failure)) => {
                let hint = text::failure_hint(&tasks, task, named.ctl());
                return Err(Failure::Command(sentence(&failure)).with_hints([hint]));
            }
            (Some(outcome), None) if !is_expiring => return Ok(Poll::Done((outcome.clone(), tasks))),
            (None, _) if !tasks[task].is_requested() => {
                return Err(Failure::Command(format!("The {noun} was cancelled")));
            }
            _ => {}
        }
        let awaited = [task, Task::Full, Task::Diff, Task::Incr, Task::Expire];
        let running = awaited.into_iter().find(|task| is_running(&named.cluster, &tasks, *task));
        let line = running.and_then(|task| text::running(&tasks, task));
        let line = line.or_else(|| Some(format!("the {noun} waits, because {}", delay(&named, task)?)));
        match line.as_deref().filter(|_| line != shown).map(sentence) {
            Some(line) if ctx.console.is_terminal() => ctx.console.show_progress(&line),
            Some(line) => ctx.console.print(line),
            None => {}
        }
        shown = line;
        let idle = format!("No member has started the {noun} within {} s\n{hint}", IDLE_TIMEOUT.as_secs());
        Ok(if running.is_some() { Poll::Working } else { Poll::Waiting(Failure::Command(idle)) })
    };
    let result = Follower::new(IDLE_TIMEOUT).until(ctx, named, check).await;
    ctx.if_interrupted = None;
    ctx.console.show_progress("");
    let (outcome, tasks) = result?;
    let (label, member, time) =
        (outcome.backup.as_deref().unwrap_or(task.name()), &outcome.member, text::duration(&outcome));
    let verb = if task == Task::Verify { "restored and checked" } else { "taken" };
    ctx.console.report.set("backup", outcome.backup.clone());
    outcome.detail.iter().for_each(|detail| ctx.console.print(sentence(detail)));
    ctx.console.print(match outcome.existed {
        true => format!("The repository already has the backup {label}"),
        false => format!("The backup {label} was {verb} on {member}, in {time}"),
    });
    let problems = Problem::ALL.into_iter().filter_map(|problem| problem.text(&tasks));
    let problems = problems.chain(text::failure(&tasks, Task::Expire)).chain(warnings(&outcome));
    problems.for_each(|warning| ctx.console.warn(warning));
    Ok(outcome)
}

fn warnings(outcome: &Outcome) -> impl Iterator<Item = String> {
    outcome.warnings.iter().map(|text| format!("in the last backup on {}, pgBackRest warned: {text}", outcome.member))
}

/// A claim stays in the key if no agent is left to release it.
fn is_running(cluster: &Cluster, tasks: &BackupTasks, task: Task) -> bool {
    tasks[task].running.as_ref().is_some_and(|claim| cluster.member(&MemberName::new(&claim.member)).is_some())
}

fn delay(named: &NamedCluster, task: Task) -> Option<String> {
    obstacle(named, task, None).or_else(|| match named.cluster.leader_member()? {
        _ if BackupTasks::of(&named.cluster).is_stanza_withheld() => {
            Some(format!("the stanza may be another cluster's; see tamadactl doctor {}", named.scope))
        }
        leader if !leader.is_running() => Some("PostgreSQL does not run on the leader".to_owned()),
        leader => (leader.pending_restart_reason.contains_key("archive_mode"))
            .then(|| format!("archive_mode needs a restart: {} --rolling", named.ctl().command("restart"))),
    })
}

/// Also dismisses a failure, for an operator who no longer wants that task.
async fn cancel(ctx: &mut Context, named: &NamedCluster, task: Task) -> Result<(), Failure> {
    let affected = Task::ALL.into_iter().filter(|other| (*other == Task::Verify) == (task == Task::Verify));
    let before = change(ctx, named, |tasks| {
        for task in affected.clone() {
            tasks[task].request = tasks[task].request.take().and_then(|request| request.cancelled(clock::now()));
            tasks[task].last.take_if(|last| last.error.is_some());
        }
    });
    let (before, mut lines) = (before.await?, Vec::new());
    for task in affected {
        lines.extend(before[task].is_requested().then(|| format!("Cancelled the {}", task.noun())));
        if before[task].request.as_ref().is_some_and(Request::needs_stanza) {
            lines.push("The leader still creates or upgrades the stanza if archiving needs that".to_owned());
        }
        lines.extend(before[task].failure().map(|_| format!("Dismissed the failure of the {}", task.noun())));
    }
    ctx.console.print(if lines.is_empty() { "There is nothing to cancel".to_owned() } else { lines.join("\n") });
    Ok(())
}

/// The lines below the tables of `backups`.
pub(super) fn summary(tasks: &BackupTasks) -> Vec<String> {
    let problems = Problem::ALL.into_iter().filter_map(|problem| problem.text(tasks));
    let mut lines: Vec<String> = problems.chain(text::last_restored(tasks)).collect();
    for task in Task::ALL {
        let (state, noun) = (&tasks[task], task.noun());
        let retry = state.request.as_ref().and_then(|request| request.retry_at);
        let retry = retry.map(|at| format!("the {noun} is tried again from {}", text::minute(at)));
        let next = state.schedule.as_ref().map(|it| format!("next {noun}: {} ({})", text::minute(it.next), it.cron));
        lines.extend([text::failure(tasks, task), text::running(tasks, task).or(retry), next].into_iter().flatten());
    }
    let backups = Task::ALL.into_iter().filter(|task| task.is_backup()).filter_map(|task| tasks[task].last.as_ref());
    lines.extend(backups.max_by_key(|last| last.ended_at).into_iter().flat_map(warnings));
    let kept = tasks.keep_until.filter(|until| *until > clock::now()).map(text::minute);
    lines.extend(kept.map(|until| format!("after the recovery or upgrade, no backup expires before {until}")));
    lines.extend(tasks[Task::Verify].failure().map(|_| text::EXPIRY_WAITS.to_owned()));
    lines.iter().map(|line| sentence(line)).collect()
}

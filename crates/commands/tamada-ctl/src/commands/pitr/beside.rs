//! `pitr --beside` and `pitr --discard`: a restored copy on one member's host, while the cluster runs on.

use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::{Request, RouteError, Unexpected};
use tamada_api::routes::{self, BesideBody};
use tamada_model::{Member, MemberName, Role, WalBytes, units};
use tamada_os::clock::Deadline;
use tamada_wire::backups::{lsn_target, name_target, time_target};
use tamada_wire::beside::{BesideResponse, CopyState, CopyStatus};

use super::{chosen_member, restore_fields};
use crate::cli::{Args, DRY_RUN, KEEP, MEMBER, PORT, RESUME, SKIP_ARCHIVING, TARGET_LSN, TARGET_NAME, TARGET_TIME};
use crate::commands::operation::PROGRESS_INTERVAL;
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;
use crate::outcome::describe_call_error;

/// The agent ends a restore that hangs, so the command gives up only on an agent that does not respond.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

type Host<'c> = (&'c MemberName, &'c Member);

#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{0} runs Patroni or an older Tamada, which cannot do this")]
    Unsupported(MemberName),
    #[error("{0}: {1}")]
    Failed(MemberName, String),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Failure::Command(error.to_string())
    }
}

pub async fn restore(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let body = start_body(args)?;
    let (mut copies, errors) = find_copies(ctx, args, named).await?;
    copies.sort_by_key(|(_, copy)| copy.has_failed());
    if args.flag(RESUME) {
        let none = || Failure::command("No copy was found").with_hints(errors.iter().map(ToString::to_string));
        let (host, _) = copies.first().ok_or_else(none)?;
        return follow(ctx, named, *host).await;
    }
    // A repeated command finds its copy, even if the leader has changed.
    let existing = copies.first().filter(|(_, copy)| !copy.has_failed());
    let host = match existing {
        Some((host, _)) => *host,
        None => chosen_member(args, named)?,
    };
    if !args.flag(DRY_RUN) && !args.flag(SKIP_ARCHIVING) {
        archive_last_wal(ctx, named).await;
    }
    let copy = post(ctx, host, routes::Beside::request(&body)).await?;
    if existing.is_some() {
        ctx.console.report.changed.set(false);
    }
    let CopyStatus { target, set, timeline, size, directory, .. } = copy.ok_or_else(|| gone(host))?;
    ctx.console.print(format_args!(
        "{} restores backup {set} ({}) into {directory}, and replays timeline {timeline} up to {target}.",
        host.0,
        WalBytes::new(size).pretty()
    ));
    if args.flag(DRY_RUN) {
        ctx.console.print("Dry run: nothing was changed.");
        return Ok(());
    }
    follow(ctx, named, host).await
}

pub async fn discard(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let (copies, errors) = find_copies(ctx, args, named).await?;
    for (host, copy) in &copies {
        post(ctx, *host, routes::Beside::request(&BesideBody::Discard)).await?;
        ctx.console.print(format_args!("Removed the copy on {}, which had the target {}.", host.0, copy.target));
    }
    if !errors.is_empty() {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        return Err(Failure::Command(format!("A copy may remain on {}", errors.join("; and on "))));
    }
    if copies.is_empty() {
        ctx.console.print("No copy was found.");
    }
    Ok(())
}

/// Checks the options before the primary is made to archive.
fn start_body(args: &Args) -> Result<BesideBody, Failure> {
    let (time, lsn, name) = (args.text(TARGET_TIME), args.text(TARGET_LSN), args.text(TARGET_NAME));
    let target = time.map(time_target).or(lsn.map(lsn_target)).or(name.map(name_target));
    target.transpose().map_err(|invalid| Failure::Command(invalid.to_string()))?;
    if args.integer(PORT).is_some_and(|port| !(1..=65535).contains(&port)) {
        return Err(Failure::command("--port must be from 1 to 65535"));
    }
    let keep = args.text(KEEP).map(seconds_to_keep).transpose()?;
    Ok(BesideBody::Start { restore: restore_fields(args, args.flag(DRY_RUN)), port: args.integer(PORT), keep })
}

fn seconds_to_keep(text: &str) -> Result<u32, Failure> {
    // Without a unit, 48 would be seconds where hours were meant.
    let seconds = units::integer(text, Some("s")).filter(|_| text.ends_with(char::is_alphabetic));
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| Failure::Command(format!("--keep {text:?} is not a duration such as 30min, 8h or 3d")))
}

/// The copies of `--member` or of all members, and the errors of members that may have one too.
async fn find_copies<'c>(
    ctx: &Context,
    args: &Args,
    named: &'c NamedCluster,
) -> Result<(Vec<(Host<'c>, CopyStatus)>, Vec<RequestError>), Failure> {
    let hosts: Vec<Host> = match args.flag(MEMBER) {
        true => vec![chosen_member(args, named)?],
        false => named.cluster.members.iter().map(|(name, member)| (name, member.as_ref())).collect(),
    };
    let (mut copies, mut errors) = (Vec::new(), Vec::new());
    for (host, response) in hosts.iter().zip(join_all(hosts.iter().map(|host| status(ctx, *host))).await) {
        match response {
            Ok(copy) => copies.extend(copy.map(|copy| (*host, copy))),
            Err(RequestError::Unsupported(_)) => {}
            Err(error @ RequestError::Failed(..)) => errors.push(error),
        }
    }
    Ok((copies, errors))
}

/// A failure is only a warning, because the target may be archived already. If it is not, the start is refused.
async fn archive_last_wal(ctx: &mut Context, named: &NamedCluster) {
    let leader = named.cluster.leader_name().zip(named.cluster.leader_member());
    let Some(primary) = leader.filter(|(_, leader)| leader.is_running() && leader.role == Some(Role::Primary)) else {
        return;
    };
    ctx.console.print_now(format_args!("{} archives its last WAL.", primary.0));
    if let Err(error) = post(ctx, primary, routes::Beside::request(&BesideBody::Archive)).await {
        ctx.console.warn(format_args!("{error}; only the WAL that is already archived can be replayed"));
    }
}

async fn follow(ctx: &mut Context, named: &NamedCluster, host: Host<'_>) -> Result<(), Failure> {
    let (name, command) = (host.0, ctx.ctl(named).command("pitr"));
    let hint = [format!("follow it with: {command} --beside --resume; or remove it with: {command} --discard")];
    ctx.if_interrupted =
        Some(Failure::Command(format!("Interrupted, but {name} goes on with the copy")).with_hints(hint.clone()));
    ctx.console.flush();
    let mut next_progress = Deadline::after(PROGRESS_INTERVAL);
    let check = async || {
        let copy = match status(ctx, host).await {
            Ok(copy) => copy.ok_or_else(|| gone(host))?,
            Err(error) => {
                // A read brings a rotated password. The copy itself needs no DCS.
                let _ = ctx.read_again(named).await;
                return Ok(Poll::Waiting(Failure::from(error).with_hints(hint.clone())));
            }
        };
        match copy.state {
            CopyState::Working { progress } if next_progress.has_passed() => {
                next_progress = Deadline::after(PROGRESS_INTERVAL);
                ctx.console.print_now(format!("  {progress}"));
            }
            CopyState::Planned | CopyState::Working { .. } => {}
            CopyState::Failed { error } => {
                return Err(Failure::Command(format!("The copy on {name} has failed: {error}")));
            }
            CopyState::Ready { expires_at, last_commit, connect, copy_back, unusable } => {
                let commit = last_commit.map_or(String::new(), |at| format!("; its last commit is from {at}"));
                ctx.console.print(format_args!(
                    "The copy is ready at {}{commit}.\n\
                     To connect, run on the host of {name}:\n  {connect}\n\
                     To copy a dropped table back to the primary, fill in DATABASE and TABLE, and run there:\n  {copy_back}\n\
                     That omits the rows of a partitioned table or a hypertable; for those, see \
                     /usr/share/doc/tamada/manual/operate/restore-a-table.md\n\
                     The copy is removed at {}, or with: {command} --discard",
                    copy.target,
                    expires_at.utc()
                ));
                if let Some(lack) = unusable {
                    ctx.console.print_failure(format_args!("Warning: {name} {lack} of the copy"));
                }
                return Ok(Poll::Done(()));
            }
        }
        Ok(Poll::Working)
    };
    Follower::new(SILENCE_TIMEOUT).until_reported(check).await
}

fn gone((name, _): Host) -> Failure {
    Failure::Command(format!(
        "The copy on {name} is gone: it was discarded, or the agent was restarted before it was ready\n\
         Hint: run the command again"
    ))
}

async fn status(ctx: &Context, host: Host<'_>) -> Result<Option<CopyStatus>, RequestError> {
    post(ctx, host, BesideBody::status_request()).await
}

async fn post(
    ctx: &Context,
    (name, member): Host<'_>,
    request: Request<BesideResponse>,
) -> Result<Option<CopyStatus>, RequestError> {
    let why = match ctx.ask(name, member, request).await {
        Ok(BesideResponse { copy }) => return Ok(copy),
        Err(RouteError::Unsupported) => return Err(RequestError::Unsupported(name.clone())),
        Err(RouteError::NoResponse(error)) => format!("no response: {}", describe_call_error(error)),
        Err(RouteError::Denied(Unexpected { status: 401, .. })) => {
            "it refuses the credentials; set ctl.authentication".to_owned()
        }
        Err(RouteError::Denied(response) | RouteError::Failed(response)) => response.text,
        Err(RouteError::Malformed(_, problem)) => format!("the response is not understood: {problem}"),
    };
    Err(RequestError::Failed(name.clone(), why))
}

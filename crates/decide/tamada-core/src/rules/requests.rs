//! Decides on restart and reinitialize requests. Requests that only write to the DCS (switchover, configuration) do not
//! come here: the agent sees them in its next read.

use tamada_model::{
    Action, CloneSource, Cluster, DataState, Job, JobEnd, Member, OldData, Ongoing, Reinitialize, Reply, Request,
    RestartConditions, ScheduledRestart,
};

use crate::rules::restart::{conditions_hold, job};
use crate::rules::{data, stall, upgrade, upstream};
use crate::types::decision::Note;
use crate::types::state::Rewind;
use crate::types::view::View;

#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    Reply(Reply),
    Note(Reply, Note),
    SetScheduledRestart(Option<ScheduledRestart>),
    Restart(Job),
    Reinitialize(Job),
    /// Cancel the running job, then serve the request again.
    CancelFirst,
}

/// `busy`: the name of the running job.
pub fn serve(view: &View<'_>, request: &Request, busy: Option<&str>) -> Response {
    let busy = busy.or(unfinished_operation(view));
    match request {
        Request::Restart(conditions) => {
            refusal(view, Action::Restart).unwrap_or_else(|| restart(view, conditions, busy))
        }
        Request::ScheduleRestart(conditions, schedule) => {
            if view.settings.pause {
                return Response::Reply(Reply::text(500, "Can't schedule restart in the paused state"));
            }
            if view.state.scheduled_restart.is_some() {
                return Response::Reply(Reply::text(409, "Another restart is already scheduled"));
            }
            Response::SetScheduledRestart(Some(ScheduledRestart {
                schedule: schedule.clone(),
                conditions: conditions.clone(),
                postmaster_start_time: view.live().map(|live| live.postmaster_start_time),
            }))
        }
        Request::CancelScheduledRestart if view.state.scheduled_restart.is_none() => {
            Response::Reply(Reply::text(404, "no restarts are scheduled"))
        }
        Request::CancelScheduledRestart => Response::SetScheduledRestart(None),
        Request::Reinitialize(options) => {
            refusal(view, Action::Reinit).unwrap_or_else(|| reinitialize(view, *options, busy))
        }
        Request::SetFailover(_)
        | Request::ClearFailover
        | Request::PatchConfig(_)
        | Request::PutConfig(_)
        | Request::Reload
        | Request::Failsafe(_)
        | Request::Pitr(_)
        | Request::Upgrade(_) => Response::Reply(Reply::page(501)),
    }
}

/// Not even `force` overrides this. The way to end the operation goes into a header, because clients compare the body.
fn refusal(view: &View<'_>, action: Action) -> Option<Response> {
    let blocker = view.cluster().and_then(|cluster| cluster.blocker(action));
    let reply = match &blocker {
        None if !upgrade::forbids_start(view) => return None,
        Some(blocker) if blocker.ongoing == Ongoing::Recovery => in_progress("point-in-time recovery"),
        Some(_) | None => Reply::text(503, "a major upgrade is under way, or keeps this member as its reserve"),
    };
    let (name, scope) = (&view.me.name, &view.me.scope);
    let is_reserve = view.cluster().is_some_and(|cluster| cluster.upgrade_reserve() == Some(name));
    let as_reserve = is_reserve.then(|| {
        format!("{name} is the reserve of the upgrade; let it join with: tamadactl upgrade {scope} --finalize")
    });
    let warnings = blocker.as_ref().map(ToString::to_string).or(as_reserve).into_iter().collect();
    Some(Response::Reply(Reply { warnings, ..reply }))
}

/// An operation that is in progress although no job runs. PostgreSQL must not be started or replaced during it.
fn unfinished_operation(view: &View<'_>) -> Option<&'static str> {
    if view.state.exit.shutting_down {
        Some("shutdown")
    } else if view.state.demotion.is_some() {
        Some("demotion")
    } else if view.state.bootstrap.stage.is_some() {
        Some("bootstrap")
    } else {
        None
    }
}

fn restart(view: &View<'_>, conditions: &RestartConditions, busy: Option<&str>) -> Response {
    if let Err(note) = conditions_hold(view, conditions) {
        return Response::Note(Reply::text(503, "restart conditions are not satisfied"), note);
    }
    if let Some(action) = busy {
        return Response::Reply(in_progress(action));
    }
    let refused = match () {
        () if view.has_unfinished_restore() => Some("its data is an unfinished restore"),
        () if view.cluster().is_some_and(|cluster| upgrade::has_retired_data(view, cluster)) => {
            Some("its data is of another major version; reinitialize this member")
        }
        () if !view.settings.pause && view.cluster().is_some_and(|it| data::state(view, it) == DataState::Foreign) => {
            Some("its data is another cluster's")
        }
        () if would_become_a_primary(view) => Some("it would start as primary without the leader lock"),
        () if is_kept_down(view) => Some(
            "its data has diverged from the leader; to discard the commits that only it has, reinitialize this member",
        ),
        () => None,
    };
    if let Some(because) = refused {
        let cause = format!("PostgreSQL is not running, and {because}");
        return Response::Note(
            restart_failed(&cause),
            Note::warning(format!("not proceeding with the restart: {cause}")),
        );
    }
    Response::Restart(job(view, conditions))
}

/// A stopped PostgreSQL restarts with its last configuration, possibly as a primary whose lock another member now
/// holds. That is allowed only in pause.
///
/// The lock in the last read is not enough, because this member may have released it since. The lease must be valid
/// too, with no release in flight and no possible successor.
fn would_become_a_primary(view: &View<'_>) -> bool {
    let is_standby = view.present().is_some_and(|present| present.recovery_configured);
    let leads = view.has_lock()
        && view.state.valid_lease(view.now.mono).is_some()
        && !view.state.leader.release_indeterminate
        && !view.may_have_successor();
    !view.is_running() && !is_standby && !leads && !view.settings.pause
}

/// With its last configuration, diverged data would stream from its old upstream and might mix two histories.
fn is_kept_down(view: &View<'_>) -> bool {
    !view.is_running() && view.state.divergence.rewind == Rewind::Impossible && !view.settings.pause
}

fn in_progress(action: &str) -> Reply {
    Reply::text(503, format!("{action} {}", Reply::IN_PROGRESS))
}

fn reinitialize(view: &View<'_>, options: Reinitialize, busy: Option<&str>) -> Response {
    let Some(cluster) = view.cluster().filter(|cluster| !cluster.is_unlocked()) else {
        return Response::Reply(Reply::text(503, "Cluster has no leader, can not reinitialize"));
    };
    if view.has_lock() || view.state.lease.is_some() {
        return Response::Reply(Reply::text(503, "I am the leader, can not reinitialize"));
    }
    let Some(source) = source(view, cluster, options) else {
        return Response::Reply(Reply::text(503, "Cluster has no leader, can not reinitialize"));
    };
    if !source_is_running(cluster, &source) {
        return Response::Reply(Reply::text(503, "PostgreSQL of the leader does not run, can not reinitialize"));
    }
    // The job would wait for the disk, and then remove WAL that it could not measure.
    if let Some(check) = stall::of(view.postgres(), view.settings).filter(|check| !check.awaited.may_replicate()) {
        return Response::Reply(Reply::text(503, format!("I am stalled ({}), can not reinitialize", check.awaited)));
    }
    match busy {
        Some(_) if options.force => Response::CancelFirst,
        Some(action) => Response::Reply(in_progress(action)),
        None => Response::Reinitialize(Job::Reinitialize {
            source,
            then_follow: upstream::after_clone(view, cluster),
            only_basebackup: options.from_leader,
            old_data: OldData::Remove,
        }),
    }
}

/// Data is not removed while the clone source is down, because the source may never come back. Patroni removes it
/// regardless.
fn source_is_running(cluster: &Cluster, source: &CloneSource) -> bool {
    match source {
        CloneSource::Member { member, .. } => cluster.member(&member.name).is_some_and(Member::is_running),
        CloneSource::Remote(_) | CloneSource::WithoutLeader => true,
    }
}

fn source(view: &View<'_>, cluster: &Cluster, options: Reinitialize) -> Option<CloneSource> {
    if options.from_leader {
        return upstream::leader(view, cluster).map(|member| CloneSource::Member { member, is_leader: true });
    }
    upstream::clone_source(view, cluster)
}

/// The reply to a restart request whose job has ended.
pub fn restart_reply(end: &JobEnd) -> Reply {
    match end {
        JobEnd::Done => Reply::text(200, "restarted successfully"),
        JobEnd::StillStarting => Reply::text(503, "postgres is still starting"),
        JobEnd::Failed(cause) | JobEnd::Deferred(cause) => restart_failed(cause),
        JobEnd::Stopped(_)
        | JobEnd::PrePromoteRefused
        | JobEnd::HoldsKeptCommits
        | JobEnd::ArchiveRead(_)
        | JobEnd::Cancelled => Reply::text(503, "restart failed"),
    }
}

/// The cause goes into headers, because clients compare the body.
fn restart_failed(cause: &str) -> Reply {
    Reply { warnings: cause.lines().map(str::to_owned).collect(), ..Reply::text(503, "restart failed") }
}

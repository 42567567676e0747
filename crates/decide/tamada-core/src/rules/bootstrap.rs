//! When a bootstrap runs over existing data, and when one was abandoned.
//!
//! If the member that created the empty `/initialize` key is killed during initdb, the key never expires, and all
//! members would wait for a leader forever.
//!
//! Member keys do expire, so a bootstrapping member is visible in the DCS. When none has been visible for a whole
//! `ttl`, the first member by name deletes the key, and the bootstrap race starts again. If the bootstrapping member is
//! alive after all, it knows how long it was invisible and abandons its data.

use std::time::Duration;

use tamada_model::{Cluster, DataDir, DataDirInfo, Me, Member, Members, MethodStatus, Mono, Role, Settings, State};

use crate::types::view::View;

/// Whether the existing data is the input of a bootstrap, and must not be adopted as the cluster's.
///
/// A method with `keep_data` overwrites only data that this agent found stopped and has never run. Otherwise the loss
/// of the DCS under a working cluster would take that cluster back in time.
pub fn continues_with_data(view: &View<'_>, cluster: &Cluster, present: &DataDirInfo) -> bool {
    let Some(method) = &present.bootstrap_method else { return false };
    let has_no_cluster = cluster.is_unlocked() && cluster.system_id().is_none();
    let is_wanted = match method.status {
        MethodStatus::Unfinished => true,
        MethodStatus::Due => !view.is_running() && !view.postgres().callback_called,
        MethodStatus::NeedsEmptyDirectory | MethodStatus::AlreadyRun => false,
    };
    is_wanted && has_no_cluster && !view.settings.pause && view.settings.standby_cluster.is_none()
}

/// Why the configured method is not run when the existing data is adopted. The operator may expect a restore.
pub fn skipped_method(view: &View<'_>) -> Option<String> {
    let DataDir::DataDirInfo(present) = &view.postgres().data else { return None };
    let method = present.bootstrap_method.as_ref().filter(|_| view.settings.standby_cluster.is_none())?;
    let name = &method.name;
    let (cause, remedy) = match method.status {
        MethodStatus::NeedsEmptyDirectory => {
            ("the data directory has data", format!("set bootstrap.{name}.keep_data: true or empty the directory"))
        }
        MethodStatus::AlreadyRun => (
            "this data has already been in use with that section",
            "remove the file tamada.bootstrap from the data directory".to_owned(),
        ),
        MethodStatus::Due => ("PostgreSQL is running", "stop PostgreSQL".to_owned()),
        MethodStatus::Unfinished => return None,
    };
    Some(format!(
        "bootstrap.method {name} was NOT run because {cause}, and the existing data is used as it is. To restore: stop \
         the agent, {remedy}, remove the cluster from the DCS, and start the agent"
    ))
}

/// `/initialize` is empty, and no member's key shows a bootstrap in progress.
pub fn is_abandoned(cluster: &Cluster) -> bool {
    cluster.is_unlocked()
        && cluster.is_bootstrapping()
        && !cluster.members.values().any(|member| may_be_bootstrapping(member))
}

/// Any member except an idle one without data may be at some stage of the bootstrap.
fn may_be_bootstrapping(member: &Member) -> bool {
    // A requested restart fails on a member without data, and leaves one of the failed states.
    let at_rest = [State::Stopped, State::StartFailed, State::RestartFailed].map(|state| Some(state.text()));
    !(member.role == Some(Role::Uninitialized) && at_rest.contains(&member.state.as_deref()))
}

/// Whether this member was invisible for so long that another may have restarted the bootstrap. It must then give up,
/// or there would be two databases.
pub fn may_appear_abandoned(
    seen: Mono,
    cluster: &Cluster,
    me: &Me,
    settings: &Settings,
    lock_ttl: Duration,
    now: Mono,
) -> bool {
    has_others(&cluster.members, me) && now.since(seen) >= abandonment_timeout(settings, lock_ttl)
}

fn has_others(members: &Members, me: &Me) -> bool {
    members.keys().any(|name| *name != me.name)
}

/// How long after its key was last seen a member may be taken for gone. The key has the lock's TTL, of which up to one
/// `loop_wait` and one renewal interval had already passed at that read. The others then wait one more `ttl`.
fn abandonment_timeout(settings: &Settings, lock_ttl: Duration) -> Duration {
    let lasts = lock_ttl.saturating_sub(settings.dcs_timeouts().member_renewal_interval());
    (lasts + settings.ttl).saturating_sub(settings.loop_wait).max(settings.ttl)
}

/// Whether a bootstrapping member that has lost the DCS must stop PostgreSQL now, before the others restart the
/// bootstrap and a second database accepts writes.
pub fn may_be_taken_over(view: &View<'_>) -> bool {
    let timeout = abandonment_timeout(view.settings, view.state.lock_ttl(view.settings));
    let in_time = timeout.saturating_sub(view.settings.retry_timeout);
    let unseen = view.state.bootstrap.last_visible.is_some_and(|seen| view.now.mono.since(seen) >= in_time);
    unseen && has_others(&view.state.leaderless.members, view.me)
}

pub fn should_clear_initialize(view: &View<'_>, cluster: &Cluster) -> bool {
    let long =
        view.state.bootstrap_abandoned_since.is_some_and(|since| view.now.mono.since(since) >= view.settings.ttl);
    long && is_abandoned(cluster) && cluster.members.keys().next() == Some(&view.me.name)
}

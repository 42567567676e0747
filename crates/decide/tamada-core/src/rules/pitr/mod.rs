//! What a completed point-in-time recovery means for members that still have older data.
//!
//! A member may have been absent during the recovery, and return with the history that was abandoned. Its WAL position
//! is then the highest in the cluster. The restored primary's timeline ID is above every earlier one, so the timeline
//! identifies such data.

pub mod requests;

use tamada_model::{CloneSource, Cluster, CompletedPitr, Job, OldData, PitrJob, Role, Upstream};

use crate::rules::upstream;
use crate::types::decision::{Decision, Reason, Step};
use crate::types::pitr::PitrStatus;
use crate::types::state::{Rewind, StateUpdate};
use crate::types::view::View;

const MAX_RESTORE_ATTEMPTS: u32 = 3;

/// The last completed recovery, unless the cluster has left its history since: by a major upgrade, or as a standby
/// cluster.
fn completed<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c CompletedPitr> {
    cluster.pitr.as_ref()?.value.completed.as_ref().filter(|completed| {
        cluster.system_id().is_none_or(|id| id == completed.system_id)
            && cluster.latest_timeline().is_none_or(|timeline| timeline >= completed.timeline)
            && view.settings.standby_cluster.is_none()
    })
}

/// The completed recovery whose timeline the local data has not reached. Such data never becomes the primary.
pub fn predated<'v>(view: &View<'v>) -> Option<&'v CompletedPitr> {
    let completed = completed(view, view.cluster()?)?;
    let timeline = view.timeline().or_else(|| view.present()?.control.as_ref()?.timeline());
    (timeline < Some(completed.timeline)).then_some(completed)
}

/// Replaces the local data; `None` while no other member runs as the primary. The operator agreed to that with the
/// recovery, so the `remove_data_directory_on_*` settings do not apply.
///
/// After a completed recovery, its backup is restored by delta. pg_rewind would need WAL from before the target, which
/// is usually recycled, and a replica method may choose a backup of the abandoned history. If the restore keeps failing,
/// pg_basebackup is used.
pub fn rejoin(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    cluster.leader_member().filter(|leader| leader.is_running() && leader.role == Some(Role::Primary))?;
    let leader = upstream::leader(view, cluster)?;
    let reason = Reason::Pitr(PitrStatus::Rejoining { leader: leader.name.clone() });
    let upstream = Upstream::Member(leader.clone());
    let source = CloneSource::Member { member: leader, is_leader: true };
    let job = match completed(view, cluster) {
        Some(completed) if view.state.pitr.failed_standby_restores < MAX_RESTORE_ATTEMPTS => {
            Job::Pitr(Box::new(PitrJob::RestoreStandby { plan: completed.plan.clone(), upstream }))
        }
        completed => Job::Reinitialize {
            source,
            then_follow: upstream,
            only_basebackup: completed.is_some(),
            old_data: OldData::Remove,
        },
    };
    Some(Decision::run(job, reason).update(StateUpdate::Rewind(Rewind::Unchecked)).into())
}

//! The hint for a replica whose data cannot follow the leader: what the agent will do about it, or else the operator.

use tamada_model::{Stuck, rough_duration};

use crate::rules::reclone::{self, Hold};
use crate::types::state::Rewind;
use crate::types::view::View;

use super::reinitialize;

pub fn catch_up_remedy(view: &View<'_>) -> String {
    by_agent(view).unwrap_or_else(|| by_operator(view))
}

/// For data that only a new clone can replace.
pub(super) fn clone_remedy(view: &View<'_>) -> String {
    by_agent(view).unwrap_or_else(|| discard(view))
}

/// [`reinitialize`] for a member that has diverged.
pub(super) fn discard(view: &View<'_>) -> String {
    format!("to discard the commits that only it has, {}", reinitialize(view))
}

fn by_agent(view: &View<'_>) -> Option<String> {
    let manual = reinitialize(view);
    let is_behind = matches!(view.postgres().stuck(), Some(Stuck::WalRemoved { .. } | Stuck::CannotRecover { .. }));
    let or = if is_behind || view.has_unfinished_rewind() {
        format!("or {manual}")
    } else {
        format!("or, {}", discard(view))
    };
    let unless = |when: &str| format!("the agent clones this member again {when}; {or}");
    let Err(hold) = reclone::plan(view)? else { return Some("the agent is about to clone this member again".into()) };
    Some(match hold {
        Hold::SettingOff => return None,
        Hold::Paused => unless("when the cluster is resumed"),
        Hold::NoHealthyLeader => unless("when there is a healthy leader"),
        Hold::RecoveryNotComplete => unless("when the point-in-time recovery has ended"),
        Hold::UpgradeNotFinalized => unless("when the upgrade is finalized"),
        Hold::ArchiveMayReturn => "if this lasts, the agent clones this member again".into(),
        Hold::Backoff(delay) => {
            unless(&format!("{} after the last clone, which did not catch up", rough_duration(delay)))
        }
        Hold::Deferred(why) => {
            let retry = rough_duration(reclone::SET_ASIDE_RETRY);
            format!("{why}. The agent tries again every {retry}; or, {}", discard(view))
        }
        Hold::MayHoldOnlyCopy => {
            format!(
                "the data is kept, because the leader is not known to have all its commits; to discard it, {manual}"
            )
        }
    })
}

/// A reinitialization deletes the data, so it is the last resort while something else can be repaired.
fn by_operator(view: &View<'_>) -> String {
    let (manual, state) = (reinitialize(view), &view.state.divergence);
    let retries = state.rewind == Rewind::Failed && state.retry_at.is_some();
    match view.postgres().stuck() {
        Some(Stuck::WalRemoved { has_archive: true, .. }) => {
            format!(
                "repair restore_command (its error is in PostgreSQL's log); only if the archive lacks the file, {manual}"
            )
        }
        Some(Stuck::WalRemoved { has_archive: false, .. } | Stuck::CannotRecover { .. }) => manual,
        None if view.has_unfinished_rewind() => manual,
        None if retries => format!("correct the error of the rewind; the agent keeps trying. Or, {}", discard(view)),
        Some(Stuck::Diverged { .. }) | None => discard(view),
    }
}

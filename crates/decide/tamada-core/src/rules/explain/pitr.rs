//! Explanations for a point-in-time recovery.

use crate::types::decision::Reason;
use crate::types::pitr::PitrStatus as P;
use crate::types::view::View;

use super::{Text, ask, list, race, resume, why};

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let Reason::Pitr(status) = reason else { return None };
    let command = format!("tamadactl pitr {}", view.me.scope);
    let or_abort = |what: &str| {
        let obstacle = view.cluster().and_then(|cluster| cluster.abort_obstacle(view.settings));
        format!("{what} with: {command} --resume; {}", tamada_model::NoWayBack::or_abort(obstacle, &command))
    };
    let target = view.cluster().and_then(|cluster| cluster.pitr.as_ref()).map(|key| &key.value.plan.target);
    Some(match status {
        P::Stopped { member } => {
            why(format!("this member stays stopped during the recovery of {member} to {}", target?))
                .hint(or_abort("follow it"))
        }
        P::WaitingForMembers { members } => {
            why(format!("the recovery cannot continue while PostgreSQL may be running on {}", list(members)))
                .hint(ask(members.first()?, view))
        }
        P::MayNotLead(cause) => why(race::cause(cause, view)).hint(or_abort("follow the recovery")),
        P::AtTarget => why(format!("replay has reached {}, and the promotion needs a confirmation", target?))
            .hint(or_abort("confirm")),
        P::Failed { error } => why(error).hint(or_abort("choose another target; or try again")),
        P::ClusterPaused => why("the agents neither stop nor restore PostgreSQL in pause").hint(resume(view)),
        P::UnfinishedRestore => why("the data directory holds an unfinished restore, so it is not started")
            .hint(format!("start a member that has the cluster's data, or restore again with: {command}")),
        P::Entering(_)
        | P::ArchivingWal
        | P::WaitingForLeader { .. }
        | P::Stopping
        | P::Restoring
        | P::Cancelling
        | P::Finishing
        | P::Rejoining { .. } => return None,
    })
}

//! Explanations for a fast failover.

use crate::types::decision::{Ineligible, Reason};
use crate::types::fast_failover::FastFailoverStep as S;
use crate::types::view::View;

use super::{Text, race, why};

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let Reason::FastFailover { leader, step } = reason else { return None };
    let silent = format!("the host of the leader {leader} does not answer");
    let fallback = format!("if no standby is elected now, the usual failover follows when the lease of {leader} ends");
    Some(match step {
        S::Marking | S::Detaching | S::TakingOver => why(silent),
        S::NotElected(Ineligible::QuorumNotReached { votes, needed }) => {
            why(format!("{silent}, and this member has {votes} of {needed} votes from standbys that have detached"))
                .hint(fallback)
        }
        S::NotElected(cause) => why(format!("{silent}; {}", race::cause(cause, view))).hint(fallback),
        S::Cancelled => {
            why(format!("{silent} this member, but the leader or a standby has cancelled the fast failover"))
                .hint(format!("check the network between {} and {leader}", view.me.name))
        }
        S::Abstaining | S::Cancelling => {
            let obstacle = view.settings.fast_failover_obstacle().or_else(|| view.cluster()?.fast_failover_obstacle());
            let cause = obstacle.map_or(format!("{leader} answers this member"), |obstacle| obstacle.to_string());
            why(format!("a standby has started a fast failover, but {cause}"))
        }
    })
}

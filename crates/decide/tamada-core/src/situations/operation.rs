//! What a point-in-time recovery and a major upgrade share: stopping the cluster, and handing the lock to one member
//! without a race.

use std::sync::Arc;

use tamada_model::{CheckpointFirst, Cluster, Job, MemberName, Stop, StopMode};

use crate::rules::failsafe;
use crate::rules::race::{self, Candidacy};
use crate::types::decision::{Decision, Ineligible, Reason, Step, Verdict};
use crate::types::state::DemotionMode;
use crate::types::view::View;

use super::busy::{Renewal, renew};
use super::classify::usual_situation;

/// The next step towards a stopped PostgreSQL and a released lock; `None` when both hold.
pub fn stop(view: &View<'_>, operation: &str, reason: Reason) -> Option<Step> {
    let verdict = match (view.is_running(), view.has_lock()) {
        (false, false) => return None,
        (false, true) => Verdict::Release(None),
        (true, true) => match keep_lock(view) {
            Some(step) => return Some(step),
            None => Verdict::Demote(DemotionMode::Shutdown),
        },
        (true, false) if view.is_primary() || view.is_promoting() => Verdict::Demote(DemotionMode::ImmediateNoLock),
        (true, false) => Verdict::Run(Job::Stop(Stop {
            mode: StopMode::Fast,
            checkpoint: CheckpointFirst::No,
            timeout: None,
            report_shutdown: false,
            purpose: format!("stop for a {operation}"),
        })),
    };
    Some(Decision::new(verdict, reason).into())
}

/// Renews the lock if this member holds it and that is due; `None` if nothing else has to be done first.
pub fn keep_lock(view: &View<'_>) -> Option<Step> {
    Some(match renew(view).filter(|_| view.has_lock())? {
        Renewal::Send(step) => step,
        Renewal::Indeterminate(reason) => super::dcs_unreachable::decide(view, &reason, None),
        Renewal::Lost => super::leading::lost(view),
    })
}

/// The leader from which this standby keeps streaming until that has stopped, so that going back loses nothing.
pub fn awaited_leader<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c MemberName> {
    cluster.leader_name().filter(|leader| **leader != view.me.name && !view.is_primary() && !view.is_promoting())
}

/// The other members that may run a primary or keep one running, because they have not reported their stop.
pub fn unstopped(view: &View<'_>, cluster: &Cluster, has_stopped: impl Fn(&MemberName) -> bool) -> Vec<MemberName> {
    // An absent leader may be running on the acknowledgements of its synchronous standbys.
    let names = cluster.members.keys().chain(absent_quorum_leader(cluster).into_iter().flatten());
    let mut members: Vec<_> = names.filter(|name| **name != view.me.name && !has_stopped(name)).cloned().collect();
    members.sort();
    members.dedup();
    members
}

/// The previous agent process may have acknowledged a primary that does not need every member's acknowledgement, so
/// this member must not report its stop yet.
pub fn may_sustain_a_primary(view: &View<'_>) -> bool {
    let may_have_granted = view.state.failsafe.inherited_grant_until.is_some_and(|until| view.now.mono < until);
    may_have_granted && view.cluster().is_some_and(|cluster| absent_quorum_leader(cluster).is_some())
}

/// With `failsafe_mode: quorum`, the synchronous standbys of a last leader that has no member key.
fn absent_quorum_leader(cluster: &Cluster) -> Option<&[MemberName]> {
    let sync = &cluster.sync.as_ref()?.value;
    (sync.binds_voters && cluster.member(sync.leader.as_ref()?).is_none()).then_some(&sync.standbys)
}

/// The checks of the leader race that apply without a race too; `None` if they pass.
pub fn unless_eligible(view: &View<'_>, cluster: &Cluster, wait: fn(Ineligible) -> Step) -> Option<Step> {
    if let Some(seconds_left) = race::pre_promote_backoff(view) {
        return Some(wait(Ineligible::PrePromoteFailedRecently { seconds_left }));
    }
    match race::check_fencing(view).or_else(|| failsafe::check_failsafe_leader(view, cluster))? {
        Candidacy::Ask(fact) => Some(Step::gather(fact)),
        Candidacy::Ineligible(cause, _) => Some(wait(cause)),
        Candidacy::Eligible(_) => None,
    }
}

/// The decision that this member would make without the operation.
pub fn as_usual(view: &View<'_>, cluster: &Arc<Cluster>) -> Step {
    super::dispatch(view, usual_situation(view, cluster))
}

//! A listed standby's steps while another member holds the lock: mark `/sync`, detach, elect, and take over.

use std::time::Duration;

use tamada_model::{Cluster, Job, Mono, SyncState, Takeover, Versioned};

use crate::rules::failsafe::is_unlisted;
use crate::rules::race::{Candidacy, candidacy};
use crate::rules::synchronous::{Write, key_after_takeover};
use crate::types::decision::{Decision, Ineligible, Reason, Step, Verdict};
use crate::types::fast_failover::{Detachment, FastFailoverStep};
use crate::types::state::StateUpdate;
use crate::types::view::View;

/// How long a standby leaves another's mark in place, and the least time from a cancellation to its next mark.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// `None` if this member follows the leader as usual. No step queries the leader.
pub fn step(view: &View<'_>, cluster: &Cluster) -> Option<Step> {
    let (state, leader, key) = (&view.state.fast_failover, cluster.leader_name()?, cluster.sync.as_ref()?);
    let takes_part = takes_part(view, cluster);
    if !(takes_part || state.attempt.is_some()) || !key.value.lists(&view.me.name) {
        return None;
    }
    let reason = |step| Reason::FastFailover { leader: leader.clone(), step };
    let stay = |step| Decision::stay(reason(step));
    let is_old = |at| view.now.mono.since(at) >= ATTEMPT_INTERVAL;
    let decision = match &state.attempt {
        None if has_never_followed(view, cluster) => return None,
        None if may_mark(*state.silent.get(leader)?, state.cancelled_at, view.now.mono) => {
            stay(FastFailoverStep::Marking).write_sync(mark(key, true))
        }
        // Commits may need this standby, so it streams between two attempts.
        None => return None,
        Some(attempt) if !takes_part => {
            // A write would make a key from a backup look current.
            match (attempt.detachment != Detachment::NotStarted || is_old(attempt.since)) && !cluster.is_sync_outdated()
            {
                true => stay(FastFailoverStep::Cancelling).write_sync(mark(key, false)),
                false => stay(FastFailoverStep::Abstaining),
            }
        }
        Some(attempt) if !matches!(attempt.detachment, Detachment::Done(_)) => {
            Decision::run(Job::Detach, reason(FastFailoverStep::Detaching))
        }
        Some(_) => match election(view, cluster) {
            Candidacy::Ask(fact) => return Some(Step::gather(fact)),
            Candidacy::Ineligible(cause, notes) => stay(FastFailoverStep::NotElected(cause)).notes(notes),
            Candidacy::Eligible(notes) => {
                let verdict = Verdict::TakeOver(Box::new(takeover(view, cluster)?));
                Decision::new(verdict, reason(FastFailoverStep::TakingOver))
                    .update(StateUpdate::PotentialLoss(None))
                    .notes(notes)
            }
        },
    };
    Some(decision.into())
}

/// Whether the next attempt needs this standby's server.
pub fn may_have_to_vote(view: &View<'_>) -> bool {
    let is_listed = |cluster: &Cluster| cluster.sync.as_ref().is_some_and(|key| key.value.lists(&view.me.name));
    view.cluster().is_some_and(|cluster| is_listed(cluster) && takes_part(view, cluster))
}

fn takes_part(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.leader_name().is_some_and(|leader| view.state.fast_failover.silent.contains_key(leader))
        && view.settings.fast_failover_obstacle().is_none()
        && cluster.fast_failover_obstacle().is_none()
        // A failsafe grant shows its holder as the leader even if the lock is free.
        && view.state.failsafe.grant.is_none()
        // The leader asks only the members in `/failsafe`, so another winner could not refuse to extend its lease.
        && !is_unlisted(view, cluster, &view.me.name)
}

/// Between two attempts, a standby that follows the leader or tries to reports the silence instead.
pub fn unless_between_attempts(view: &View<'_>, cluster: &Cluster, reason: Reason) -> Reason {
    let was_cancelled = view.state.fast_failover.cancelled_at.is_some();
    match reason {
        Reason::Following { leader }
        | Reason::FollowingAfterLostRace { leader, .. }
        | Reason::DivergenceUnknown { leader, .. }
        | Reason::NotYetFollowing { leader, .. }
            if was_cancelled && takes_part(view, cluster) && !has_never_followed(view, cluster) =>
        {
            Reason::FastFailover { leader, step: FastFailoverStep::Cancelled }
        }
        reason => reason,
    }
}

/// Such a standby has no sign that the leader has failed. In strict mode a replaced primary stays listed, and two
/// members with a broken link between them would take the lock from each other in turn.
fn has_never_followed(view: &View<'_>, cluster: &Cluster) -> bool {
    let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
    let streams = view.live().is_some_and(|live| live.is_streaming());
    !streams && view.timeline().zip(leaders).is_some_and(|(mine, leaders)| mine < leaders)
}

/// The pauses between attempts double while the silence lasts. A cancellation shows that the leader is probably alive,
/// and it can lose the race against any further attempt.
fn may_mark(silent_since: Mono, cancelled_at: Option<Mono>, now: Mono) -> bool {
    cancelled_at.is_none_or(|at| now.since(at) >= at.since(silent_since).max(ATTEMPT_INTERVAL))
}

fn mark(key: &Versioned<SyncState>, revoking: bool) -> Write {
    let mut sync = key.value.clone();
    sync.fast_failover.revoking = revoking;
    Write::Key { sync, expected_version: Some(key.version.clone()) }
}

/// The usual race. A scheduled switchover has no say in it, because a named candidate can win without votes.
fn election(view: &View<'_>, cluster: &Cluster) -> Candidacy {
    match view.state.fast_failover.detached_at(view.postgres()) {
        Some(_) => candidacy(view, &Cluster { failover: None, ..cluster.clone() }),
        None => Candidacy::ineligible(Ineligible::PositionUnknown),
    }
}

fn takeover(view: &View<'_>, cluster: &Cluster) -> Option<Takeover> {
    let leader = cluster.leader.clone()?;
    let mut sync = key_after_takeover(view, cluster)?;
    sync.fast_failover.revoked.insert(leader.value.clone());
    Some(Takeover {
        leader,
        sync_version: cluster.sync_version(),
        config_version: cluster.config.as_ref()?.version.clone(),
        pitr_version: cluster.pitr.as_ref().map(|key| key.version.clone()),
        upgrade_version: cluster.upgrade.as_ref().map(|key| key.version.clone()),
        sync,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::fixture::Fixture;

    #[test]
    fn attempts_back_off_until_the_silence_ends() {
        let at = |second| Mono::new(Duration::from_secs(second));
        let mut attempts = Vec::new();
        for second in 0..60 {
            if may_mark(at(0), attempts.last().copied().map(at), at(second)) {
                attempts.push(second);
            }
        }
        assert_eq!(attempts, [0, 1, 2, 4, 8, 16, 32]);
        assert!(may_mark(at(34), Some(at(32)), at(34)));
    }

    #[test]
    fn a_scheduled_restart_waits_between_two_attempts() {
        let restarts = |is_silent: bool| {
            let mut fixture = Fixture::default();
            let lines = [
                "me b: standby tl 1 at 0/5000",
                "settings: synchronous_mode on, fast_failover",
                "leader: a",
                "member a: primary tl 1 fast",
                "sync: a with b, fast",
                "state: restart planned 1 s ago",
            ];
            lines.into_iter().chain(is_silent.then_some("silent: a")).for_each(|line| fixture.apply(line));
            fixture.state.fast_failover.cancelled_at = Some(fixture.now.mono);
            fixture.run().concat().contains("RestartInitiated")
        };
        assert!(restarts(false));
        assert!(!restarts(true));
    }

    #[test]
    fn only_a_standby_that_has_reached_the_leaders_timeline_starts_an_attempt() {
        let marks = |me| {
            let mut fixture = Fixture::default();
            let settings = "settings: synchronous_mode on, fast_failover";
            for line in [
                me,
                settings,
                "leader: a",
                "member a: primary tl 2 fast",
                "sync: a with b, fast",
                "silent: a",
                "upstream: matches",
            ] {
                fixture.apply(line);
            }
            fixture.run().concat().contains("revoking")
        };
        assert!(marks("me b: standby tl 2 at 0/5000"));
        assert!(!marks("me b: standby tl 1 at 0/5000"));
    }
}

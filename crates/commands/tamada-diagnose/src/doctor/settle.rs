//! Lets a change of the leader finish before it is judged. The findings are not hidden, because they may last.

use std::time::Duration;

use tamada_os::clock::Deadline;

use super::{Code, Limits, Observed, Outcome, TrialAge, check, observe};
use crate::Target;

/// Monitoring systems commonly give a plugin 10 s.
const TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(500);
const NEW_LEADER_SECONDS: u64 = 10;

const OF_A_SWITCHOVER: [Code; 6] = [
    Code::LeaderInRecovery,
    Code::PostgresNotRunning,
    Code::NotStreaming,
    Code::NeedsAttention,
    Code::FailoverImpossible,
    Code::FastFailoverInactive,
];
const OF_A_LOST_MEMBER: [Code; 2] = [Code::AgentUnreachable, Code::MemberAbsent];

pub async fn check_when_settled(target: &Target, limits: Limits) -> (Observed, Vec<Outcome>) {
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let observed = observe(target, TrialAge::Fresh).await;
        let outcomes = check(&observed, limits);
        if deadline.left() < INTERVAL || !is_settling(&observed, &outcomes) {
            return (observed, outcomes);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

pub(super) fn is_settling(observed: &Observed, outcomes: &[Outcome]) -> bool {
    let Ok(cluster) = &observed.cluster else { return false };
    let leader = cluster.members.iter().find(|member| Some(&member.name) == cluster.keys.leader_name());
    let is_new = leader.and_then(|leader| leader.why.as_ref()).is_some_and(|why| {
        matches!(why.code.known(), Some(Code::TakingLock | Code::Promoting | Code::Leading))
            && why.seconds.is_some_and(|seconds| seconds < NEW_LEADER_SECONDS)
    });
    let has_any = |codes: &[Code]| outcomes.iter().filter_map(|outcome| outcome.code).any(|code| codes.contains(&code));
    is_new && cluster.members.len() > 1 && has_any(&OF_A_SWITCHOVER) && !has_any(&OF_A_LOST_MEMBER)
}

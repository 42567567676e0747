//! An exhaustive check of promotions. The leader d has failed, and a, which has all commits, is promoted. After each
//! write that prepares the promotion, every electable member has the commits that d acknowledged.
//! [`every_order`](super::every_order) continues from the resulting states.

use tamada_model::{LeaderTimeline, MemberName, RecoveryStatus, SyncState, SynchronousMode, Timeline};

use super::before_promotion;
use super::every_order::{AFTER, BEFORE, Config, Leader, STANDBYS, State};

/// Whether the checkpointer processes the new `synchronous_standby_names` in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Checkpointer {
    Idle,
    Busy,
}

/// The states with a as the primary: with d's last commit, and just before a's first.
pub fn promotions(configs: &[Config]) -> Vec<State> {
    let mut leader = Leader::new();
    let mut promoted = Vec::new();
    for &config in configs {
        for inherited in inherited_states(config) {
            for checkpointer in [Checkpointer::Idle, Checkpointer::Busy] {
                let state = leader.promote(&inherited, checkpointer, config);
                promoted.push(State { wal: BEFORE, has: [BEFORE; 3], acknowledged: false, ..state.clone() });
                promoted.push(state);
            }
        }
    }
    promoted
}

/// Every `/sync` key that d may have left, with every set of standbys that confirmed its last commit, such that a is
/// electable.
fn inherited_states(config: Config) -> Vec<State> {
    let mut inherited_states = Vec::new();
    for (listed, confirmed) in (0..8usize).flat_map(|listed| (0..4usize).map(move |confirmed| (listed, confirmed))) {
        let standbys = ["a", "b", "c"].into_iter().enumerate().filter(|(index, _)| listed & 1 << index != 0);
        let standbys: Vec<MemberName> = standbys.map(|(_, name)| name.into()).collect();
        let has = |name: &str| match name {
            "b" => confirmed & 1 != 0,
            "c" => confirmed & 2 != 0,
            _ => true,
        };
        let confirmations = standbys.iter().filter(|name| has(name.as_str())).count();
        let least = standbys.len() - confirmations;
        for quorum in least..standbys.len().max(1) {
            // With `synchronous_mode: on`, only a listed member is electable.
            if config.mode == SynchronousMode::On && quorum == 0 && listed & 1 == 0 {
                continue;
            }
            let (leader, standbys) = (Some("d".into()), standbys.clone());
            let course = Some(LeaderTimeline { timeline: Timeline::FIRST, promoted_from: None });
            let quorum = quorum as u32;
            let key = Some(SyncState { leader, quorum, standbys, leader_timeline: course, ..SyncState::default() });
            let has = STANDBYS.map(|name| if has(name) { AFTER } else { BEFORE });
            inherited_states.push(State { key, wal: AFTER, has, acknowledged: true, ..State::first() });
        }
    }
    inherited_states
}

impl Leader {
    fn promote(&mut self, inherited: &State, checkpointer: Checkpointer, config: Config) -> State {
        let is_idle = checkpointer == Checkpointer::Idle;
        let mut state = inherited.clone();
        self.fixture.state.leader.preparing_since = (!is_idle).then(|| self.fixture.now.mono - super::PREPARE_TIMEOUT);
        for _ in 0..12 {
            assert_eq!(state.unsafe_candidate(), None, "{checkpointer:?}, {config:?}:\n{inherited:?}\n{state:?}");
            // In strict mode the promotion waits for the checkpointer.
            self.probe(&mut state, RecoveryStatus::Standby(Box::default()), is_idle || config.strict);
            let Some(sync_step) = self.ask(&state, config, before_promotion) else {
                // `/sync` must record the promotion, because a's standbys move to a new timeline.
                let course = state.key.as_ref().and_then(|key| key.leader_timeline);
                assert!(course.is_none_or(|course| course.promoted_from.is_some()), "{inherited:?}\n{state:?}");
                assert!(config.is_enforced_by(&state.parameter), "{config:?}:\n{inherited:?}\n{state:?}");
                return state;
            };
            state.apply(sync_step.write);
        }
        panic!("never promoted: {checkpointer:?}, {config:?}:\n{inherited:?}\n{state:?}");
    }
}

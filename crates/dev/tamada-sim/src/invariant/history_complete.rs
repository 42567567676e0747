//! Invariant: at the end of a run, the last entry of `/history` is the promotion that started the leader's timeline.

use tamada_wire::keys;

use super::{CheckResult, Violation};
use crate::world::World;

#[derive(Debug, Default)]
pub struct HistoryComplete;

impl HistoryComplete {
    pub fn check(&self, world: &World) -> CheckResult {
        let Some(leader) = world.lock_holder() else { return Ok(()) };
        let Some((branch, _)) = world.pg.data(leader) else {
            return Ok(());
        };
        let timeline = world.pg.wal().timeline(branch);
        let text = world.dcs.raw(keys::HISTORY).unwrap_or_default();
        let stored = keys::parse_history(text.as_bytes()).unwrap_or_default().pop();
        let stored = stored.map(|entry| (entry.timeline, entry.lsn));
        let expected = world.pg.wal().history(branch).pop().map(|(left, lsn)| (left.number(), lsn));
        // A standby leader only corrects wrong entries, so the key may be empty.
        let is_empty = stored.is_none() && world.current_source().is_some();
        match stored == expected || is_empty {
            true => Ok(()),
            false => {
                let detail = format!(
                    "the leader {} is on timeline {timeline}, which began at {expected:?}, but the last entry of /history is {stored:?}",
                    leader.name()
                );
                Err(Violation::new("complete history", detail))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::fixtures::{A, healthy};
    use super::*;
    use crate::member::RunState;

    #[test]
    fn first_timeline_has_no_history() {
        let mut world = healthy();
        assert_eq!(HistoryComplete.check(&world), Ok(()));
        let stale = r#"[[1, 100, "no recovery target specified", "2026-01-01T00:00:00+00:00", "b"]]"#;
        world.dcs.put_raw("history", stale, world.now);
        assert!(HistoryComplete.check(&world).is_err());
    }

    #[test]
    fn failover_must_be_recorded() {
        let mut world = healthy();
        world.members[A.0].agent_state = RunState::Frozen;
        world.advance(Duration::from_secs(30));
        let (leader, _) = world.dcs.leader().expect("another member took over");
        assert_ne!(leader.as_str(), "a");
        assert_eq!(HistoryComplete.check(&world), Ok(()));
        world.dcs.put_raw("history", r#"[[1, 100, "no recovery target specified"]]"#, world.now);
        assert!(HistoryComplete.check(&world).is_err(), "the entry is for another promotion");
        world.dcs.delete_raw("history", world.now);
        assert!(HistoryComplete.check(&world).is_err());
    }
}

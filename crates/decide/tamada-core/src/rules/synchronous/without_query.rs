//! Releases the commits of a primary that the agent cannot query, for example because the host has no task left for a
//! session. The member keys show that a standby is lost, and a reload needs no session.
//!
//! Only PostgreSQL could say which other standby has all commits, so none stays synchronous.

use std::time::Duration;

use tamada_model::{Cluster, FastFailover, MemberName, Role, SyncNames, SyncState};

use crate::rules::upgrade;
use crate::types::decision::Note;
use crate::types::view::View;

use super::{SyncStep, Write, candidates};

/// A server or disk that has made no progress for this long may have to be replaced, which needs `/sync`.
const STALL_TIME: Duration = Duration::from_secs(1);

/// Empties the key, and then the parameter. A query that fails only briefly changes nothing.
pub(super) fn next_step(view: &View<'_>, cluster: &Cluster) -> Option<SyncStep> {
    let (key, state) = (own_key(view, cluster)?, &view.state.sync);
    let lacks_standbys = |names: &SyncNames| running(cluster, &names.names) < names.count as usize;
    let parameter_lacks_standbys = state.proof.names().map_or(key.standbys.is_empty(), lacks_standbys)
        || state.names_requested.as_ref().is_some_and(|(names, _)| lacks_standbys(names));
    if !parameter_lacks_standbys && !commits_wait(view, cluster)
        || view.now.mono.since(state.query_fails_since?) < view.settings.ttl / 4
        || view.settings.synchronous_mode_strict
        || view.postgres().overdue.iter().any(|check| check.waited >= STALL_TIME)
        || !upgrade::awaited_standbys(view, cluster).is_empty()
    {
        return None;
    }
    if key.standbys.is_empty() && !state.key_indeterminate {
        // No query shows whether the last reload has worked, so it is repeated.
        return Some(
            SyncStep { write: Some(Write::Parameter(SyncNames::off())), notes: Vec::new() }.rate_limited(view),
        );
    }
    let fast_failover = FastFailover { revoked: key.fast_failover.revoked.clone(), ..FastFailover::default() };
    let sync = SyncState { quorum: 0, standbys: Vec::new(), fast_failover, ..key.clone() };
    let note = Note::warning("A standby is lost and PostgreSQL cannot be queried: removing all standbys from /sync");
    Some(SyncStep {
        write: Some(Write::Key { sync, expected_version: Some(cluster.sync_version()) }),
        notes: vec![note],
    })
}

/// Whether fewer standbys in `/sync` are running than this primary's commits need.
pub fn commits_wait(view: &View<'_>, cluster: &Cluster) -> bool {
    own_key(view, cluster).is_some_and(|key| {
        let needed = key.standbys.len().saturating_sub(key.quorum as usize);
        running(cluster, &key.standbys) < needed.max(usize::from(view.settings.synchronous_mode_strict))
    })
}

/// A promotion that has not ended may fail, and the standbys must then still be electable.
fn own_key<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c SyncState> {
    let key = super::active(view.settings, cluster)?;
    (view.is_primary()
        && view.role() == Role::Primary
        && key.leader.as_ref() == Some(&view.me.name)
        && !cluster.is_sync_outdated())
    .then_some(key)
}

fn running<'n>(cluster: &Cluster, names: impl IntoIterator<Item = &'n MemberName>) -> usize {
    names.into_iter().filter(|name| cluster.member(name).is_some_and(candidates::is_eligible)).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::fixture::Fixture;
    use crate::cases::parse::live;
    use crate::types::state::StateUpdate;

    fn probe(fixture: &mut Fixture) {
        fixture.state.sync.proof.observe(live(&mut fixture.facts));
    }

    /// A primary whose parameter is in force.
    fn primary(lines: &[&str]) -> Fixture {
        let mut fixture = Fixture::default();
        let base = ["me a: primary tl 1 at 0/5000", "leader: a", "settings: synchronous_mode on"];
        base.iter().chain(lines).for_each(|line| fixture.apply(line));
        (0..2).for_each(|_| probe(&mut fixture));
        assert!(fixture.state.sync.proof.is_in_force());
        fixture
    }

    #[test]
    fn a_parameter_that_is_set_without_a_query_voids_the_proof() {
        let mut fixture = primary(&["sender b: sync at 0/5000", "commits: wait for b"]);
        let b = MemberName::new("b");
        assert!(fixture.state.sync.proof.is_ready(&b));
        fixture.apply("state: query failed first 10 s ago");
        fixture.state.apply(&StateUpdate::SyncNamesRequested(SyncNames::off()), fixture.now);
        // The next answer shows the old value, but commits may not have waited meanwhile.
        probe(&mut fixture);
        assert!(!fixture.state.sync.proof.is_ready(&b) && !fixture.state.sync.proof.is_in_force());
    }

    #[test]
    fn a_standby_that_was_requested_after_the_last_answer_is_dropped() {
        let mut fixture = primary(&["sync: a with no standbys", "state: checkpoint done"]);
        fixture.apply("me a: unreachable role primary");
        fixture.apply("state: query failed first 10 s ago");
        fixture.apply("state: sync names requested b");
        let output = fixture.run();
        assert!(output.iter().any(|line| line.contains("clear synchronous_standby_names")), "{output:#?}");
    }
}

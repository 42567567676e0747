//! Invariant: any member that `/sync` allows to be promoted has every acknowledged commit. For that, every set of
//! members that can elect a leader must include one that confirmed the commit.

use std::collections::BTreeSet;

use tamada_model::{MemberName, SyncNames, SyncState};
use tamada_wire::keys;

use super::one_primary::intervention_grace_period;
use super::{CheckResult, Violation};
use crate::dcs::{Changed, Changes};
use crate::script::Script;
use crate::world::World;
use crate::{Host, Moment};

#[derive(Debug, Default)]
pub struct SyncKey {
    /// Manually promoted members whose `synchronous_standby_names` does not match the key yet.
    promoted_manually: BTreeSet<Host>,
    /// Members that were the leader while synchronous mode was off and have not written the key since, so that it is
    /// outdated.
    stale_key_leaders: BTreeSet<Host>,
    /// The script lets operators turn synchronous mode off.
    sync_may_be_disabled: bool,
    /// A restore of the DCS brings back an old key. The leader has until then to correct it.
    restored_until: Option<Moment>,
}

impl SyncKey {
    pub fn new(script: &Script) -> Self {
        Self { sync_may_be_disabled: script.may_disable_sync(), ..Self::default() }
    }

    /// Commits on such a primary are asynchronous until its agent has set `synchronous_standby_names`.
    pub fn on_manual_promotion(&mut self, host: Host) {
        self.promoted_manually.insert(host);
    }

    pub fn on_dcs_data_lost(&mut self, world: &World) {
        self.restored_until = Some(world.now + intervention_grace_period(world));
    }

    pub fn dcs_changed(&mut self, changes: &Changes, world: &World) -> CheckResult {
        if self.sync_may_be_disabled && !world.is_synchronous() {
            let holder = world.lock_holder();
            // This includes a primary that runs without the lock in failsafe mode.
            self.stale_key_leaders
                .extend(world.hosts().filter(|host| holder == Some(*host) || world.pg.is_writable(*host)));
        }
        if changes.has(Changed::Sync) { self.check(world) } else { Ok(()) }
    }

    pub fn check(&mut self, world: &World) -> CheckResult {
        let Some(text) = world.dcs.raw(keys::SYNC) else { return Ok(()) };
        let key = keys::parse_sync(text.as_bytes());
        let Some(leader) = key.leader.clone() else { return Ok(()) };
        let Some(host) = world.lock_holder() else { return Ok(()) };
        if !world.pg.is_writable(host) {
            return Ok(());
        }
        let parameter = world.pg.sync_names(host).to_model();
        if overlap(world.pg.member_of(host), &parameter, &key) {
            if leader.as_str() == world.pg.member_name(host) {
                self.promoted_manually.remove(&host);
                // The exemption ends once the leader has read that synchronous mode is on again.
                let is_aware = world.is_synchronous() && world.has_newest_config(host);
                self.stale_key_leaders.retain(|other| *other != host || !is_aware);
            }
            return Ok(());
        }
        // In pause, a manual failover may give the lock to a primary that was left running. The key names the former
        // leader until the new one rewrites it.
        let is_wanted = world.won_by_manual_failover(host) && leader.as_str() != world.pg.member_name(host);
        let is_restored = self.restored_until.is_some_and(|until| world.now < until);
        if self.promoted_manually.contains(&host) || self.stale_key_leaders.contains(&host) || is_wanted || is_restored
        {
            return Ok(());
        }
        let why = format!(
            "commits on {} wait for {parameter}, but /sync is {text}: the two quorums need not overlap",
            host.name()
        );
        Err(Violation::new("sync key is safe", why))
    }
}

/// Whether every commit quorum must intersect every election quorum.
fn overlap(host: Host, parameter: &SyncNames, key: &SyncState) -> bool {
    let primary = MemberName::new(host.name());
    let together: BTreeSet<&MemberName> =
        key.standbys.iter().chain(&key.leader).chain(&parameter.names).chain([&primary]).collect();
    key.standbys.is_empty() || together.len() <= key.quorum as usize + parameter.count as usize + 1
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{A, B, C, healthy};
    use super::*;
    use crate::postgres::SyncNames;

    fn check(key: &str, names: SyncNames) -> CheckResult {
        let mut world = healthy();
        world.dcs.put_raw("sync", key, world.now);
        world.pg.set_sync_names(A, names, world.now);
        SyncKey::default().check(&world)
    }

    const BY_PRIORITY: &str = r#"{"leader": "a", "sync_standby": "b"}"#;
    const BY_QUORUM: &str = r#"{"leader": "a", "quorum": 1, "sync_standby": "b,c"}"#;

    #[test]
    fn commits_must_wait_for_the_listed_standbys() {
        assert_eq!(check(BY_PRIORITY, SyncNames::First(1, vec![B])), Ok(()));
        assert!(check(BY_PRIORITY, SyncNames::Nobody).is_err());
        assert!(check(BY_PRIORITY, SyncNames::First(1, vec![C])).is_err());
        assert_eq!(check(r#"{"leader": "a"}"#, SyncNames::First(1, vec![B])), Ok(()));
    }

    #[test]
    fn commit_quorum_must_overlap_the_election_quorum() {
        assert_eq!(check(BY_QUORUM, SyncNames::Any(1, vec![B, C])), Ok(()));
        assert_eq!(check(BY_QUORUM, SyncNames::Any(1, vec![B])), Ok(()));
        assert!(check(&BY_QUORUM.replace('1', "0"), SyncNames::Any(1, vec![B, C])).is_err());
    }
}

//! The leader's part: it enables the protocol in `/sync`, removes a mark, and forgets revoked leaders that have stopped.

use tamada_model::{Cluster, FastFailover, KeyVersion, Live, MemberName, Role, SyncState};

use crate::rules::synchronous::quorum::{Names, sets_overlap};
use crate::rules::synchronous::{self, SyncStep, Write};
use crate::types::decision::Note;
use crate::types::view::View;

/// Adds the protocol's fields to a running primary's next write of the key, or writes the key for their sake.
pub fn with_fields(view: &View<'_>, cluster: &Cluster, live: &Live, mut step: SyncStep) -> SyncStep {
    let Some(key) = &cluster.sync else { return step };
    let before = &key.value.fast_failover;
    if !view.settings.fast_failover && *before == FastFailover::default() {
        return step;
    }
    let is_ours = key.value.leader.as_ref() == Some(&view.me.name);
    let mut sync = match &step.write {
        Some(Write::Key { sync, .. }) => sync.clone(),
        None if is_ours => key.value.clone(),
        Some(Write::Parameter(_) | Write::DeleteKey(_)) | None => return step,
    };
    let revoked = before.revoked.iter().filter(|name| **name != view.me.name && may_still_lead(cluster, name));
    let config = checked_config(view, cluster, live, &sync);
    sync.fast_failover = FastFailover { config, revoking: false, revoked: revoked.cloned().collect() };
    if before.revoking {
        step.notes.push(Note::warning("Cancelling a fast failover: a standby got no answer from this host"));
    }
    if step.write.is_some() || sync != key.value {
        step.write = Some(Write::Key { sync, expected_version: Some(key.version.clone()) });
    }
    step
}

/// The version of `/config` to record, if the standbys that can elect by `sync` can also block every commit.
///
/// While the parameter changes, the recorded version stays. Under that configuration the leader sets only values that
/// are safe for the key.
fn checked_config(view: &View<'_>, cluster: &Cluster, live: &Live, sync: &SyncState) -> Option<KeyVersion> {
    let (parameter, voters) = (&live.synchronous.names, sync.standbys.iter().cloned().collect::<Names>());
    let can_block = !voters.is_empty()
        && !parameter.names.contains(&MemberName::new("*"))
        && sets_overlap(sync.quorum as usize, &voters, parameter.count as usize, &parameter.names);
    let is_wanted = view.settings.fast_failover_obstacle().is_none()
        && cluster.members.values().all(|member| member.supports_fast_failover);
    if !can_block || !is_wanted {
        return None;
    }
    match view.state.sync.proof.is_in_force() {
        true => cluster.config.as_ref().map(|key| key.version.clone()),
        false => sync.fast_failover.config.clone(),
    }
}

/// A takeover requires the role `primary` in the leader's member key, so `replica` shows a later restart. Without that
/// key its lease has ended, unless failsafe mode extends it.
fn may_still_lead(cluster: &Cluster, name: &MemberName) -> bool {
    match cluster.member(name) {
        Some(member) => !(member.is_running() && member.role == Some(Role::Replica)),
        None => cluster.failsafe.as_ref().is_some_and(|members| members.contains_key(name)),
    }
}

/// The member that has replaced this one by a takeover. The lock can name this member again nevertheless: a late
/// request gets it if the successor has failed meanwhile.
pub fn successor<'c>(view: &View<'_>, cluster: &'c Cluster) -> Option<&'c MemberName> {
    synchronous::active(view.settings, cluster)?.leader.as_ref().filter(|_| cluster.is_revoked(&view.me.name))
}

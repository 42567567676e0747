//! Lets a leader whose WAL disk hangs hand over although `/sync` lists no standby.
//!
//! A standby normally enters the key after it has entered `synchronous_standby_names`, which needs the disk. But while
//! that disk completes no flush, no commit is acknowledged, so a standby with all flushed WAL has every commit. The key
//! is written only after the fencing, and only if the disk has hung throughout.

use tamada_model::{Awaited, Cluster, SyncState, Versioned};

use crate::rules::{stall, synchronous};
use crate::types::view::View;

/// This leader's empty `/sync` key with the standbys added that have every commit; `None` if none is known to.
pub fn completed_key(view: &View<'_>, cluster: &Cluster) -> Option<Versioned<SyncState>> {
    let is_empty =
        |key: &&Versioned<SyncState>| key.value.leader.as_ref() == Some(&view.me.name) && key.value.standbys.is_empty();
    let key = cluster.sync.as_ref().filter(is_empty).filter(|_| synchronous::is_on(view.settings))?;
    let (complete, facts) = (view.state.sync.complete.as_ref()?, view.postgres());
    // The hang must have begun well before that probe, which took some time itself.
    let required = facts.observed_at.since(complete.probed_at) + stall::threshold(view.settings);
    let has_hung_throughout = facts.overdue.iter().any(|check| {
        check.waited >= required && matches!(&check.awaited, Awaited::Flush(directory) if directory.ends_with("pg_wal"))
    });
    let value = SyncState { quorum: 0, standbys: complete.names.iter().cloned().collect(), ..key.value.clone() };
    has_hung_throughout.then(|| Versioned { version: key.version.clone(), value })
}

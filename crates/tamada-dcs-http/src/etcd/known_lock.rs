//! Decides what to do about the leader lock after etcd was restored from a backup, wiped or replaced.
//!
//! The new data says nothing about who holds the lock: the key may be missing, or name a member that was the leader when
//! the backup was taken. The lease from before the restore still counts.

use tamada_dcs_port::local_state::LocalState;
use tamada_model::Mono;

use super::stale_response::Reset;

/// What this member knew about the leader lock before a reset.
#[derive(Default)]
pub struct KnownLock {
    /// The last reset after which the lock was recovered.
    epoch: u64,
    leader: Option<Vec<u8>>,
    /// The end of this member's lease on the lock.
    held_until: Option<Mono>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Recovery {
    /// This member's lease is still running. It writes its name into the key, and stays primary.
    Reclaim,
    /// The key names the leader that this member knew, or every old lease has expired.
    Trust,
    /// Operations fail with this reason. The member keeps its member key alive, so that the leader race includes it.
    Wait(String),
    /// The restored key has this member's name. Treating it as the lock would promote the member without a leader race.
    DeleteOwnKey,
}

impl KnownLock {
    pub fn acquired(&mut self, local: &LocalState, held_until: Mono) {
        (self.leader, self.held_until) = (Some(local.name()), Some(held_until));
    }

    /// Records the leader that a read of the cluster shows.
    pub fn saw(&mut self, local: &LocalState, leader: Option<&[u8]>) {
        if !leader.is_some_and(|leader| local.is_me(leader)) {
            self.held_until = None;
        }
        self.leader = leader.map(<[u8]>::to_vec);
    }

    pub fn is_recovered(&self, reset: Reset) -> bool {
        self.epoch == reset.epoch
    }

    pub fn set_recovered(&mut self, reset: Reset) {
        self.epoch = reset.epoch;
    }

    /// `found` is the value of the leader key in the new data, and the revision of its last change.
    pub fn recovery(&self, local: &LocalState, found: Option<(&[u8], i64)>, reset: Reset, now: Mono) -> Recovery {
        if local.is_leading() && self.held_until.is_some_and(|until| now < until) {
            return Recovery::Reclaim;
        }
        let left = now.until(reset.old_leases_end);
        match found {
            Some((name, _)) if !local.is_me(name) && Some(name) == self.leader.as_deref() => Recovery::Trust,
            _ if !left.is_zero() => Recovery::Wait(format!(
                "etcd was restored or replaced; waiting up to {:.0} s for the leader to write its lock again, or for its \
                 lease to expire",
                left.as_secs_f64().ceil()
            )),
            Some((name, revision)) if local.is_me(name) && revision <= reset.revision => Recovery::DeleteOwnKey,
            Some(_) | None => Recovery::Trust,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tamada_model::{DcsScope, DcsTimeouts};

    use super::*;

    #[test]
    fn the_lease_from_before_the_reset_still_counts() {
        let (at, ttl) = (|seconds| Mono::new(Duration::from_secs(seconds)), Duration::from_secs(30));
        let timeouts = DcsTimeouts { ttl, lock_ttl: ttl, retry_timeout: ttl };
        let local = LocalState::new(DcsScope { base: "/s/c".into(), name: "a".into(), timeouts });
        let reset = Reset { epoch: 1, revision: 5, old_leases_end: at(40) };
        let decide = |known: &KnownLock, found: Option<(&str, i64)>, now| {
            known.recovery(&local, found.map(|(name, revision)| (name.as_bytes(), revision)), reset, at(now))
        };
        let mut known = KnownLock::default();
        local.set_leading(true);
        known.acquired(&local, at(20));
        assert_eq!(decide(&known, Some(("b", 3)), 19), Recovery::Reclaim);
        assert!(matches!(decide(&known, Some(("a", 3)), 20), Recovery::Wait(_)));
        assert_eq!(decide(&known, Some(("a", 3)), 40), Recovery::DeleteOwnKey);
        known.saw(&local, Some(b"b"));
        assert_eq!(decide(&known, Some(("b", 6)), 19), Recovery::Trust);
        assert!(matches!(decide(&known, Some(("c", 3)), 19), Recovery::Wait(_)));
        assert!(matches!(decide(&known, None, 39), Recovery::Wait(_)));
        assert_eq!(decide(&known, None, 40), Recovery::Trust);
    }
}

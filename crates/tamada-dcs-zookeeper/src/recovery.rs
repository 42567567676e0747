//! The leader lock after ZooKeeper was wiped, restored or replaced.
//!
//! The new data says nothing about who holds the lock, and the lease from before still counts. So the member whose lease
//! is running writes its lock again. Any other member waits until the leader that it knew has done so, or until every
//! old lease has ended.

use tamada_dcs_port::DcsError;
use tamada_model::Mono;
use tamada_net::clock::mono;

use crate::backend::ZooKeeper;
use crate::data_loss::Reset;
use crate::locked;
use crate::protocol::Node;

/// What this member knew about the lock before a reset.
#[derive(Default)]
pub struct KnownLock {
    /// The last epoch in which the lock could be trusted.
    epoch: u64,
    leader: Option<Vec<u8>>,
    /// When that leader's lock was created, on ZooKeeper's clock.
    ctime: i64,
    /// The end of this member's lease on the lock.
    held_until: Option<Mono>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Recovery {
    Trusted,
    /// This member's lease is running, so it replaces whatever the lock names.
    Reclaim,
    Wait(DcsError),
}

impl ZooKeeper {
    /// Decides whether to trust the lock as it was read in this epoch.
    pub(crate) fn assess_lock(&self, epoch: u64, lock: Option<&Node>) -> Recovery {
        let reset = locked(&self.data_loss).last_reset();
        if reset.is_some_and(|reset| reset.epoch != epoch) {
            return Recovery::Wait(DcsError::Unreachable("ZooKeeper lost its data during the request".to_owned()));
        }
        locked(&self.known_lock).assess(reset, lock, &self.local.name(), mono())
    }
}

impl KnownLock {
    pub fn held(&mut self, epoch: u64, me: Vec<u8>, until: Mono) {
        *self = Self { epoch, leader: Some(me), ctime: 0, held_until: Some(until) };
    }

    pub fn released(&mut self) {
        self.held_until = None;
    }

    fn assess(&mut self, reset: Option<Reset>, lock: Option<&Node>, me: &[u8], now: Mono) -> Recovery {
        let name = lock.map(|node| &node.value[..]);
        if let Some(reset) = reset.filter(|reset| reset.epoch != self.epoch) {
            if self.held_until.is_some_and(|until| now < until) {
                return Recovery::Reclaim;
            }
            let names_known_leader = name.is_some() && name != Some(me) && name == self.leader.as_deref();
            // A restored lock does not count: it expires after the backup's ttl, which may be shorter than the lease.
            let is_rewritten = names_known_leader && lock.is_some_and(|node| node.stat.ctime > self.ctime);
            // A restored lock in this member's name would promote it without a leader race. It expires by itself.
            let is_own_restored = name == Some(me) && lock.is_some_and(|node| node.stat.czxid <= reset.zxid);
            if is_own_restored || (now < reset.old_leases_end && !is_rewritten) {
                return Recovery::Wait(DcsError::Unreachable(format!(
                    "ZooKeeper has lost its data; waiting up to {:.0} s for the leader to write its lock again, or for \
                     its lease to expire",
                    now.until(reset.old_leases_end).as_secs_f64().ceil().max(1.0)
                )));
            }
            self.epoch = reset.epoch;
        }
        self.held_until.take_if(|_| name != Some(me));
        self.leader = name.map(<[u8]>::to_vec);
        self.ctime = lock.map_or(0, |node| node.stat.ctime);
        Recovery::Trusted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::Stat;

    fn at(second: u64) -> Mono {
        Mono::new(Duration::from_secs(second))
    }

    #[test]
    fn after_a_reset_only_a_running_lease_or_the_known_leader_ends_the_wait_early() {
        let reset = Some(Reset { epoch: 1, zxid: 10, old_leases_end: at(30) });
        // The member is a. The columns: known leader, end of a's lease, lock with czxid and ctime, now, expected.
        for (known, held_until, lock, now, expected) in [
            ("a", Some(20), None, 10, "Reclaim"),
            ("a", Some(20), Some(("b", 5)), 10, "Reclaim"),
            ("a", Some(20), None, 20, "Wait"),
            ("b", None, None, 29, "Wait"),
            ("b", None, Some(("c", 5)), 29, "Wait"),
            ("b", None, Some(("b", 5)), 29, "Wait"),
            ("b", None, Some(("b", 9)), 1, "Trusted"),
            ("b", None, Some(("b", 11)), 1, "Trusted"),
            ("b", None, None, 30, "Trusted"),
            ("b", None, Some(("a", 5)), 31, "Wait"),
        ] {
            let mut state =
                KnownLock { epoch: 0, leader: Some(known.into()), ctime: 5, held_until: held_until.map(at) };
            let node = lock.map(|(name, czxid): (&'static str, _)| Node {
                value: name.into(),
                stat: Stat { czxid, ctime: czxid, ..Stat::default() },
            });
            let decided = format!("{:?}", state.assess(reset, node.as_ref(), b"a", at(now)));
            assert!(decided.starts_with(expected), "{known} {held_until:?} {lock:?} {now}: {decided}");
        }
    }
}

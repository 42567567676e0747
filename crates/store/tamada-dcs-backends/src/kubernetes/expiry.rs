//! Decides who holds the leader lock, from the records that this client has seen.
//!
//! The holder writes a new record with each renewal. A record lasts for its `ttl` from the moment at which this client
//! first saw it. That is after the holder sent it, so the holder's lease always ends first, and no two clocks are
//! compared. Patroni counts in the same way.

use std::time::Duration;

use tamada_dcs::Reset;
use tamada_model::{KeyVersion, Mono};

use crate::kubernetes::annotations::version_of;
use crate::kubernetes::object::Object;

pub const HOLDER: &str = "leader";
pub const ACQUIRE_TIME: &str = "acquireTime";
pub const RENEW_TIME: &str = "renewTime";
pub const TTL: &str = "ttl";
pub const TRANSITIONS: &str = "transitions";

/// The lock's annotations. An absent one is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    pub holder: String,
    /// Identifies the holder's tenure.
    pub acquire_time: String,
    pub renew_time: String,
    pub ttl: String,
    pub transitions: String,
}

impl Record {
    pub fn of(object: Option<&Object>) -> Self {
        let text = |name| object.and_then(|object| object.annotation(name)).unwrap_or_default().to_owned();
        Self {
            holder: text(HOLDER),
            acquire_time: text(ACQUIRE_TIME),
            renew_time: text(RENEW_TIME),
            ttl: text(TTL),
            transitions: text(TRANSITIONS),
        }
    }

    /// The version of the `leader` key. A renewal does not change it.
    pub fn version(&self) -> KeyVersion {
        version_of((&self.holder, &self.acquire_time))
    }

    fn ttl(&self, default: Duration) -> Duration {
        let seconds = self.ttl.trim().parse::<u32>().ok().filter(|seconds| *seconds > 0);
        seconds.map_or(default, |seconds| Duration::from_secs(seconds.into()))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Lock {
    pub record: Record,
    pub expires_at: Mono,
}

/// The circumstances in which the leader object was seen.
#[derive(Clone, Copy)]
pub struct Sighting {
    /// After the response arrived.
    pub now: Mono,
    /// For a record without a usable `ttl`.
    pub default_ttl: Duration,
    /// How long ago the record was written at least.
    pub age: Duration,
}

#[derive(Default)]
pub struct LockObserver {
    /// The UID and the revision of the leader object.
    object: Option<(String, u64)>,
    stored: Lock,
    /// The last time that the object was deleted or restored while it named a holder.
    pub reset: Reset,
}

impl LockObserver {
    /// Returns whether the object has been deleted or restored since it was last seen with a holder.
    pub fn observe(&mut self, object: Option<&Object>, sighting: Sighting) -> bool {
        let Sighting { now, default_ttl, age } = sighting;
        // A restore of etcd lowers the revision. A restore through the API creates an object with a new UID.
        let is_loss = self.object.as_ref().is_some_and(|(uid, revision)| {
            object.is_none_or(|object| object.uid != *uid || object.revision < *revision)
        });
        self.object = object.map(|object| (object.uid.clone(), object.revision));
        let is_reset = is_loss && !self.stored.record.holder.is_empty();
        if is_reset {
            self.reset = self.reset.next(now + self.stored.record.ttl(default_ttl).max(default_ttl));
        }
        let record = Record::of(object);
        if is_loss || record != self.stored.record {
            self.stored = Lock { expires_at: now + record.ttl(default_ttl).saturating_sub(age), record };
        }
        is_reset
    }

    /// The lock, if a member holds it.
    pub fn held(&self, now: Mono) -> Option<&Lock> {
        Some(&self.stored).filter(|lock| !lock.record.holder.is_empty() && now < lock.expires_at)
    }

    /// The record that the leader object has, even if it has expired.
    pub fn stored(&self) -> &Record {
        &self.stored.record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono::new(Duration::from_secs(seconds))
    }

    fn object(revision: u64, holder: &str, renewal: &str, ttl: &str) -> Object {
        let annotations = [(HOLDER, holder), (RENEW_TIME, renewal), (TTL, ttl)];
        let annotations = annotations.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Object { uid: "first".into(), revision, annotations, ..Object::default() }
    }

    /// Shows each state to a client at its second, and returns the holder and the end of its lock.
    fn lock_after<const N: usize>(states: [(u64, Option<Object>); N]) -> Option<(String, Mono)> {
        let mut observer = LockObserver::default();
        for (second, object) in &states {
            let (now, default_ttl) = (at(*second), Duration::from_secs(30));
            observer.observe(object.as_ref(), Sighting { now, default_ttl, age: Duration::ZERO });
        }
        let lock = observer.held(at(states[N - 1].0))?;
        assert!(observer.held(lock.expires_at).is_none_or(|next| next.record != lock.record));
        Some((lock.record.holder.clone(), lock.expires_at))
    }

    fn held(holder: &str, until: u64) -> Option<(String, Mono)> {
        Some((holder.to_owned(), at(until)))
    }

    #[test]
    fn a_record_lasts_from_when_it_was_first_seen() {
        let first = (100, Some(object(1, "a", "1", "10")));
        assert_eq!(lock_after([first.clone(), (105, Some(object(2, "a", "1", "10")))]), held("a", 110));
        assert_eq!(lock_after([first.clone(), (105, Some(object(2, "a", "2", "10")))]), held("a", 115));
        assert_eq!(lock_after([first, (105, Some(object(2, "", "1", "10")))]), None);
    }

    #[test]
    fn an_unusable_ttl_counts_as_the_clusters() {
        for ttl in ["", "0", "-1", "ten", "99999999999999999999"] {
            assert_eq!(lock_after([(100, Some(object(1, "a", "1", ttl)))]), held("a", 130), "{ttl}");
        }
    }

    #[test]
    fn the_loss_of_an_object_with_a_holder_is_a_reset_for_the_longest_ttl() {
        let recreated = Object { uid: "second".into(), ..object(6, "b", "0", "10") };
        for (holder, ttl, after, ends) in [
            ("a", "10", None, Some(130)),
            ("a", "60", Some(object(4, "a", "0", "10")), Some(160)),
            ("a", "10", Some(recreated), Some(130)),
            ("", "10", None, None),
        ] {
            let sighting = Sighting { now: at(100), default_ttl: Duration::from_secs(30), age: Duration::ZERO };
            let mut observer = LockObserver::default();
            observer.observe(Some(&object(5, holder, "1", ttl)), sighting);
            observer.observe(after.as_ref(), sighting);
            assert_eq!(observer.reset, ends.map_or(Reset::default(), |ends| Reset::default().next(at(ends))));
        }
    }

    #[test]
    fn a_loss_is_reported_once_even_if_the_holder_has_written_its_lock_again() {
        let sighting = Sighting { now: at(1), default_ttl: Duration::ZERO, age: Duration::ZERO };
        let (first, mut observer) = (object(5, "a", "1", "10"), LockObserver::default());
        let second = Object { uid: "second".into(), ..object(1, "a", "2", "10") };
        let states = [Some(&first), Some(&second), Some(&second), None, None];
        assert_eq!(states.map(|object| observer.observe(object, sighting)), [false, true, false, true, false]);
    }
}

//! Decides who holds the leader lock, from the records that this client has seen.
//!
//! The holder writes a new record with each renewal. A record lasts for its `ttl` from the moment at which this client
//! first saw it. That is after the holder sent it, so the holder's lease always ends first, and no two clocks are
//! compared. Patroni counts in the same way.

use std::time::Duration;

use tamada_model::{KeyVersion, Mono};

use crate::annotations::version_of;
use crate::object::Object;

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
pub struct Sighting<'a> {
    /// After the response arrived.
    pub now: Mono,
    pub me: &'a str,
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
    /// The lock from before the object was deleted or restored. Its holder did not release it and may still be the
    /// primary, so it counts until it expires or the object names that holder again.
    lost: Option<Lock>,
}

impl LockObserver {
    /// Returns whether the object has been deleted or restored since it was last seen.
    pub fn observe(&mut self, object: Option<&Object>, sighting: Sighting) -> bool {
        let Sighting { now, me, default_ttl, age } = sighting;
        // A restore of etcd lowers the revision. A restore through the API creates an object with a new UID.
        let is_loss = self.object.as_ref().is_some_and(|(uid, revision)| {
            object.is_none_or(|object| object.uid != *uid || object.revision < *revision)
        });
        self.object = object.map(|object| (object.uid.clone(), object.revision));
        let record = Record::of(object);
        if !is_loss && record == self.stored.record {
            return false;
        }
        let expires_at = now + record.ttl(default_ttl).saturating_sub(age);
        let previous = std::mem::replace(&mut self.stored, Lock { record, expires_at });
        let earlier = self.lost.take().filter(|lost| now < lost.expires_at);
        let Some(mut lost) = earlier.or((is_loss && !previous.record.holder.is_empty()).then_some(previous)) else {
            return is_loss;
        };
        // Another member may have renewed its lock after this client last saw it.
        if is_loss && lost.record.holder != me {
            lost.expires_at = now + lost.record.ttl(default_ttl);
        }
        if lost.record.holder == self.stored.record.holder {
            self.stored.expires_at = self.stored.expires_at.max(lost.expires_at);
        } else {
            self.lost = Some(lost);
        }
        is_loss
    }

    /// The lock, if a member holds it.
    pub fn held(&self, now: Mono) -> Option<&Lock> {
        self.lost.iter().chain([&self.stored]).find(|lock| !lock.record.holder.is_empty() && now < lock.expires_at)
    }

    /// The record that the leader object has, even if it has expired.
    pub fn stored(&self) -> &Record {
        &self.stored.record
    }

    /// For a loss that this client has caused or accepted.
    pub fn forget_lost(&mut self) {
        self.lost = None;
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

    /// Shows each state to the member `me` at its second, and returns the holder and the end of its lock.
    fn lock_after<const N: usize>(states: [(u64, Option<Object>); N]) -> Option<(String, Mono)> {
        let mut observer = LockObserver::default();
        for (second, object) in &states {
            let (now, default_ttl) = (at(*second), Duration::from_secs(30));
            observer.observe(object.as_ref(), Sighting { now, me: "me", default_ttl, age: Duration::ZERO });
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
    fn a_lock_outlasts_the_loss_of_its_object() {
        let first = (100, Some(object(5, "a", "1", "10")));
        assert_eq!(lock_after([first.clone(), (120, None)]), held("a", 130));
        let restored = Some(object(4, "me", "0", "10"));
        assert_eq!(lock_after([first, (105, restored.clone()), (106, restored)]), held("a", 115));
    }

    #[test]
    fn only_its_holder_or_its_expiry_ends_a_lost_lock() {
        let first = || (100, Some(object(5, "a", "1", "10")));
        let new = |revision, holder, ttl| Some(Object { uid: "second".into(), ..object(revision, holder, "0", ttl) });
        assert_eq!(lock_after([first(), (105, new(6, "me", "10"))]), held("a", 115));
        assert_eq!(lock_after([first(), (105, None), (106, new(6, "me", "10"))]), held("a", 115));
        assert_eq!(lock_after([first(), (105, new(6, "c", "10")), (106, new(7, "", "10"))]), held("a", 115));
        assert_eq!(lock_after([first(), (105, new(6, "", "10")), (106, None)]), held("a", 116));
        assert_eq!(lock_after([first(), (105, new(6, "a", "2"))]), held("a", 115));
        assert_eq!(lock_after([first(), (105, None), (106, new(6, "a", "10")), (107, new(7, "", "10"))]), None);
        assert_eq!(
            lock_after([first(), (105, None), (106, new(6, "c", "20")), (115, new(6, "c", "20"))]),
            held("c", 126)
        );
    }

    #[test]
    fn a_loss_is_reported_once_even_if_the_holder_has_written_its_lock_again() {
        let sighting = Sighting { now: at(1), me: "me", default_ttl: Duration::ZERO, age: Duration::ZERO };
        let (first, mut observer) = (object(5, "a", "1", "10"), LockObserver::default());
        let second = Object { uid: "second".into(), ..object(1, "a", "2", "10") };
        let states = [Some(&first), Some(&second), Some(&second), None, None];
        assert_eq!(states.map(|object| observer.observe(object, sighting)), [false, true, false, true, false]);
    }

    #[test]
    fn the_loss_of_the_object_does_not_extend_this_members_lock() {
        assert_eq!(lock_after([(100, Some(object(5, "me", "1", "10"))), (105, None)]), held("me", 110));
    }
}

//! The leader lock: five annotations of the leader object.
//!
//! A takeover is conditional on the revision whose record has expired, so it fails if the holder has renewed. `status`,
//! `failsafe` and the Service's address are in the same object, and change together with the lock.

use std::time::Duration;

use tamada_dcs::kv::{Intent, LockOps};
use tamada_dcs::local_state::PendingWrites;
use tamada_dcs::{Grant, LockResult, Reset, WriteResult};
use tamada_model::{ShutdownPosition, Wall};
use tamada_os::clock::mono;
use tamada_wire::keys::{RENEWAL, STATUS, parse_status, status_json};
use tamada_wire::time::ZonedTime;

use crate::http::{ApiError, Deadline};
use crate::kubernetes::annotations::{self, Patch};
use crate::kubernetes::backend::Kubernetes;
use crate::kubernetes::expiry::{ACQUIRE_TIME, HOLDER, RENEW_TIME, Record, TRANSITIONS, TTL};
use crate::kubernetes::names::Place;
use crate::kubernetes::update::{Basis, Change, Plan, write_result};

/// The last lock that this client has tried to write.
pub struct Tenure {
    acquire_time: String,
    /// The record that it was to replace. A second attempt to replace that record has the same `acquireTime`, so that
    /// the client recognizes its lock whichever attempt is applied.
    replaces: Record,
}

impl LockOps for Kubernetes {
    async fn lock(&self, intent: Intent, pending: &mut PendingWrites, deadline: Deadline) -> LockResult {
        let refusal = match self.claim(intent, pending, true, deadline).await {
            Err(error) if intent == Intent::Renew && matches!(error.status, Some(413 | 422)) => error,
            result => return result.unwrap_or_else(ApiError::into_result),
        };
        // An oversized `status` or an invalid address must not cost the leader its lock.
        self.local.log_status_not_written(&refusal.error.to_string());
        pending.clear_status();
        let result = self.claim(intent, pending, false, deadline).await;
        result.unwrap_or_else(|error| error.after_write(refusal.maybe_applied).into_result())
    }

    fn last_reset(&self) -> Reset {
        self.state().lock.reset
    }

    /// Also releases a record that has expired, so that a client that has not been counting sees the lock free.
    async fn release(&self, last: Option<ShutdownPosition>, renewal: &str, deadline: Deadline) -> WriteResult {
        let reset = self.last_reset();
        let plan = |Basis { state, object, maybe_applied }: Basis| {
            if state.lock.reset != reset {
                return if maybe_applied { Plan::Applied } else { Plan::Conflict };
            }
            let Some(object) = object.filter(|_| state.lock.stored().holder == self.me) else {
                return if maybe_applied { Plan::Applied } else { Plan::Conflict };
            };
            let mut annotations = Patch::from_iter([(HOLDER.to_owned(), ().into())]);
            annotations.extend(annotations::write(RENEWAL, Some(renewal)));
            if let Some(last) = last {
                let status =
                    parse_status(&annotations::read(STATUS, object).map(|item| item.value).unwrap_or_default());
                annotations.extend(annotations::write(STATUS, Some(&status_json(&status.ended(last)))));
            }
            Plan::Write(Change { annotations, subsets: (!object.subsets.is_empty()).then(Vec::new) })
        };
        write_result(self.update(Place::Leader, deadline, plan).await, |object| Record::of(Some(object)).version())
    }
}

impl Kubernetes {
    /// Writes a new record and the `pending` keys. A `Conflict` if another client holds the lock, or if the object
    /// turns out to have been deleted or restored.
    async fn claim(
        &self,
        intent: Intent,
        pending: &PendingWrites,
        with_address: bool,
        deadline: Deadline,
    ) -> Result<LockResult, ApiError> {
        let reset = self.last_reset();
        let keys: Patch = pending.values().flat_map(|(key, value)| annotations::write(key, Some(&value))).collect();
        self.learn_own_address(deadline).await;
        // Patroni reads only whole seconds, and uses its own ttl for anything else.
        let seconds = self.local.times().lock_ttl.as_secs_f64().ceil().max(1.0) as u64;
        let plan = |Basis { state, object, .. }: Basis| {
            let held = state.lock.held(mono()).map(|lock| &lock.record);
            let own = held.filter(|held| held.holder == self.me);
            let tenure = state.tenure.as_ref();
            let is_allowed = match intent {
                Intent::Acquire => {
                    held.is_none() || own.zip(tenure).is_some_and(|(a, b)| a.acquire_time == b.acquire_time)
                }
                Intent::Renew => held.is_none() || own.is_some(),
                Intent::Take => true,
            };
            if !is_allowed || state.lock.reset != reset {
                return Plan::Conflict;
            }
            let stored = state.lock.stored();
            let mut record = next_record(stored, own, &self.me, seconds, tamada_os::clock::now().wall);
            if let Some(tenure) = tenure.filter(|tenure| tenure.replaces == *stored) {
                record.acquire_time.clone_from(&tenure.acquire_time);
            }
            let is_takeover = stored.holder != self.me;
            state.tenure = Some(Tenure { acquire_time: record.acquire_time.clone(), replaces: stored.clone() });
            let mut annotations = keys.clone();
            annotations.extend(record_patch(record));
            let subsets = match with_address {
                true => self.leader_subsets(state.own_pod.as_ref(), object, is_takeover),
                false => (is_takeover && self.names.routes_to_leader).then(Vec::new),
            };
            Plan::Write(Change { annotations, subsets })
        };
        let written = self.update(Place::Leader, deadline, plan).await?;
        Ok(written
            .map_or(WriteResult::Conflict, WriteResult::Done)
            .map(|object| Grant { version: Record::of(Some(&object)).version(), ttl: Duration::from_secs(seconds) }))
    }
}

/// The record that replaces `stored`. `own` is the lock that the member holds already, if any.
fn next_record(stored: &Record, own: Option<&Record>, me: &str, ttl: u64, now: Wall) -> Record {
    let text = |at| ZonedTime::utc(at).format("%Y-%m-%dT%H:%M:%S%.6f%:z");
    // The other members notice a renewal only if the record differs, also when the clock does not advance.
    let renew_time = if text(now) == stored.renew_time { text(Wall::from_micros(now.micros() + 1)) } else { text(now) };
    let transitions = match (own, stored.transitions.parse::<u64>()) {
        (Some(own), _) => own.transitions.parse().unwrap_or(0),
        (None, Ok(count)) => count.saturating_add(u64::from(stored.holder != me)),
        (None, Err(_)) => 0,
    };
    let acquire_time = own.map(|own| own.acquire_time.clone()).filter(|time| !time.is_empty());
    Record {
        holder: me.to_owned(),
        acquire_time: acquire_time.unwrap_or_else(|| renew_time.clone()),
        renew_time,
        ttl: ttl.to_string(),
        transitions: transitions.to_string(),
    }
}

fn record_patch(Record { holder, acquire_time, renew_time, ttl, transitions }: Record) -> Patch {
    [(HOLDER, holder), (ACQUIRE_TIME, acquire_time), (RENEW_TIME, renew_time), (TTL, ttl), (TRANSITIONS, transitions)]
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_continues_the_tenure_and_a_takeover_starts_one() {
        let first = next_record(&Record::default(), None, "a", 29, Wall::from_micros(0));
        assert_eq!((first.renew_time.as_str(), first.transitions.as_str()), ("1970-01-01T00:00:00.000000+00:00", "0"));
        let renewed = next_record(&first, Some(&first), "a", 29, Wall::from_micros(0));
        assert_eq!(renewed, Record { renew_time: "1970-01-01T00:00:00.000001+00:00".into(), ..first.clone() });
        let taken = next_record(&renewed, None, "b", 29, Wall::from_micros(5));
        assert_eq!((&taken.acquire_time, taken.transitions.as_str()), (&taken.renew_time, "1"));
    }
}

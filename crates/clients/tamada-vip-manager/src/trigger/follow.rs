//! Follows a trigger, and publishes whether this host should have the address.
//!
//! Only reads count. The watch merely causes a read at once, and there is one every `interval` besides. The leader key
//! is not rewritten while its member stays the leader, so a recovery from an outage must not depend on an event.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tamada_dcs::{DcsError, RawKey};
use tamada_model::Mono;
use tamada_os::clock::mono;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use super::rest::Rest;
use super::retry::{self, REFUSED_PAUSE};
use super::{Trigger, diagnose};
use crate::ownership::{Facts, Verdict};
use crate::settings::{OnUnreachable, Vip};

/// A key that is absent for this many intervals is reported. It is also absent for a moment in every failover.
const MISSING_INTERVALS: u32 = 3;

struct Follower<'a> {
    vip: &'a Vip,
    trigger: Trigger,
    facts: watch::Sender<Facts>,
    /// The last answer, which is `Some(None)` for a key that does not exist.
    answer: watch::Sender<Option<Option<String>>>,
    key_changed: Notify,
}

pub async fn follow(vip: &Vip, verdict: &watch::Sender<Verdict>) -> Infallible {
    let follower = Follower {
        vip,
        trigger: Trigger::new(&vip.trigger),
        facts: watch::Sender::default(),
        answer: watch::Sender::default(),
        key_changed: Notify::new(),
    };
    tokio::select! {
        never = follower.read_repeatedly() => never,
        never = follower.watch_and_diagnose() => never,
        never = follower.poll_local_member() => never,
        never = follower.decide(verdict) => never,
    }
}

impl Follower<'_> {
    async fn read_repeatedly(&self) -> Infallible {
        let settings = &self.vip.trigger;
        loop {
            let (value, sent_at) = match self.read(settings.read_timeout()).await {
                Ok(answer) => answer,
                Err(error) => {
                    self.failed(&error, None);
                    let failed = |error: &DcsError, previous: &DcsError| self.failed(error, Some(previous));
                    retry::until_answered(error, |limit| self.read(limit), failed).await
                }
            };
            self.answered(&value, sent_at);
            drop(timeout(settings.interval, self.key_changed.notified()).await);
        }
    }

    /// The answer, and when its read was sent.
    async fn read(&self, limit: Duration) -> Result<(Option<String>, Mono), DcsError> {
        let sent_at = mono();
        Ok((self.trigger.read(limit).await?, sent_at))
    }

    fn answered(&self, value: &Option<String>, sent_at: Mono) {
        let key = &self.vip.trigger.key;
        if let Some(since) = self.facts.borrow().failing_since {
            info!("{key} can be read again, after {:.1} s", mono().since(since).as_secs_f64());
        }
        if replace(&self.answer, Some(value.clone())) {
            match (&self.trigger, value) {
                (Trigger::Key(_), Some(value)) => info!("Current value from DCS: {}", value.escape_debug()),
                (Trigger::Rest(_), Some(status)) => info!("GET {key} returns status {status}"),
                (_, None) => info!("{key} does not exist in the DCS"),
            }
        }
        let is_match = value.as_ref() == Some(&self.vip.trigger.value);
        replace(&self.facts, Facts { is_match: Some(is_match), read_at: Some(sent_at), ..Facts::default() });
    }

    /// An outage is logged once. A refusal is logged also within one, because it needs an operator.
    fn failed(&self, error: &DcsError, previous: Option<&DcsError>) {
        let (key, grace) = (&self.vip.trigger.key, self.vip.grace.as_millis());
        let consequence = match &self.vip.on_unreachable {
            OnUnreachable::Release if grace == 0 => "is released until it can".to_owned(),
            OnUnreachable::Release => format!("is released unless it can within {grace} ms"),
            OnUnreachable::FollowLocal(url) => format!("follows {url} unless it can within {grace} ms"),
            OnUnreachable::Hold => "stays as it is".to_owned(),
        };
        match (previous, error) {
            (None, _) => error!("{key} cannot be read, so {} {consequence}: {error}", self.vip.cidr()),
            (Some(DcsError::Unreachable(_)), DcsError::Refused(_)) => error!("{key} still cannot be read: {error}"),
            (Some(_), DcsError::Unreachable(_) | DcsError::Refused(_)) => debug!("{key} still cannot be read: {error}"),
        }
        let facts = *self.facts.borrow();
        replace(&self.facts, Facts { failing_since: facts.failing_since.or(Some(mono())), ..facts });
    }

    async fn watch_and_diagnose(&self) -> Infallible {
        let Trigger::Key(dcs) = &self.trigger else { return pending().await };
        tokio::select! {
            never = self.watch(&**dcs) => never,
            never = self.diagnose(&**dcs) => never,
        }
    }

    /// Watches only while reads succeed. The node that served a watch before an outage may be frozen.
    async fn watch(&self, dcs: &dyn RawKey) -> Infallible {
        let (settings, mut facts) = (&self.vip.trigger, self.facts.subscribe());
        info!("Setting WATCH on {}", settings.key);
        loop {
            drop(facts.wait_for(|facts| facts.is_match.is_some() && facts.failing_since.is_none()).await);
            let started = mono();
            tokio::select! {
                reason = dcs.watch(&self.key_changed, settings.read_timeout()) => {
                    debug!("the watch on {} has ended: {reason}", settings.key);
                    self.key_changed.notify_one();
                }
                () = async { drop(facts.wait_for(|facts| facts.failing_since.is_some()).await) } => continue,
            }
            // A watch that is refused from the start, for example by a proxy, must not cause a busy loop.
            sleep(REFUSED_PAUSE.saturating_sub(mono().since(started))).await;
        }
    }

    /// Warns about a key that stays absent, and once about a trigger value that is no member's name. A value that
    /// has matched is right, even if its member has stopped since.
    async fn diagnose(&self, dcs: &dyn RawKey) -> Infallible {
        let (settings, mut answers) = (&self.vip.trigger, self.answer.subscribe());
        let mut doubts_value = true;
        loop {
            let answer = answers.borrow_and_update().clone();
            doubts_value &= answer.as_ref().and_then(Option::as_ref) != Some(&settings.value);
            // The member on this host may start a moment after this program.
            if timeout(settings.interval * MISSING_INTERVALS, answers.changed()).await.is_ok() {
                continue;
            }
            match answer {
                Some(None) => warn!("{}", diagnose::missing_key(dcs, &settings.key).await),
                Some(Some(found)) if doubts_value => {
                    if let Some(hint) = diagnose::wrong_value(dcs, &settings.key, &found, &settings.value).await {
                        warn!("{hint}");
                        doubts_value = false;
                    }
                }
                Some(Some(_)) | None => {}
            }
            drop(answers.changed().await);
        }
    }

    async fn poll_local_member(&self) -> Infallible {
        let OnUnreachable::FollowLocal(url) = &self.vip.on_unreachable else { return pending().await };
        let local = Rest::new(vec![url.clone()], &self.vip.trigger.tls, String::new());
        let mut facts = self.facts.subscribe();
        loop {
            drop(facts.wait_for(|facts| facts.failing_since.is_some()).await);
            let status = local.status().await;
            debug!("{url} returns {status:?}");
            let current = *self.facts.borrow();
            if current.failing_since.is_some() {
                replace(&self.facts, Facts { is_local_leader: Some(status == Ok(200)), ..current });
                let ends = async { drop(facts.wait_for(|facts| facts.failing_since != current.failing_since).await) };
                drop(timeout(self.vip.trigger.interval, ends).await);
            }
        }
    }

    async fn decide(&self, verdict: &watch::Sender<Verdict>) -> Infallible {
        let mut changes = self.facts.subscribe();
        loop {
            let (facts, now) = (*changes.borrow_and_update(), mono());
            let decision = facts.decide(&self.vip.on_unreachable, self.vip.grace, now);
            replace(verdict, Verdict { decision, read_at: facts.read_at });
            match facts.grace_left(self.vip.grace, now).filter(|left| !left.is_zero()) {
                Some(left) => drop(timeout(left, changes.changed()).await),
                None => drop(changes.changed().await),
            }
        }
    }
}

/// Notifies the receivers only of a change, and returns whether there was one.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, new: T) -> bool {
    sender.send_if_modified(|old| std::mem::replace(old, new) != *old)
}

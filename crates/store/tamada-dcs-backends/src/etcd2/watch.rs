//! Watches all keys of the cluster, with one long poll for each event.
//!
//! A streaming watch would save requests, but `etcd --proxy` holds back a response until it ends.

use tamada_dcs::DcsError;
use tamada_dcs::kv::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent};
use tamada_etcd_proto::ResponseHeader;
use tamada_wire::keys::{LEADER, RENEWAL};
use tracing::debug;

use crate::etcd2::reply::{self, Event, Outcome};
use crate::etcd2::{Etcd2, request};
use crate::http::{Deadline, Verdict};

impl WatchOps for Etcd2 {
    async fn watch(&self, sender: &ChangeSender) {
        if let Err(error) = self.follow(sender).await {
            debug!("the watch of etcd has ended: {error}");
        }
    }
}

impl Etcd2 {
    /// Returns `Ok` if etcd was restored or replaced, because its indexes start again.
    async fn follow(&self, sender: &ChangeSender) -> Result<(), DcsError> {
        let epoch = self.client.seen().epoch;
        let mut index = self.current_index().await?;
        sender.notify();
        while self.client.seen().epoch == epoch {
            match self.next_event(index).await? {
                Some(ref outcome @ Outcome::Event(ref event)) => {
                    index = index.saturating_add(1).max(outcome.index());
                    self.handle_event(event, sender);
                }
                Some(Outcome::HistoryCleared | Outcome::NoMatch) => {
                    index = self.current_index().await?;
                    sender.notify();
                }
                // A node that is frozen or cut off from its peers is silent too. A quorum read moves away from it.
                None => drop(self.current_index().await?),
            }
        }
        Ok(())
    }

    async fn current_index(&self) -> Result<i64, DcsError> {
        let deadline = Deadline::after(self.client.times().retry_timeout);
        Ok(self.client.call(request::get(&self.local.keys.key(LEADER)), deadline).await?.header.revision)
    }

    /// `None` after half a ttl without an event. A leader renews its lock more often than that.
    async fn next_event(&self, index: i64) -> Result<Option<Outcome>, DcsError> {
        let request = self.client.authorized(request::wait(&self.local.keys.key(""), index));
        let (before, ttl) = (self.client.seen(), self.client.times().ttl);
        let poll = self.client.http.long_poll(&request, Deadline::after(ttl * 2), |_| Verdict::Accept);
        let Some(response) = Deadline::after(ttl / 2).limit(poll).await.transpose()? else { return Ok(None) };
        let failed = |reason| DcsError::unreachable(format!("{}: {reason}", response.endpoint));
        let outcome = reply::outcome(&response).map_err(|failure| failed(format!("{failure:?}")))?;
        // The read that follows the notification must not be older than the event.
        let header = ResponseHeader { revision: outcome.index(), ..reply::header(&response) };
        match self.client.observe(header, before) {
            true => Ok(Some(outcome)),
            false => Err(failed("the event is from a stale node".to_owned())),
        }
    }

    fn handle_event(&self, Event { node, previous }: &Event, sender: &ChangeSender) {
        let previous_value = previous.as_ref().and_then(|previous| previous.value.as_ref());
        let key = node.key.as_deref().unwrap_or_default().as_bytes();
        let kind = match (node.value.is_some(), previous.is_some()) {
            (false, _) => KeyEvent::Deleted,
            (true, false) => KeyEvent::Created,
            (true, true) => KeyEvent::Changed,
        };
        let is_renewal = self.local.keys.relative(key) == Some(LEADER) && node.value.as_ref() == previous_value;
        if let (Some(RENEWAL), Some(value)) = (self.local.keys.relative(key), &node.value) {
            sender.saw_renewal(value.as_bytes());
        }
        if node.dir == Some(true) {
            // A directory is deleted with all its keys in one event.
            self.local.forget_published();
            sender.notify();
        } else if !is_renewal {
            sender.handle_events(&self.local, [(key, kind)]);
        }
    }
}

//! Watches the cluster's keys with blocking queries. Consul returns the keys and no events, so two results are compared.

use std::convert::Infallible;
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs::kv::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_wire::keys::RENEWAL;
use tracing::debug;

use crate::consul::backend::Consul;
use crate::consul::store::{Listing, Range};

const SHORTEST_WAIT: Duration = Duration::from_secs(5);
const LONGEST_WAIT: Duration = Duration::from_secs(60);

impl WatchOps for Consul {
    async fn watch(&self, sender: &ChangeSender) {
        let Err(reason) = self.watch_once(sender).await;
        debug!("watch ended: {reason}");
    }
}

impl Consul {
    async fn watch_once(&self, sender: &ChangeSender) -> Result<Infallible, DcsError> {
        let range = Range::Prefix(&self.prefix);
        let mut previous = self.api.read(range, Deadline::after(self.local.times().retry_timeout)).await?;
        sender.notify();
        loop {
            // The Consul agent may be waiting for a server that is gone, which only the end of the wait reveals.
            let wait = self.local.times().retry_timeout.clamp(SHORTEST_WAIT, LONGEST_WAIT);
            let consistency = *locked(&self.consistency);
            let present = self.api.read_after(range, &previous, consistency, wait).await?;
            if let Some(renewal) = present.find(&self.key(RENEWAL)) {
                sender.saw_renewal(&renewal.value);
            }
            let events = events(&previous, &present);
            sender.handle_relative(
                &self.local,
                events.filter_map(|(key, event)| Some((key.strip_prefix(&self.prefix)?, event))),
            );
            previous = present;
        }
    }
}

fn events<'a>(previous: &'a Listing, present: &'a Listing) -> impl Iterator<Item = (&'a str, KeyEvent)> {
    let written = present.entries.iter().filter_map(|entry| match previous.find(&entry.key) {
        None => Some((&*entry.key, KeyEvent::Created)),
        Some(before) => (before != entry).then_some((&*entry.key, KeyEvent::Changed)),
    });
    let deleted = previous.entries.iter().filter(|entry| present.find(&entry.key).is_none());
    written.chain(deleted.map(|entry| (&*entry.key, KeyEvent::Deleted)))
}

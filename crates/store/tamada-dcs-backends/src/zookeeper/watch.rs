//! Watches the cluster's nodes and sends change notifications.
//!
//! A ZooKeeper watch fires once. It is set again before the notification is sent, so the read that follows misses no
//! change. Watches end with their connection; the next ones start with a notification.

use std::sync::Arc;

use tamada_dcs::DcsError;
use tamada_dcs::backend::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent, NOTIFIED_KEYS};
use tamada_os::clock::Deadline;
use tamada_wire::keys::{MEMBERS, RENEWAL, STATUS};
use tracing::debug;

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::call::Call;
use crate::zookeeper::protocol::{NodeWatch, Request};
use crate::zookeeper::session::Via;

impl WatchOps for ZooKeeper {
    async fn watch(&self, sender: &ChangeSender) {
        if let Err(reason) = self.watch_one_connection(sender).await {
            debug!("the watch has ended: {reason}");
        }
    }
}

impl ZooKeeper {
    async fn watch_one_connection(&self, sender: &ChangeSender) -> Result<(), DcsError> {
        let call = || Call::new(self, Via::Main, Deadline::after(self.local.times().retry_timeout));
        let link = call().link().await?;
        let mut events = link.connection.events();
        let watched = [&NOTIFIED_KEYS[..], &[STATUS, RENEWAL, MEMBERS]].concat();
        if call().read_from(&link, self.watch_requests(&watched)).await?.is_none() {
            return Ok(());
        }
        sender.notify();
        while let Ok(path) = events.recv().await {
            let Some(key) = watched.iter().copied().find(|key| self.path(key) == path) else { continue };
            let Some(replies) = call().read_from(&link, self.watch_requests(&[key])).await? else { break };
            match key {
                // The event does not say which member has joined or left.
                MEMBERS => sender.notify(),
                RENEWAL => {
                    let found = replies.last().and_then(|reply| reply.node().ok()?);
                    found.inspect(|node| sender.saw_renewal(&node.value));
                }
                key => sender.handle_relative(&self.local, [(key, KeyEvent::Changed)]),
            }
        }
        Ok(())
    }

    /// Only `exists` can watch a node that is missing.
    fn watch_requests(&self, keys: &[&str]) -> Arc<[Request]> {
        let children = keys.contains(&MEMBERS).then(|| Request::children(&self.path(MEMBERS), NodeWatch::Once));
        let renewal = (keys == [RENEWAL]).then(|| Request::get(&self.path(RENEWAL)));
        keys.iter()
            .map(|key| Request::exists(&self.path(key), NodeWatch::Once))
            .chain(children)
            .chain(renewal)
            .collect()
    }
}

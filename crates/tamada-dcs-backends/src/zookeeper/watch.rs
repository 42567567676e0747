//! Watches the cluster's nodes and sends change notifications.
//!
//! A ZooKeeper watch fires once. It is set again before the notification is sent, so the read that follows misses no
//! change. Watches end with their connection; the next ones start with a notification.

use std::sync::Arc;

use tamada_dcs::backend::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent};
use tamada_dcs::{AuxiliaryKey, DcsError};
use tamada_net::clock::Deadline;
use tamada_wire::keys::{
    BACKUPS, CONFIG, FAILOVER, INITIALIZE, LEADER, MEMBERS, PITR, RENEWAL, ROSTER, SECRETS, STATUS, SYNC,
};
use tracing::debug;

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::call::Call;
use crate::zookeeper::protocol::{Request, Watch};
use crate::zookeeper::session::Via;

const WATCHED: [&str; 13] = [
    LEADER,
    CONFIG,
    FAILOVER,
    SYNC,
    INITIALIZE,
    PITR,
    STATUS,
    RENEWAL,
    AuxiliaryKey::PgBouncer.name(),
    ROSTER,
    SECRETS,
    BACKUPS,
    MEMBERS,
];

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
        if call().read_from(&link, self.watch_requests(&WATCHED)).await?.is_none() {
            return Ok(());
        }
        sender.notify();
        while let Ok(path) = events.recv().await {
            let Some(key) = WATCHED.into_iter().find(|key| self.path(key) == path) else { continue };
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
        let children = keys.contains(&MEMBERS).then(|| Request::children(&self.path(MEMBERS), Watch::Once));
        let renewal = (keys == [RENEWAL]).then(|| Request::get(&self.path(RENEWAL)));
        keys.iter().map(|key| Request::exists(&self.path(key), Watch::Once)).chain(children).chain(renewal).collect()
    }
}

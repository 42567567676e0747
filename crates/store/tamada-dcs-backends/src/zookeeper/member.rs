//! This member's key: an ephemeral node of the lease session.

use tamada_dcs::kv::{Item, MemberOps};
use tamada_dcs::local_state::Published;
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::Member;
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tamada_wire::keys::{LEADER, member_key};

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::call::Call;
use crate::zookeeper::connection::Pings;
use crate::zookeeper::protocol::{Lifetime, NodeWatch, Request};
use crate::zookeeper::session::Via;
use crate::zookeeper::txn::{Txn, key_version};

impl MemberOps for ZooKeeper {
    async fn touch(
        &self,
        _: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        if let Some(published) = unchanged.filter(|published| self.is_recently_confirmed(published)) {
            return WriteResult::Done(published);
        }
        let mut call = Call::new(self, Via::Lease, deadline);
        let result = self.publish(&mut call, value, expected).await;
        call.outcome(result)
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        let mut call = Call::new(self, Via::Lease, deadline);
        let result = self.unpublish(&mut call).await;
        call.outcome(result)
    }
}

impl ZooKeeper {
    fn is_recently_confirmed(&self, published: &Published) -> bool {
        self.link(Via::Lease).is_some_and(|link| {
            let age = mono().since(*locked(&link.confirmed));
            published.session == Some(link.connection.ticket.id.to_string())
                && link.granted >= link.requested
                && age < self.local.times().member_renewal_interval()
        })
    }

    /// The read alone renews the session.
    async fn publish(
        &self,
        call: &mut Call<'_>,
        value: &str,
        expected: Option<&Item>,
    ) -> Result<WriteResult<Published>, DcsError> {
        let key = member_key(self.local.me());
        loop {
            let sent_at = mono();
            let mut txn = Txn::begin(call, &[&key]).await?;
            let link = txn.link.clone();
            *locked(&link.confirmed) = sent_at.max(link.opened);
            // The server's `maxSessionTimeout` can be shorter than `loop_wait`. Pings make up the rest of the ttl.
            link.connection.set_pings(Pings::Until(Deadline::after(link.requested.saturating_sub(link.granted))));
            let mut owner = link.connection.ticket.id;
            let version = match txn.node(&key).filter(|node| txn.owns(node) && node.value == value.as_bytes()) {
                Some(node) => Some(key_version(node.stat.mzxid)),
                None if txn.node(&key).map(|node| &node.value[..]) != expected.map(|item| &item.value[..]) => {
                    return Ok(WriteResult::Conflict);
                }
                None => {
                    match txn.node(&key).map(|node| node.stat.owner).filter(|other| *other != owner) {
                        Some(other) if self.has_patronis_lock(call, other).await? => {
                            txn.overwrite(call, &key, value.as_bytes());
                            owner = other;
                        }
                        Some(_) | None => txn.put(call, &key, value.as_bytes(), Lifetime::Ephemeral),
                    }
                    txn.commit(call).await?
                }
            };
            if let Some(version) = version {
                return Ok(WriteResult::Done(Published { session: Some(owner.to_string()), version }));
            }
        }
    }

    /// The member key stays in such a session until the lock has been taken over, because the takeover checks that key.
    async fn has_patronis_lock(&self, call: &mut Call<'_>, session: i64) -> Result<bool, DcsError> {
        let (_, replies) = call.read([Request::exists(&self.path(LEADER), NodeWatch::No)]).await?;
        Ok(replies[0].stat()?.is_some_and(|lock| lock.version == 0 && lock.owner == session))
    }

    async fn unpublish(&self, call: &mut Call<'_>) -> Result<WriteResult, DcsError> {
        let key = member_key(self.local.me());
        loop {
            let mut txn = Txn::begin(call, &[&key]).await?;
            if txn.node(&key).is_none() {
                return Ok(WriteResult::Done(key_version(0)));
            }
            txn.delete(call, &key);
            if let Some(version) = txn.commit(call).await? {
                return Ok(WriteResult::Done(version));
            }
        }
    }
}

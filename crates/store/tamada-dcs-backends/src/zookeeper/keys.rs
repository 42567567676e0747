//! Reads of the cluster, and writes of the persistent nodes.

use tamada_dcs::backend::{Item, KeyOps, Precondition, after_lost_reply};
use tamada_dcs::local_state::NAMESPACE_SEARCH_LIMIT;
use tamada_dcs::{DcsError, WriteResult};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_wire::keys::{CLUSTER_KEYS, INITIALIZE, MEMBERS};

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::call::Call;
use crate::zookeeper::protocol::{ANY_VERSION, Lifetime, Node, NodeWatch, Request};
use crate::zookeeper::session::Via;
use crate::zookeeper::txn::{Txn, item, key_version};

impl KeyOps for ZooKeeper {
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        let nodes = self.snapshot(&mut Call::new(self, Via::Main, deadline)).await?;
        Ok(nodes.iter().map(|(key, node)| item(key, node)).collect())
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        let requests = [Request::quorum_sync(), Request::get(&self.path(key))];
        let (_, replies) = Call::new(self, Via::Main, deadline).read(requests).await?;
        Ok(replies[1].node()?.map(|node| item(key, &node)))
    }

    async fn write(
        &self,
        key: &'static str,
        value: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> WriteResult {
        let mut call = Call::new(self, Via::Main, deadline);
        let result = write(&mut call, key, value, precondition).await;
        call.outcome(result)
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        let mut call = Call::new(self, Via::Main, deadline);
        let result = self.delete_tree(&mut call).await;
        call.outcome(result)
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let mut call = Call::new(self, Via::Main, deadline);
        let (namespace, own) = self.base.rsplit_once('/').unwrap_or_default();
        let listing = Request::children(if namespace.is_empty() { "/" } else { namespace }, NodeWatch::No);
        let (link, replies) = call.read([Request::sync(), listing]).await?;
        let mut names = replies[1].children()?;
        names.retain(|name| name != own);
        names.truncate(NAMESPACE_SEARCH_LIMIT.into());
        let requests =
            names.iter().map(|name| Request::exists(&format!("{namespace}/{name}/{INITIALIZE}"), NodeWatch::No));
        // A cluster whose ACL hides it is left out.
        let replies = call.exchange(&link, requests.collect()).await?.unwrap_or_default();
        let found = names.into_iter().zip(replies).filter(|(_, reply)| matches!(reply.stat(), Ok(Some(_))));
        Ok(found.map(|(name, _)| name).collect())
    }
}

impl ZooKeeper {
    /// Reads all keys, normally in one round trip.
    ///
    /// The server can apply writes between the requests, so the read is repeated until it shows one moment. Only the
    /// values of member keys, which change all the time, may be newer than the rest.
    async fn snapshot(&self, call: &mut Call<'_>) -> Result<Vec<(String, Node)>, DcsError> {
        loop {
            let names = locked(&self.member_names).clone();
            let members = names.iter().map(|name| format!("{MEMBERS}{name}"));
            let keys: Vec<_> = CLUSTER_KEYS.into_iter().map(str::to_owned).chain(members).collect();
            let mut requests = vec![Request::quorum_sync()];
            requests.extend(keys.iter().map(|key| Request::get(&self.path(key))));
            requests.extend([
                Request::children(&self.path(MEMBERS), NodeWatch::No),
                Request::exists(&self.base, NodeWatch::No),
            ]);
            let (link, replies) = call.read(requests).await?;
            let (values, rest) = replies[1..].split_at(keys.len());
            let (moment, listed, base) = (values[0].zxid, rest[0].children()?, rest[1].stat()?);
            let mut nodes = Vec::new();
            for (key, reply) in keys.into_iter().zip(values) {
                nodes.extend(reply.node()?.map(|node| (key, node)));
            }
            let is_one_moment = base.map_or(nodes.is_empty(), |base| base.pzxid <= moment)
                && nodes.iter().all(|(key, node)| key.starts_with(MEMBERS) || node.stat.mzxid <= moment);
            if is_one_moment && listed == names {
                locked(&self.data_loss).record_base(link.epoch, base);
                return Ok(nodes);
            }
            *locked(&self.member_names) = listed;
        }
    }

    /// Deletes the cluster's node and all below it, in one transaction.
    async fn delete_tree(&self, call: &mut Call<'_>) -> Result<WriteResult, DcsError> {
        // A running member can create a node between the listing and the transaction.
        let mut retries = 3;
        loop {
            let (link, replies) =
                call.read([Request::quorum_sync(), Request::exists(&self.base, NodeWatch::No)]).await?;
            if replies[1].stat()?.is_none() {
                return Ok(WriteResult::Done(key_version(replies[1].zxid)));
            }
            let (mut paths, mut listed) = (vec![self.base.clone()], 0);
            while listed < paths.len() {
                let parents = paths[listed..].to_vec();
                listed = paths.len();
                let listings: Vec<_> = parents.iter().map(|path| Request::children(path, NodeWatch::No)).collect();
                for (parent, reply) in parents.iter().zip(call.read(listings).await?.1) {
                    paths.extend(reply.children()?.iter().map(|child| format!("{parent}/{child}")));
                }
            }
            let deletions: Vec<_> = paths.iter().rev().map(|path| Request::delete(path, ANY_VERSION)).collect();
            match call.commit(&link, &deletions).await {
                Ok(Some(zxid)) => return Ok(WriteResult::Done(key_version(zxid))),
                Ok(None) => {}
                Err(DcsError::Refused(_)) if retries > 0 => retries -= 1,
                Err(error) => return Err(error),
            }
        }
    }
}

/// Writes `wanted`, or deletes the key if that is `None`.
async fn write(
    call: &mut Call<'_>,
    key: &str,
    wanted: Option<&str>,
    precondition: &Precondition,
) -> Result<WriteResult, DcsError> {
    loop {
        let mut txn = Txn::begin(call, &[key]).await?;
        let found = txn.node(key).map(|node| item(key, node));
        let holds = match precondition {
            Precondition::None => true,
            Precondition::Absent => found.is_none(),
            Precondition::Version(version) => found.as_ref().is_some_and(|found| found.version == *version),
        };
        match (holds, wanted) {
            (false, _) if call.maybe_applied => return Ok(after_lost_reply(key, precondition, wanted, found.as_ref())),
            (false, _) => return Ok(WriteResult::Conflict),
            (true, Some(value)) => txn.put(call, key, value.as_bytes(), Lifetime::Persistent),
            (true, None) => txn.delete(call, key),
        }
        if let Some(version) = txn.commit(call).await? {
            return Ok(WriteResult::Done(version));
        }
    }
}

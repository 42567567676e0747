//! Conditional writes: read some nodes, then write them in one transaction if none has changed.
//!
//! ZooKeeper compares only a node's data version, which starts again at 0 when the node is created again. A delayed
//! `delete(/leader, version 0)` would remove the next leader's lock. Two rules tell a node from its successor:
//!
//! * A transaction that creates a node also rewrites the parent, and every transaction checks the parent's version.
//! * A node is created empty and written in the same transaction, so its version is at least 1. Patroni does not rewrite
//!   the parent, but its new nodes have version 0.

use std::sync::Arc;

use tamada_dcs::DcsError;
use tamada_dcs::backend::Item;
use tamada_model::KeyVersion;

use crate::zookeeper::call::{Call, refused};
use crate::zookeeper::protocol::{Code, Lifetime, Node, Request};
use crate::zookeeper::session::Link;

/// A transaction on children of one node.
pub struct Txn {
    pub link: Arc<Link>,
    parent_path: String,
    parent: Option<Node>,
    /// The keys that were read, and exist.
    nodes: Vec<(String, Node)>,
    rewrites_parent: bool,
    is_outdated: bool,
    operations: Vec<Request>,
}

impl Txn {
    /// Reads the keys, which must have the same parent.
    pub async fn begin(call: &mut Call<'_>, keys: &[&str]) -> Result<Self, DcsError> {
        let paths: Vec<_> = keys.iter().map(|key| call.zookeeper.path(key)).collect();
        let parent_path = paths.first().and_then(|path| path.rsplit_once('/')).unwrap_or_default().0.to_owned();
        // The parent is read first. If its version still holds at the commit, no key was created after it was read.
        let reads = [&parent_path].into_iter().chain(&paths).map(|path| Request::get(path));
        let requests: Vec<_> = [Request::sync()].into_iter().chain(reads).collect();
        let (link, replies) = call.read(requests).await?;
        let mut nodes = Vec::new();
        for (key, reply) in keys.iter().zip(&replies[2..]) {
            nodes.extend(reply.node()?.map(|node| ((*key).to_owned(), node)));
        }
        let (parent, operations) = (replies[1].node()?, Vec::new());
        Ok(Self { link, parent_path, parent, nodes, rewrites_parent: false, is_outdated: false, operations })
    }

    /// The key as it was read.
    pub fn node(&self, key: &str) -> Option<&Node> {
        self.nodes.iter().find(|(other, _)| other == key).map(|(_, node)| node)
    }

    /// Whether the node is ephemeral, and belongs to this transaction's session.
    pub fn owns(&self, node: &Node) -> bool {
        node.stat.owner == self.link.connection.ticket.id
    }

    /// Writes the key. An ephemeral node cannot change its session, so another session's is deleted and created again;
    /// no reader sees the gap.
    pub fn put(&mut self, call: &Call<'_>, key: &str, value: &[u8], lifetime: Lifetime) {
        let path = call.zookeeper.path(key);
        let kept = self.node(key).filter(|node| lifetime == Lifetime::Persistent || self.owns(node));
        let version = kept.map(|node| node.stat.version);
        if version.is_none() {
            self.delete(call, key);
            self.operations.push(Request::create(&path, lifetime, &call.zookeeper.settings.acls));
            self.rewrites_parent = true;
        }
        self.operations.push(Request::set(&path, value, version.unwrap_or(0)));
    }

    /// Writes the key if it existed, and leaves it in its session.
    pub fn overwrite(&mut self, call: &Call<'_>, key: &str, value: &[u8]) {
        let request = self.node(key).map(|node| Request::set(&call.zookeeper.path(key), value, node.stat.version));
        self.operations.extend(request);
    }

    /// Deletes the key if it existed.
    pub fn delete(&mut self, call: &Call<'_>, key: &str) {
        let request = self.node(key).map(|node| Request::delete(&call.zookeeper.path(key), node.stat.version));
        self.operations.extend(request);
    }

    /// Requires that a node still exists with this version.
    pub fn check(&mut self, path: &str, version: i32) {
        self.operations.push(Request::check(path, version));
    }

    /// Makes all transactions fail that were prepared before this one and are still under way.
    pub fn fence(&mut self) {
        self.rewrites_parent = true;
    }

    /// Records that a key has changed since it was read, so that nothing is sent.
    pub fn invalidate(&mut self) {
        self.is_outdated = true;
    }

    /// The version of the written keys. `None` if the caller has to begin again.
    pub async fn commit(mut self, call: &mut Call<'_>) -> Result<Option<KeyVersion>, DcsError> {
        if self.is_outdated {
            return Ok(None);
        }
        let Some(parent) = &self.parent else {
            return create_ancestors(call, &self.link, &self.parent_path).await.map(|()| None);
        };
        let condition = match self.rewrites_parent {
            true => Request::set(&self.parent_path, &parent.value, parent.stat.version),
            false => Request::check(&self.parent_path, parent.stat.version),
        };
        self.operations.insert(0, condition);
        Ok(call.commit(&self.link, &self.operations).await?.map(key_version))
    }
}

/// Creates the node and all that it lacks above it.
async fn create_ancestors(call: &mut Call<'_>, link: &Link, path: &str) -> Result<(), DcsError> {
    let ends = path.match_indices('/').map(|(end, _)| end).skip(1).chain([path.len()]);
    let create = |end| Request::create(&path[..end], Lifetime::Persistent, &call.zookeeper.settings.acls);
    let requests: Arc<[Request]> = ends.map(create).collect();
    let Some(replies) = call.exchange(link, requests.clone()).await? else { return Ok(()) };
    // The server checks the permission first, so it may refuse to create an upper node that exists. Only the lowest node
    // whose parent exists counts.
    match requests.iter().zip(&replies).rfind(|(_, reply)| reply.code != Code::NO_NODE) {
        Some((request, reply)) if ![Code::OK, Code::NODE_EXISTS].contains(&reply.code) => {
            Err(refused(link, "create", request, reply.code))
        }
        Some(_) | None => Ok(()),
    }
}

/// A key's version is the zxid of its last write, which unlike the data version is never used twice.
pub fn key_version(zxid: i64) -> KeyVersion {
    KeyVersion::new(zxid.to_string())
}

pub fn item(key: &str, node: &Node) -> Item {
    let session = (node.stat.owner != 0).then(|| node.stat.owner.to_string());
    Item { key: key.to_owned(), value: node.value.to_vec(), version: key_version(node.stat.mzxid), session }
}

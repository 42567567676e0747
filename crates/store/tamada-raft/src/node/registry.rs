//! What the store knows about its nodes besides the membership: their names and clusters, which are witnesses, which
//! have rejoined, and the used values of `raft.join`.
//!
//! These are ordinary keys, because releases up to 0.2.0 refuse a log entry with a new field. No cluster's keys can
//! collide with them, since those begin with a slash.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::members::refused;
use super::{Node, VoterConfig, unreachable};
use crate::address_book::AddressBook;
use crate::check_timer::next_check;
use crate::client::{Consistency, MemberChange, MemberStatus, Rejoin};
use crate::disk::set_aside_at;
use crate::request::{Failure, Hop, Reply, Request, RequestEnvelope};
use crate::{Command, KeyValue, Keys, Op, Previous, Put, Range, Txn, Update};

/// Followed by a node ID. The value is its name.
const NAMES: &str = "tamada-store/names/";
/// Followed by a node ID. The value is the prefix of its cluster's keys.
const KEY_PREFIXES: &str = "tamada-store/key-prefixes/";
/// Followed by a node ID. The value is whether it is a witness. Only a node that is or was one has the key.
const WITNESSES: &str = "tamada-store/witnesses/";
/// Followed by a node ID. The value is the directory in which the node has set its former store aside.
const SET_ASIDE: &str = "tamada-store/set-aside/";
/// Followed by a value of `raft.join`. The value is the node ID. The key outlives the node, and keeps it from returning.
const JOINS: &str = "tamada-store/joins/";
/// Followed by the ID of a node that `store recover` has left out. The value is its address.
const FORMER: &str = "tamada-store/former/";

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps this node's keys in the store, and the members' addresses in `book`.
pub(super) async fn stay_registered(node: Arc<Node>, book: Arc<AddressBook>) {
    let mut metrics = node.raft.server_metrics();
    loop {
        let is_registered = node.participates() && {
            book.learn(node.member_addresses());
            node.has_joined.load(Ordering::Relaxed) && node.register().await.is_ok()
        };
        tokio::select! {
            () = next_check(if is_registered { CHECK_INTERVAL } else { RETRY_INTERVAL }) => {}
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

impl Node {
    pub(super) fn name_of(&self, node: u64) -> Option<String> {
        self.stored_text(node_key(NAMES, node))
    }

    pub(super) fn key_prefix_of(&self, node: u64) -> Option<String> {
        self.stored_text(node_key(KEY_PREFIXES, node))
    }

    pub(super) fn is_witness(&self, node: u64) -> bool {
        self.stored_text(node_key(WITNESSES, node)).is_some_and(|value| value.parse() == Ok(true))
    }

    pub(super) fn rejoins(&self) -> Vec<Rejoin> {
        let rejoin = |found: KeyValue| {
            let node = node_in(&found, SET_ASIDE)?;
            let directory = String::from_utf8_lossy(&found.value).into_owned();
            let at = set_aside_at(directory.as_ref()).filter(|_| !self.address_of(node).is_empty())?;
            Some(Rejoin { node: self.label_of(node), directory, at })
        };
        self.stored(Keys::prefix(SET_ASIDE.as_bytes())).into_iter().filter_map(rejoin).collect()
    }

    /// The nodes from before a recovery that are still invited, and whose name no member has.
    pub(super) fn former_members(&self, members: &[MemberStatus]) -> Vec<MemberStatus> {
        let former = |found: KeyValue| {
            let (node, address) = (node_in(&found, FORMER)?, String::from_utf8_lossy(&found.value).into_owned());
            let (name, key_prefix) = (self.name_of(node), self.key_prefix_of(node));
            let succeeds = |member: &MemberStatus| {
                member.address == address
                    || name.is_some() && (&member.name, &member.key_prefix) == (&name, &key_prefix)
            };
            let is_awaited = self.is_invited(&address) && !members.iter().any(succeeds);
            let (voter, last_contact_ms, behind) = (false, None, None);
            is_awaited.then_some(MemberStatus { name, key_prefix, address, node, voter, last_contact_ms, behind })
        };
        self.stored(Keys::prefix(FORMER.as_bytes())).into_iter().filter_map(former).collect()
    }

    fn stored_text(&self, key: Bytes) -> Option<String> {
        self.stored(Keys::One(key)).first().map(|found| String::from_utf8_lossy(&found.value).into_owned())
    }

    pub(super) fn has_join_id(&self, node: u64) -> bool {
        self.stored(Keys::prefix(JOINS.as_bytes())).iter().any(|join| join.value == id_text(node))
    }

    pub(super) fn stored(&self, keys: Keys) -> Vec<KeyValue> {
        self.machine.read(&[Range::of(keys)]).1.into_iter().flatten().flat_map(|reply| reply.kvs).collect()
    }

    fn join_key(&self) -> Option<Bytes> {
        self.config.join_id.as_ref().map(|id| format!("{JOINS}{id}").into())
    }

    /// Writes the keys that this node's copy of the store lacks.
    async fn register(&self) -> Result<(), Failure> {
        let is_described = self.description().all(|(key, value)| self.stored_text(key) == Some(value));
        // Two members with the same value must not overwrite each other for ever.
        let is_of_member = |join: &KeyValue| self.membership().nodes().any(|(node, _)| join.value == id_text(*node));
        let join = self.join_key().filter(|key| !self.stored(Keys::One(key.clone())).iter().any(is_of_member));
        if is_described && join.is_none() {
            return Ok(());
        }
        self.run_with_retries(self.registration(join), REQUEST_TIMEOUT).await.map(drop)
    }

    /// The keys and values that say whose node this is.
    fn description(&self) -> impl Iterator<Item = (Bytes, String)> {
        let VoterConfig { name, key_prefix, is_witness, .. } = &self.config;
        let witness = (*is_witness || self.is_witness(self.me)).then(|| is_witness.to_string());
        let set_aside = self.set_aside.as_ref().map(|path| path.display().to_string());
        let values =
            [(NAMES, name.clone()), (KEY_PREFIXES, key_prefix.clone()), (WITNESSES, witness), (SET_ASIDE, set_aside)];
        values.map(|(table, value)| Some((node_key(table, self.me), value?))).into_iter().flatten()
    }

    fn registration(&self, join: Option<Bytes>) -> Request {
        let put = |(key, value): (Bytes, String)| {
            Op::Put(Put { key, value: Update::Set(value.into()), lease: Update::Set(0), previous: Previous::Omit })
        };
        let puts = self.description().chain(join.map(|key| (key, id_text(self.me))));
        Request::Submit(Command::Txn(Txn { then: puts.map(put).collect(), ..Txn::default() }))
    }

    /// Invites this node through the one at `via`, if its `raft.join` is unused. Returns whether it did.
    pub(super) async fn invite_self(&self, via: &str) -> Result<bool, Failure> {
        let (Some(key), own) = (self.join_key(), &self.config.self_addr) else { return Ok(false) };
        let send = |request| async move {
            let envelope = RequestEnvelope { request, timeout: REQUEST_TIMEOUT, hop: Hop::First };
            self.peers.at(via).run(&envelope).await.map_err(|error| unreachable(error.to_string()))?
        };
        let ranges = vec![Range::of(Keys::One(key.clone()))];
        let read = send(Request::Read { ranges, consistency: Consistency::Linearizable }).await?;
        let (Reply::Read(read), Reply::Status(status)) = (read, send(Request::Status).await?) else { return Ok(false) };
        let is_used = read.ranges.iter().flatten().any(|reply| !reply.kvs.is_empty());
        if is_used && !self.is_empty()
            || status.members.iter().any(|member| member.node == self.me || member.address == *own)
        {
            return Ok(false);
        }
        if is_used {
            return Err(refused(format!(
                "{own} is not a member of this DCS, and its raft.join has been used: install a new configuration \
                 from `tamada init replace`, or set a new raft.join"
            )));
        }
        let is_former_self = |former: &MemberStatus| {
            former.name.is_some() && (&former.name, &former.key_prefix) == (&self.config.name, &self.config.key_prefix)
        };
        let former = status.former.into_iter().filter(is_former_self).map(|former| former.address);
        let predecessor = self.lost_predecessor(&status.members).await?;
        for address in former.filter(|address| address != own).chain(predecessor) {
            send(Request::Change(MemberChange::Remove { address })).await?;
        }
        // The invitation lasts until the node has joined, so this order survives a crash between the steps.
        send(Request::Change(MemberChange::Add { address: own.clone() })).await?;
        send(self.registration(Some(key))).await.map(|_| true)
    }
}

fn id_text(node: u64) -> String {
    format!("{node:016x}")
}

/// The key under which a recovery keeps the address of a node that it leaves out.
pub(crate) fn former_key(node: u64) -> Bytes {
    node_key(FORMER, node)
}

fn node_in(found: &KeyValue, table: &str) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(found.key.get(table.len()..)?).ok()?, 16).ok()
}

fn node_key(table: &str, node: u64) -> Bytes {
    format!("{table}{}", id_text(node)).into()
}

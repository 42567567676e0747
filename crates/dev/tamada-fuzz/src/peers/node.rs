//! A node of the embedded store without Raft. It has the real state machine, and applies each command at once.

use std::sync::{LazyLock, Mutex};
use std::{env, fs, process};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::storage::RaftStateMachine as _;
use openraft::{CommittedLeaderId, EntryPayload, LogId};
use tamada_os::locked;
use tamada_raft::consensus::{self, Batch, Entry, StateMachine};
use tamada_raft::disk::{Disk, Stored};
use tamada_raft::peers::Rpc;
use tamada_raft::request::{Reply, Request, RequestEnvelope, WatchMessage, response_to_bytes};
use tamada_raft::transport::{Handler, Identity, Role};
use tamada_raft::{MemberStatus, Outcome, ReadReply, StoreStatus, codec};
use tokio::sync::mpsc;

use super::raft_messages;

/// The state machine and the log need a disk, but no target writes to it. Its files are removed while they are open.
pub static DISK: LazyLock<Disk> = LazyLock::new(|| {
    let directory = env::temp_dir().join(format!("tamada-fuzz-{}", process::id()));
    let disk = Disk::open(&directory).unwrap();
    fs::remove_dir_all(directory).unwrap();
    disk
});

pub fn nothing_stored() -> Stored {
    Stored { identity: DISK.identity(), vote: None, committed: None, purged: None, log: Vec::new(), snapshot: None }
}

pub fn identity() -> Identity {
    Identity {
        role: Role::Voter,
        cluster: Some(4711),
        node: 1,
        address: "a:2222".into(),
        software: "tamada".into(),
        knows_extensions: true,
    }
}

pub fn position(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(2, 1), index)
}

pub struct Node(Mutex<StateMachine>);

impl Node {
    pub fn empty() -> Self {
        Self(Mutex::new(empty_machine()))
    }

    pub fn clear(&self) {
        *locked(&self.0) = empty_machine();
    }

    pub fn machine(&self) -> StateMachine {
        locked(&self.0).clone()
    }

    pub fn apply(&self, entries: Vec<Entry>) -> Vec<Vec<Outcome>> {
        self.machine().apply(entries).now_or_never().unwrap().unwrap()
    }

    pub fn execute(&self, request: Request) -> Reply {
        let machine = self.machine();
        match request {
            Request::Submit(command) => {
                let log_id = position(machine.applied().borrow().index.map_or(0, |index| index + 1));
                let entry = Entry { log_id, payload: EntryPayload::Normal(Batch(vec![command])) };
                Reply::Outcome(self.apply(vec![entry]).remove(0).remove(0))
            }
            Request::Read { ranges, .. } => {
                let (revision, ranges) = machine.read(&ranges);
                Reply::Read(ReadReply { revision, ranges })
            }
            Request::Lease(id) => Reply::Lease(machine.lease(id)),
            Request::Leases => Reply::Leases(machine.leases()),
            Request::Status => Reply::Status(status()),
            Request::Extend { .. } | Request::ExtensionAge { .. } => Reply::Age(std::time::Duration::ZERO),
            Request::Change(_) | Request::Join { .. } => Reply::Message("done".into()),
        }
    }
}

fn empty_machine() -> StateMachine {
    consensus::load(&DISK, &nothing_stored()).unwrap().1
}

fn status() -> StoreStatus {
    let Identity { address, node, .. } = identity();
    let leader = Some(address.clone());
    let (name, last_contact_ms) = (Some("n1".into()), Some(Default::default()));
    let member = MemberStatus { name, key_prefix: None, address, node, voter: true, last_contact_ms, behind: Some(0) };
    StoreStatus { node, leader, members: vec![member], warnings: vec!["a warning".into()], ..StoreStatus::default() }
}

impl Handler for Node {
    fn identity(&self) -> Identity {
        identity()
    }

    fn admit(&self, _: &Identity) -> Result<(), String> {
        Ok(())
    }

    fn call(&self, _: &Identity, kind: u16, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let response = Rpc::of(kind).and_then(|kind| match kind {
            Rpc::Request => {
                Some(response_to_bytes(&Ok(self.execute(RequestEnvelope::from_bytes(&body).ok()?.request))))
            }
            other => raft_messages::request(self, other, &body).map(|()| Vec::new()),
        });
        std::future::ready(response.map(Bytes::from).ok_or_else(|| "invalid request".to_owned())).boxed()
    }

    fn stream(&self, _: &Identity, _: u16, body: Bytes) -> BoxFuture<'static, Result<mpsc::Receiver<Bytes>, String>> {
        let machine = self.machine();
        Box::pin(async move {
            let range = codec::decode_range(&body).map_err(|error| error.to_string())?;
            let mut watch = machine.watch(range.keys, range.at);
            let (items, receiver) = mpsc::channel(1);
            tokio::spawn(async move {
                let mut message = WatchMessage::Started(watch.start_revision());
                while items.send(message.to_bytes().into()).await.is_ok() && !matches!(message, WatchMessage::End(_)) {
                    message = watch.next().await.map_or_else(WatchMessage::End, WatchMessage::Changes);
                }
            });
            Ok(receiver)
        })
    }
}

//! Runs voters of the embedded store in this process, each with its own thread, port and directory.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tamada_raft::transport::{Password, Security};
use tamada_raft::{Client, Delete, Keys, Op, Outcome, Previous, StoreStatus, Submitted, Txn, Voter, VoterConfig};
use tamada_testing::{free_port, wait_until_async};

/// Only prevents a test from hanging.
pub const LIMIT: Duration = Duration::from_secs(60);

pub struct Voters {
    /// Stopped before their folder is removed.
    each: Vec<Option<Voter>>,
    addresses: Vec<String>,
    _folder: Folder,
}

struct Folder(PathBuf);

impl Folder {
    fn new() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("tamada-dcs-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).expect("the temporary directory is writable");
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub fn security() -> Security {
    Security { password: Some(Password::new("between us")), tls: None }
}

impl Voters {
    /// Starts three voters and waits until they have formed a cluster with a Raft leader.
    pub async fn three() -> Self {
        let folder = Folder::new();
        let addresses: Vec<String> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let start = |own: &String| {
            let config = VoterConfig {
                data_dir: folder.0.join(own),
                self_addr: own.clone(),
                partner_addrs: addresses.iter().filter(|address| *address != own).cloned().collect(),
                security: security(),
                ..VoterConfig::default()
            };
            Some(Voter::start(config).expect("a voter that starts"))
        };
        let voters = Self { each: addresses.iter().map(start).collect(), addresses, _folder: folder };
        for voter in voters.each.iter().flatten() {
            until(&voter.client(), |status| status.leader.is_some() && status.cluster != 0).await;
        }
        voters
    }

    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub fn client(&self, index: usize) -> Client {
        self.each[index].as_ref().expect("it runs").client()
    }

    /// The index of the Raft leader.
    pub async fn leader(&self) -> usize {
        let status = until(&self.client(0), |status| status.leader.is_some()).await;
        let leader = self.addresses.iter().position(|address| Some(address) == status.leader.as_ref());
        leader.expect("one of us")
    }

    pub async fn stop(&mut self, index: usize) {
        self.each[index].take().expect("it runs").stop().await;
    }
}

async fn until(client: &Client, condition: impl Fn(&StoreStatus) -> bool) -> StoreStatus {
    let status = async || client.status(LIMIT).await.ok().filter(&condition);
    wait_until_async(LIMIT, "the voters form a cluster", status).await
}

pub async fn done(client: &Client, txn: Txn) -> Outcome {
    match client.submit(txn, LIMIT).await {
        Submitted::Done(outcome) => outcome,
        other @ (Submitted::Indeterminate(_) | Submitted::Failed(_)) => panic!("expected success: {other:?}"),
    }
}

pub async fn delete_lock(client: &Client, scope: &str) {
    let keys = Keys::One(format!("/service/{scope}/leader").into_bytes().into());
    done(client, Txn { then: vec![Op::Delete(Delete { keys, previous: Previous::Omit })], ..Txn::default() }).await;
}

//! Voters for tests, which can be stopped and started individually. Dropping them stops them and removes their files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tamada_raft::transport::Security;
use tamada_raft::{
    Client, Compare, Consistency, Is, Keys, Op, Operand, Outcome, Previous, Put, Range, StoreStatus, Submitted, Txn,
    Update, Voter, VoterConfig, VoterFailure,
};
use tamada_testing::{free_port, poll_for_async, timed_out};

/// Only guards against a hanging test; it is not an expected duration.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Voters {
    /// Dropped before the directory is removed.
    pub each: Vec<TestVoter>,
    folder: TempDir,
}

pub struct TestVoter {
    pub config: VoterConfig,
    voter: Option<Voter>,
}

/// A temporary directory that is removed when dropped.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("tamada-raft-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).expect("a folder for temporary files");
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Voters {
    /// Starts the voters and waits until the cluster is bootstrapped and has a leader.
    pub async fn new(count: usize) -> Self {
        let mut voters = Self::prepared(count);
        (0..count).for_each(|index| voters.start(index));
        for index in 0..count {
            voters.until(index, "it has a leader", |status| status.leader.is_some() && status.cluster != 0).await;
        }
        voters
    }

    /// Configures the voters without starting them.
    pub fn prepared(count: usize) -> Self {
        let addresses: Vec<String> = (0..count).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let folder = TempDir::new();
        let one = |index: usize| TestVoter { config: config(&folder.0, index, &addresses), voter: None };
        Self { each: (0..count).map(one).collect(), folder }
    }

    /// Configures one more node, with all existing ones as its partners.
    pub fn newcomer(&mut self) -> usize {
        let index = self.each.len();
        let mut addresses: Vec<String> = self.each.iter().map(|one| one.config.self_addr.clone()).collect();
        addresses.push(format!("127.0.0.1:{}", free_port()));
        self.each.push(TestVoter { config: config(&self.folder.0, index, &addresses), voter: None });
        index
    }

    pub fn start(&mut self, index: usize) {
        let one = &mut self.each[index];
        one.voter = Some(Voter::start(one.config.clone()).expect("a voter that starts"));
    }

    pub fn stop(&mut self, index: usize) {
        drop(self.each[index].voter.take());
    }

    /// Waits until the node sees exactly these voters and learners.
    pub async fn until_members(&self, index: usize, voters: &[usize], learners: &[usize]) -> StoreStatus {
        let has = |status: &StoreStatus, one: &usize, votes| {
            status.members.iter().any(|member| member.address == self.address(*one) && member.voter == votes)
        };
        let is_reached = |status: &StoreStatus| {
            status.members.len() == voters.len() + learners.len()
                && voters.iter().all(|one| has(status, one, true))
                && learners.iter().all(|one| has(status, one, false))
        };
        self.until(index, &format!("{voters:?} vote and {learners:?} learn"), is_reached).await
    }

    pub fn lose_disk(&self, index: usize) {
        std::fs::remove_dir_all(&self.each[index].config.data_dir).expect("its folder");
    }

    pub fn address(&self, index: usize) -> String {
        self.each[index].config.self_addr.clone()
    }

    pub fn client(&self, index: usize) -> Client {
        self.each[index].voter.as_ref().expect("it runs").client()
    }

    pub fn ended(&self, index: usize) -> tokio::sync::watch::Receiver<Option<VoterFailure>> {
        self.each[index].voter.as_ref().expect("it was started").ended()
    }

    pub async fn leader(&self, of: usize) -> usize {
        let status = self.until(of, "it has a leader", |status| status.leader.is_some()).await;
        let leader = status.leader.expect("it is present");
        self.each.iter().position(|one| one.config.self_addr == leader).expect("one of us")
    }

    pub async fn until(&self, index: usize, what: &str, condition: impl Fn(&StoreStatus) -> bool) -> StoreStatus {
        let client = self.client(index);
        let mut last = None;
        let holds = async || {
            let status = client.status(TIMEOUT).await.ok()?;
            condition(last.insert(status)).then_some(())
        };
        if poll_for_async(TIMEOUT, holds).await.is_none() {
            timed_out(TIMEOUT, &format!("{what}, on {}: {last:#?}", self.address(index)));
        }
        last.expect("the condition holds for it")
    }

    /// Waits for a status warning that contains `words`, and returns it.
    pub async fn warning(&self, index: usize, words: &str) -> String {
        let message = |status: &StoreStatus| status.warnings.iter().find(|warning| warning.contains(words)).cloned();
        let status = self.until(index, words, |status| message(status).is_some()).await;
        message(&status).expect("it was waited for")
    }
}

fn config(folder: &Path, index: usize, addresses: &[String]) -> VoterConfig {
    let own = addresses[index].clone();
    VoterConfig {
        data_dir: folder.join(index.to_string()),
        partner_addrs: addresses.iter().filter(|address| **address != own).cloned().collect(),
        self_addr: own,
        security: Security::default(),
        ..VoterConfig::default()
    }
}

pub fn put(key: &str, value: &str) -> Txn {
    Txn { then: vec![Op::Put(simple(key, value, 0))], ..Txn::default() }
}

pub fn simple(key: &str, value: &str, lease: i64) -> Put {
    Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Update::Set(Bytes::copy_from_slice(value.as_bytes())),
        lease: Update::Set(lease),
        previous: Previous::Omit,
    }
}

pub fn absent(key: &str) -> Compare {
    let keys = Keys::One(Bytes::copy_from_slice(key.as_bytes()));
    Compare { keys, is: Is::Equal, to: Operand::Version(0) }
}

pub async fn done(client: &Client, txn: Txn) -> Outcome {
    match client.submit(txn, TIMEOUT).await {
        Submitted::Done(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

/// The value of a key, from a linearizable read.
pub async fn value(client: &Client, key: &str) -> Option<String> {
    read(client, key, Consistency::Linearizable).await
}

pub async fn read(client: &Client, key: &str, how: Consistency) -> Option<String> {
    let range = Range::of(Keys::One(Bytes::copy_from_slice(key.as_bytes())));
    let read = client.read(vec![range], how, TIMEOUT).await.expect("an answer");
    let found = read.ranges.into_iter().next().expect("one range was asked for").expect("the present is not compacted");
    found.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

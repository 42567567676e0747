//! An embedded store for tests, with an endpoint on each voter. Dropping it stops the voters and removes their files.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tamada_etcd_server::{EtcdEndpoint, EtcdEndpointConfig};
use tamada_raft::transport::{Security, TlsFiles};
use tamada_raft::{Client, Consistency, Voter, VoterConfig};
use tamada_testing::{free_port, wait_until_async};

use crate::caller::GrpcClient;

/// Only guards against a hanging test; it is not an expected duration.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// How clients authenticate.
#[derive(Clone, Default)]
pub struct EndpointAuth {
    pub password: Option<String>,
    pub tls: Option<TlsFiles>,
}

pub struct Store {
    /// Each endpoint is dropped before its voter.
    nodes: Vec<Option<Node>>,
    ports: Vec<u16>,
    addresses: Vec<String>,
    _folder: TempDir,
}

struct Node {
    _endpoint: EtcdEndpoint,
    voter: Voter,
}

impl Store {
    pub async fn single_voter() -> Self {
        Self::new(1, EndpointAuth::default()).await
    }

    /// Starts the voters and waits until each serves reads.
    pub async fn new(voters: usize, auth: EndpointAuth) -> Self {
        let folder = TempDir::new();
        let addresses: Vec<String> = (0..voters).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let ports: Vec<u16> = (0..voters).map(|_| free_port()).collect();
        let mut nodes = Vec::new();
        for (index, port) in ports.iter().enumerate() {
            let voter = Voter::start(config(&folder.0, index, &addresses)).expect("a voter starts");
            let endpoint = EtcdEndpoint::start(voter.client(), endpoint_config(*port, &auth)).await;
            nodes.push(Some(Node { _endpoint: endpoint.expect("an endpoint starts"), voter }));
        }
        let store = Self { nodes, ports, addresses, _folder: folder };
        for node in store.nodes.iter().flatten() {
            wait_until_ready(&node.voter.client()).await;
        }
        store
    }

    pub fn port(&self, index: usize) -> u16 {
        self.ports[index]
    }

    pub async fn client(&self, index: usize) -> GrpcClient {
        GrpcClient::to(self.port(index)).await
    }

    /// Starts an endpoint that has no local voter. Returns it with its port.
    pub async fn remote_endpoint(&self) -> (EtcdEndpoint, u16) {
        let port = free_port();
        let client = Client::remote(self.addresses.clone(), Security::default());
        let endpoint = EtcdEndpoint::start(client, endpoint_config(port, &EndpointAuth::default())).await;
        (endpoint.expect("an endpoint starts"), port)
    }

    pub fn stop(&mut self, index: usize) {
        drop(self.nodes[index].take());
    }
}

/// Waits until the Raft cluster is bootstrapped and has a leader.
async fn wait_until_ready(client: &Client) {
    let read = async || client.read(Vec::new(), Consistency::Linearizable, TIMEOUT).await.ok();
    wait_until_async(TIMEOUT, "a new store answers", read).await;
}

fn endpoint_config(port: u16, auth: &EndpointAuth) -> EtcdEndpointConfig {
    let address = format!("127.0.0.1:{port}");
    let EndpointAuth { password, tls } = auth.clone();
    EtcdEndpointConfig { listen: address.clone(), password, tls, advertise: Some(address) }
}

fn config(folder: &std::path::Path, index: usize, addresses: &[String]) -> VoterConfig {
    let own = addresses[index].clone();
    VoterConfig {
        data_dir: folder.join(index.to_string()),
        partner_addrs: addresses.iter().filter(|address| **address != own).cloned().collect(),
        self_addr: own,
        security: Security::default(),
        ..VoterConfig::default()
    }
}

/// A temporary directory, in memory if possible, so that fsync on a busy disk does not slow the tests.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let memory = PathBuf::from("/dev/shm");
        let base = if memory.is_dir() { memory } else { std::env::temp_dir() };
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = base.join(format!("tamada-etcd-{}-store-{count}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a folder for temporary files");
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

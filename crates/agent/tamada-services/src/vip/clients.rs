//! Keeps a list of each address's client connections on every member, so that the next owner can end them.
//!
//! This has its own thread, so that neither a busy address nor a slow member delays the HA cycle or the keeper.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use tamada_api::client::Client;
use tamada_model::{MemberName, Reply};
use tamada_os::locked;
use tamada_process::runner::Runner;
use tamada_vip::{AddressKeeper, Connections, MAX_CONNECTIONS, Status};
use tamada_wire::vip::{ConnectionsReply, ConnectionsUpdate};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use super::copy::{self, Peers};
use super::programs::Programs;

pub const NAME: &str = "vip-clients";
/// How long the owner's work must last for an earlier failure to count as over, and the pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One configured address.
#[derive(Clone)]
pub struct Tracked {
    pub connections: Connections,
    /// What the owner fails to do: for a member, or else on this host.
    failures: Arc<Mutex<BTreeMap<Option<MemberName>, String>>>,
}

impl Tracked {
    /// Why a next owner would miss connections.
    pub fn problems(&self) -> Vec<String> {
        let unlisted = self.connections.ledger().borrow().unlisted();
        let too_many =
            (unlisted > 0).then(|| format!("it has {unlisted} more than the {MAX_CONNECTIONS} that are listed"));
        locked(&self.failures).values().cloned().chain(too_many).collect()
    }

    /// A failure is logged when it is new.
    pub fn set_failure(&self, member: Option<&MemberName>, failure: Option<String>) {
        let mut failures = locked(&self.failures);
        let Some(failure) = failure else { return drop(failures.remove(&member.cloned())) };
        if failures.insert(member.cloned(), failure.clone()).as_ref() != Some(&failure) {
            let ip = self.connections.ip();
            tracing::warn!("connections to virtual IP {ip} can hang when it moves: {failure}");
        }
    }

    pub fn forget_members(&self) {
        locked(&self.failures).retain(|member, _| member.is_none());
    }

    /// Answers `POST /tamada/vip`.
    pub fn receive(&self, update: &ConnectionsUpdate) -> Reply {
        let [opened, closed] = [&update.opened, &update.closed].map(|list| copy::from_wire(list));
        if let Err(connection) = self.connections.record(&opened, &closed) {
            let (client, port) = (connection.client, connection.port);
            return Reply::text(400, format!("{client} cannot be a client of port {port} on {}", update.address));
        }
        let ledger = self.connections.ledger();
        let ledger = ledger.borrow();
        let connections = if update.list { copy::to_wire(&ledger.all()) } else { Vec::new() };
        Reply::json(200, serde_json::json!(ConnectionsReply { count: ledger.count(), connections }))
    }
}

/// A handle to the thread, which ends with it.
pub struct Clients {
    runtime: Handle,
    _running: oneshot::Sender<()>,
    keeper: AddressKeeper,
    client: Client,
    peers: watch::Sender<Peers>,
    addresses: BTreeMap<IpAddr, (Tracked, AbortHandle)>,
}

impl Clients {
    pub fn start(keeper: AddressKeeper, client: Client) -> io::Result<Self> {
        let ((_running, dropped), (hand_over, handed)) = (oneshot::channel(), mpsc::channel::<Runtime>());
        // The thread comes first, because dropping a runtime here would panic.
        // Ends when this handle is dropped.
        let thread = std::thread::Builder::new().name(NAME.into()).stack_size(512 * 1024);
        thread.spawn(move || handed.recv().map(|runtime| runtime.block_on(dropped)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let _ = hand_over.send(runtime);
        let (peers, addresses) = Default::default();
        Ok(Self { runtime: handle, _running, keeper, client, peers, addresses })
    }

    /// An address that stays keeps its list.
    pub fn configure(&mut self, runner: &Runner, ips: &[IpAddr], programs: &Programs) -> BTreeMap<IpAddr, Tracked> {
        self.addresses.extract_if(.., |ip, _| !ips.contains(ip)).for_each(|(_, (_, task))| task.abort());
        for ip in ips {
            self.addresses.entry(*ip).or_insert_with(|| {
                let tracked = Tracked { connections: Connections::new(*ip), failures: Arc::default() };
                let state = (
                    runner.clone(),
                    tracked.clone(),
                    self.keeper.status(),
                    self.client.clone(),
                    self.peers.subscribe(),
                    programs.clone(),
                );
                let _on_its_thread = self.runtime.enter();
                let task = runner.spawn(NAME, state, |(runner, tracked, status, client, peers, programs)| {
                    Box::pin(follow(runner, tracked, status, client, peers, programs))
                });
                (tracked, task.abort_handle())
            });
        }
        self.keeper.set_connections(self.addresses.values().map(|(tracked, _)| tracked.connections.clone()).collect());
        self.addresses.iter().map(|(ip, (tracked, _))| (*ip, tracked.clone())).collect()
    }

    pub fn set_peers(&self, new: Peers) {
        self.peers.send_if_modified(|old| std::mem::replace(old, new) != *old);
    }
}

/// The keeper publishes an address after its first announcement, so the clients' answers already come to this host.
/// In a cloud they come only when the provider has moved it, and the prompts must not be used up before.
async fn follow(
    runner: &Runner,
    tracked: &Tracked,
    status: &mut watch::Receiver<Vec<Status>>,
    client: &Client,
    peers: &watch::Receiver<Peers>,
    programs: &Programs,
) {
    let ip = tracked.connections.ip();
    let owns = |all: &Vec<Status>| all.iter().any(|it| it.vip.ip() == ip && it.present && it.wanted == Some(true));
    loop {
        tracked.connections.release();
        locked(&tracked.failures).clear();
        if status.wait_for(owns).await.is_err() {
            return;
        }
        let work = async {
            programs.until_routed(ip).await;
            tokio::select! {
                biased;
                () = own(tracked) => {}
                () = copy::to_all(runner, tracked, client, peers.clone()) => {}
            }
        };
        tokio::select! {
            biased;
            () = async { drop(status.wait_for(|all| !owns(all)).await) } => {}
            () = work => {}
        }
    }
}

async fn own(tracked: &Tracked) {
    loop {
        let mut work = std::pin::pin!(tracked.connections.own());
        let error = match tokio::time::timeout(RETRY_INTERVAL, &mut work).await {
            Ok(error) => error,
            Err(_) => {
                tracked.set_failure(None, None);
                work.await
            }
        };
        tracked.set_failure(None, Some(format!("this member cannot list or reset them: {error}")));
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

//! Notices within half a second that a host has stopped accepting TCP connections.
//!
//! A probe is a SYN, and the kernel's SYN-ACK is the answer, so a starved or frozen server counts as alive. The last ACK
//! of the handshake is held back, and the connection is reset. The server therefore never accepts it: it is not woken,
//! logs nothing, and its backlog does not fill.
//!
//! No clock decides. The detector counts rounds, and looks at its sockets before it counts one, so time in which this
//! process did not run is never taken for silence.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, getpeername, socket_with, sockopt};
use tamada_model::{WatchedHost, host_and_port};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tokio::sync::watch;

/// The time between probes that are answered. Nearly all of the detector's cost is this wake-up.
const INTERVAL: Duration = Duration::from_millis(150);
/// After an unanswered probe, all ports are probed at this interval, for [`RETRIES`] rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
const RETRIES: u32 = 7;
/// Linux sends the ACK that was held back after 200 ms.
const ACK_DELAY: Duration = Duration::from_millis(190);
/// The names of a host that does not answer are resolved again after this many rounds, because it may have moved.
const ROUNDS_PER_LOOKUP: u32 = 20;
const MAX_ADDRESSES_PER_NAME: usize = 4;
/// At [`Pace::Slow`], the pause between an answer and the next probe.
const SLOW_PAUSE: Duration = Duration::from_millis(850);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    Quick,
    Slow,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// Each with a name or address. Only the first is probed while it answers.
    ports: Vec<(String, u16)>,
    pace: Pace,
}

impl Host {
    pub fn of_member(member: &WatchedHost) -> Option<Self> {
        let pace = if member.is_leader { Pace::Quick } else { Pace::Slow };
        Some(Self { ports: vec![host_and_port(&member.api_url)?, host_and_port(&member.conn_url)?], pace })
    }

    /// `None` unless every name is resolved: one port alone could be that of a restarting server.
    fn resolve(&self) -> Option<Vec<SocketAddr>> {
        let found: Vec<_> = self.ports.iter().map(|port| port.to_socket_addrs().ok()).collect::<Option<_>>()?;
        Some(found.into_iter().flat_map(|found| found.take(MAX_ADDRESSES_PER_NAME)).collect())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Liveness {
    #[default]
    Alive,
    /// No port accepts connections, and at least one refuses them. Other servers on the host may work.
    Refusing,
    /// Nothing comes back. The value has the host's names and addresses.
    Silent(Vec<String>),
}

/// The running detectors, so that an agent and its router share one.
static DETECTORS: Mutex<Vec<(Host, watch::Sender<Liveness>)>> = Mutex::new(Vec::new());

/// Watches at most one host. It costs nothing while it watches none.
#[derive(Default)]
pub struct HostWatch(Option<(Host, watch::Receiver<Liveness>)>);

impl HostWatch {
    /// A host counts as alive at first.
    pub fn set(&mut self, host: Option<Host>) {
        if self.0.as_ref().map(|(watched, _)| watched) != host.as_ref() {
            self.0 = host.and_then(subscribe);
        }
    }

    pub fn is_down(&self) -> bool {
        self.0.as_ref().is_some_and(|(_, liveness)| *liveness.borrow() != Liveness::Alive)
    }

    /// Cancel-safe.
    pub async fn changed(&mut self) -> Liveness {
        if let Some((_, liveness)) = &mut self.0
            && liveness.changed().await.is_ok()
        {
            return liveness.borrow_and_update().clone();
        }
        std::future::pending().await
    }
}

/// The detector has its own thread: a name lookup may block, and each of Tokio's longer timers wakes twice.
fn subscribe(host: Host) -> Option<(Host, watch::Receiver<Liveness>)> {
    let mut detectors = locked(&DETECTORS);
    if let Some((_, running)) = detectors.iter().find(|(watched, _)| *watched == host) {
        let mut liveness = running.subscribe();
        liveness.mark_changed();
        return Some((host, liveness));
    }
    let (sender, liveness) = watch::channel(Liveness::Alive);
    let (detector, published) = (Detector::new(host.clone()), sender.clone());
    let thread = std::thread::Builder::new().name("silence".into()).stack_size(256 * 1024);
    let started = thread.spawn(move || detector.run(&published));
    started.inspect_err(|error| tracing::warn!("cannot start the failure detector: {error}")).ok()?;
    detectors.push((host.clone(), sender));
    Some((host, liveness))
}

struct Detector {
    host: Host,
    addresses: Vec<SocketAddr>,
    /// The repeated lookup that is under way.
    lookup: Option<mpsc::Receiver<Vec<SocketAddr>>>,
    /// The unanswered probes, oldest first. A late answer counts too.
    probes: Vec<Probe>,
    /// The rounds of probes since the last answer.
    rounds: u32,
    liveness: Liveness,
}

impl Detector {
    fn new(host: Host) -> Self {
        Self { host, addresses: Vec::new(), lookup: None, probes: Vec::new(), rounds: 0, liveness: Liveness::Alive }
    }

    #[expect(clippy::disallowed_methods, reason = "the thread does nothing else")]
    fn run(mut self, published: &watch::Sender<Liveness>) {
        loop {
            let pause = self.round();
            published.send_if_modified(|old| std::mem::replace(old, self.liveness.clone()) != self.liveness);
            std::thread::sleep(pause);
            let mut detectors = locked(&DETECTORS);
            if published.is_closed() {
                return detectors.retain(|(host, _)| *host != self.host);
            }
        }
    }

    /// Evaluates the earlier probes, sends new ones, and returns the time until the next round.
    fn round(&mut self) -> Duration {
        if self.probes.iter().any(Probe::is_answered) {
            self.probes.clear();
            (self.rounds, self.liveness) = (0, Liveness::Alive);
            if self.host.pace == Pace::Slow {
                return SLOW_PAUSE;
            }
        } else if self.rounds > RETRIES && self.liveness == Liveness::Alive {
            self.liveness = if self.probes.iter().any(Probe::is_refused) { Liveness::Refusing } else { self.silent() };
        }
        self.update_addresses();
        if self.addresses.is_empty() {
            return INTERVAL * ROUNDS_PER_LOOKUP;
        }
        let count = if self.rounds == 0 { 1 } else { self.addresses.len() };
        self.probes.drain(..self.probes.len().saturating_sub(count * RETRIES as usize));
        let sent: Result<Vec<_>, _> = self.addresses[..count].iter().copied().map(Probe::send).collect();
        // A shortage on this host says nothing about the other.
        let Ok(sent) = sent else { return INTERVAL };
        self.probes.extend(sent.into_iter().flatten());
        self.rounds += 1;
        if (2..=RETRIES + 1).contains(&self.rounds) { RETRY_INTERVAL } else { INTERVAL }
    }

    fn silent(&self) -> Liveness {
        let names = self.host.ports.iter().map(|(name, _)| name.clone());
        Liveness::Silent(names.chain(self.addresses.iter().map(|address| address.ip().to_string())).collect())
    }

    /// Only the first lookup is awaited. If this host has lost its network, a lookup hangs for seconds after the network
    /// is back, and a healthy leader would count as silent for that long.
    fn update_addresses(&mut self) {
        match self.lookup.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Ok(found)) => (self.addresses, self.lookup) = (found, None),
            Some(Err(mpsc::TryRecvError::Disconnected)) => self.lookup = None,
            None if self.addresses.is_empty() => self.addresses = self.host.resolve().unwrap_or_default(),
            None if (self.rounds + 1).is_multiple_of(ROUNDS_PER_LOOKUP) => {
                let (host, (sender, lookup)) = (self.host.clone(), mpsc::sync_channel(1));
                let thread = std::thread::Builder::new().name("silence-lookup".into());
                self.lookup = thread.spawn(move || sender.send(host.resolve()?).ok()).ok().map(|_| lookup);
            }
            Some(Err(mpsc::TryRecvError::Empty)) | None => {}
        }
    }
}

struct Probe {
    socket: OwnedFd,
    half_open_until: Deadline,
}

impl Probe {
    /// `None` if the address cannot be reached from here. An error means that this host lacks resources.
    fn send(address: SocketAddr) -> Result<Option<Self>, Errno> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let half_open_until = Deadline::after(ACK_DELAY);
        let socket = socket_with(family, SocketType::STREAM, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC, None);
        let sent = socket.and_then(|socket| {
            // Without this option the probe still works, as a whole connection.
            let _ = sockopt::set_tcp_quickack(&socket, false);
            match connect(&socket, &address) {
                Ok(()) | Err(Errno::INPROGRESS) => Ok(Self { socket, half_open_until }),
                Err(error) => Err(error),
            }
        });
        match sent {
            Err(error @ (Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM)) => Err(error),
            // The local ports are used up. For IPv6, the usual cause is that this host has no such address.
            Err(error @ Errno::ADDRNOTAVAIL) if address.is_ipv4() => Err(error),
            sent => Ok(sent.ok()),
        }
    }

    fn is_answered(&self) -> bool {
        getpeername(&self.socket).is_ok()
    }

    fn is_refused(&self) -> bool {
        sockopt::socket_error(&self.socket) == Ok(Err(Errno::CONNREFUSED))
    }
}

impl Drop for Probe {
    /// A connection that the server may have accepted is closed normally, because PostgreSQL logs a reset.
    fn drop(&mut self) {
        if !self.half_open_until.has_passed() {
            let _ = sockopt::set_socket_linger(&self.socket, Some(Duration::ZERO));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn listener() -> TcpListener {
        TcpListener::bind(("127.0.0.1", tamada_testing::free_port())).unwrap()
    }

    fn host(listeners: &[&TcpListener]) -> Host {
        let ports = listeners.iter().map(|listener| ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port()));
        Host { ports: ports.collect(), pace: Pace::Quick }
    }

    /// The pauses until the host is down, or `None` if it stays alive. Loopback answers at once.
    fn time_to_alarm(detector: &mut Detector) -> Option<Duration> {
        let pauses: Vec<_> =
            (0..500).map_while(|_| Some(detector.round()).filter(|_| detector.liveness == Liveness::Alive)).collect();
        (pauses.len() < 500).then(|| pauses.iter().sum())
    }

    #[test]
    fn one_listening_port_is_enough_even_if_its_server_is_frozen() {
        let (agent, postgres) = (listener(), listener());
        let mut detector = Detector::new(host(&[&agent, &postgres]));
        assert_eq!(time_to_alarm(&mut detector), None);
        drop(agent);
        assert_eq!(time_to_alarm(&mut detector), None);
        postgres.set_nonblocking(true).unwrap();
        // A probe becomes a connection if this test is descheduled for long.
        assert!(postgres.incoming().map_while(Result::ok).count() < 10);
        drop(postgres);
        assert!(time_to_alarm(&mut detector).is_some());
        assert_eq!(detector.liveness, Liveness::Refusing);
    }

    #[test]
    fn a_host_that_drops_probes_is_silent_until_it_answers() {
        let server = listener();
        rustix::net::listen(&server, 0).unwrap();
        let _fills_the_backlog = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let mut detector = Detector::new(host(&[&server]));
        assert_eq!(time_to_alarm(&mut detector), Some(Duration::from_millis(325)));
        assert_eq!(detector.liveness, detector.silent());
        rustix::net::listen(&server, 100).unwrap();
        detector.round();
        detector.round();
        assert_eq!(detector.liveness, Liveness::Alive);
    }

    #[test]
    fn probes_continue_during_a_lookup_and_then_follow_its_result() {
        let (server, moved) = (listener(), listener());
        let mut detector = Detector::new(host(&[&server]));
        detector.round();
        let (found, lookup) = mpsc::sync_channel(1);
        detector.lookup = Some(lookup);
        drop(server);
        assert!(time_to_alarm(&mut detector).is_some());
        found.send(vec![moved.local_addr().unwrap()]).unwrap();
        detector.round();
        detector.round();
        assert_eq!(detector.liveness, Liveness::Alive);
    }

    #[tokio::test]
    async fn watches_share_a_detector_that_ends_with_the_last() {
        let host = host(&[&listener()]);
        let running = || locked(&DETECTORS).iter().filter(|(watched, _)| *watched == host).count();
        let (mut first, mut second) = (HostWatch::default(), HostWatch::default());
        first.set(Some(host.clone()));
        assert_eq!(first.changed().await, Liveness::Refusing);
        second.set(Some(host.clone()));
        assert_eq!((second.changed().await, running()), (Liveness::Refusing, 1));
        drop((first, second));
        while running() > 0 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

//! Keeps the host's addresses in the desired state.
//!
//! The keeper has its own thread, because a netlink request blocks for as long as any other process holds the kernel's
//! routing lock.

use std::io;
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use tamada_model::{Announcements, Mono, VirtualIp};
use tamada_os::clock;
use tokio::sync::watch;

use crate::announce::{Announcer, Schedule};
use crate::connections::Connections;
use crate::error::{Capability, VipError};
use crate::netlink::{self, Netlink};
use crate::plan::{self, Desired, Interface, Precedence, Step};
use crate::refuse::Refuser;

/// Changes are noticed through notifications. This interval covers a lost one, and a host that was suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The state of one address after the keeper's last attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub vip: VirtualIp,
    /// Whether this host should have the address. `None` for [`Desired::Unknown`].
    pub wanted: Option<bool>,
    pub present: bool,
    /// Why the address could not be added, removed or announced. A missing interface or carrier is reported even while
    /// the address is not wanted.
    pub error: Option<VipError>,
}

impl Status {
    /// Whether the address was to be removed, and the kernel has confirmed that it is gone.
    pub fn is_released(&self) -> bool {
        let is_known = matches!(self.error, None | Some(VipError::NoInterface(_) | VipError::NoCarrier(_)));
        self.wanted == Some(false) && !self.present && is_known
    }
}

#[derive(Clone, Default)]
struct Request {
    number: u64,
    addresses: Vec<(VirtualIp, Desired)>,
    announcements: Announcements,
    connections: Vec<Connections>,
}

/// A handle to the keeper's thread. The thread ends with the last handle, and leaves the addresses as they are.
#[derive(Clone)]
pub struct AddressKeeper {
    request: watch::Sender<Request>,
    attempted: watch::Receiver<u64>,
    status: watch::Receiver<Vec<Status>>,
}

impl AddressKeeper {
    pub fn start() -> io::Result<Self> {
        let (request, requests) = watch::channel(Request::default());
        let (attempted_sender, attempted) = watch::channel(0);
        let (status_sender, status) = watch::channel(Vec::new());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let context = runtime.enter();
        let sockets = Netlink::open().and_then(|netlink| Ok((netlink, netlink::changes()?)));
        drop(context);
        let (netlink, changes) = match sockets {
            Ok(sockets) => sockets,
            Err(error) => {
                // Dropping a runtime panics if the caller runs in another one.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (announcer, entries) = (Announcer::default(), Vec::new());
        let worker = Worker { netlink, announcer, entries, attempted: attempted_sender, status: status_sender };
        let thread = std::thread::Builder::new().name("vip".into()).stack_size(512 * 1024);
        thread.spawn(move || {
            tamada_os::protection::share_priority();
            runtime.block_on(worker.run(requests, changes))
        })?;
        Ok(Self { request, attempted, status })
    }

    /// Replaces the desired state. An address that is no longer listed is removed.
    pub fn set(&self, addresses: Vec<(VirtualIp, Desired)>) {
        self.request.send_if_modified(|request| {
            let differs = request.addresses != addresses;
            request.number += u64::from(differs);
            request.addresses = addresses;
            differs
        });
    }

    pub fn set_announcements(&self, announcements: Announcements) {
        self.request.send_modify(|request| request.announcements = announcements);
    }

    /// These lists are brought up to date just before their address is given up.
    pub fn set_connections(&self, connections: Vec<Connections>) {
        self.request.send_modify(|request| request.connections = connections);
    }

    /// Waits until the keeper has made one attempt at the state that was set last, and returns the result. A failed
    /// attempt is repeated in the background.
    pub async fn settled(&self, timeout: Duration) -> Result<Vec<Status>, VipError> {
        let (number, mut attempted) = (self.request.borrow().number, self.attempted.clone());
        let waited = tokio::time::timeout(timeout, attempted.wait_for(|attempted| *attempted >= number)).await;
        match waited.map_err(|_| VipError::Timeout)? {
            Ok(_) => Ok(self.status.borrow().clone()),
            Err(_) => Err(VipError::System("the thread that manages the addresses has ended".to_owned())),
        }
    }

    /// The result of the last attempt, if that was made at the state that was set last.
    pub fn current_status(&self) -> Option<Vec<Status>> {
        let is_current = *self.attempted.borrow() >= self.request.borrow().number;
        is_current.then(|| self.status.borrow().clone())
    }

    /// Changes after every attempt, of which there is one at least every few seconds.
    pub fn attempts(&self) -> watch::Receiver<u64> {
        self.attempted.clone()
    }

    /// Changes only when a field of a [`Status`] does. An address that is no longer listed appears until it is removed.
    pub fn status(&self) -> watch::Receiver<Vec<Status>> {
        self.status.clone()
    }
}

/// The keeper's thread.
struct Worker {
    netlink: Netlink,
    announcer: Announcer,
    entries: Vec<Entry>,
    attempted: watch::Sender<u64>,
    status: watch::Sender<Vec<Status>>,
}

impl Worker {
    async fn run(mut self, mut requests: watch::Receiver<Request>, mut changes: impl Stream<Item = ()> + Unpin) {
        loop {
            while let Some(Some(())) = changes.next().now_or_never() {}
            let request = requests.borrow_and_update().clone();
            self.adopt(&request.addresses);
            for entry in &mut self.entries {
                entry.converge(&self.netlink, &mut self.announcer, &request).await;
            }
            self.entries.retain(|entry| entry.listed || entry.status.present);
            self.publish(request.number);
            let now = clock::mono();
            let wakes = self.entries.iter().flat_map(|entry| entry.next_wake(request.announcements, now));
            let pause = wakes.map(|wake| now.until(wake)).fold(CHECK_INTERVAL, Duration::min);
            tokio::select! {
                changed = requests.changed() => if changed.is_err() { return },
                Some(()) = changes.next() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Entries that are no longer listed come first, so that an address leaves one interface before it joins another.
    fn adopt(&mut self, addresses: &[(VirtualIp, Desired)]) {
        let mut listed = Vec::new();
        for (vip, desired) in addresses {
            let same =
                |entry: &Entry| entry.status.vip.ip() == vip.ip() && entry.status.vip.interface() == vip.interface();
            let known = self.entries.iter().position(same).map(|position| self.entries.remove(position));
            let mut entry = known.unwrap_or_else(|| Entry::new(vip.clone()));
            (entry.status.vip, entry.desired, entry.listed) = (vip.clone(), *desired, true);
            listed.push(entry);
        }
        for entry in &mut self.entries {
            (entry.desired, entry.listed) = (Desired::Release, false);
        }
        self.entries.append(&mut listed);
    }

    fn publish(&self, number: u64) {
        let current: Vec<Status> = self.entries.iter().map(|entry| entry.status.clone()).collect();
        self.status.send_if_modified(|status| std::mem::replace(status, current.clone()) != current);
        self.attempted.send_replace(number);
    }
}

/// One address.
struct Entry {
    status: Status,
    desired: Desired,
    listed: bool,
    /// The state for which the lifetime was last set.
    applied: Desired,
    /// The MAC address that is being announced, while this host owns the address.
    announced: Option<([u8; 6], Schedule)>,
    announce_error: Option<VipError>,
    refuser: Option<Refuser>,
    precedence: Precedence,
    /// Whether the last attempt failed in a way that no notification will end.
    retry: bool,
}

impl Entry {
    fn new(vip: VirtualIp) -> Self {
        Self {
            status: Status { vip, wanted: None, present: false, error: None },
            desired: Desired::Unknown,
            listed: true,
            applied: Desired::Unknown,
            announced: None,
            announce_error: None,
            refuser: None,
            precedence: Precedence::default(),
            retry: false,
        }
    }

    async fn converge(&mut self, netlink: &Netlink, announcer: &mut Announcer, request: &Request) {
        let result = self.apply(netlink, &request.connections).await;
        // The clock is read again: this process may have been frozen, and must not announce what it no longer owns.
        self.status.wanted = match self.desired.at(clock::mono()) {
            Desired::Own { .. } => Some(true),
            Desired::Release => Some(false),
            Desired::Unknown => None,
        };
        match &result {
            Ok(interface) if self.status.present && self.status.wanted == Some(true) => {
                self.announce(interface, announcer, request.announcements);
            }
            Ok(_) | Err(_) => (self.announced, self.announce_error) = (None, None),
        }
        self.retry = matches!(result, Err(VipError::Timeout | VipError::System(_)));
        let action = match (&result, self.status.wanted) {
            (Ok(_), _) => "announce",
            (Err(_), Some(true)) => "add",
            (Err(_), Some(false)) if self.status.present => "remove",
            (Err(_), Some(false) | None) => "manage",
        };
        let error = result.err().or_else(|| self.announce_error.clone());
        if let Some(error) = error.as_ref().filter(|_| error != self.status.error) {
            tracing::error!("could not {action} virtual IP {}: {error}", self.status.vip);
        }
        self.status.error = error;
    }

    async fn apply(&mut self, netlink: &Netlink, connections: &[Connections]) -> Result<Interface, VipError> {
        let vip = &self.status.vip;
        let name = vip.interface();
        let interface = netlink.interface(name).await.inspect_err(|error| {
            self.status.present &= !matches!(error, VipError::NoInterface(_));
        })?;
        let was_present = std::mem::replace(&mut self.status.present, interface.has(vip));
        let desired = self.desired.at(clock::mono());
        if let Desired::Own { until } = desired
            && interface.carrier
            && self.precedence.must_give_way(vip.net(), &interface, clock::mono())
        {
            // Open connections survive the gap.
            netlink.remove(vip.net(), &interface).await?;
            netlink.put(vip, &interface, plan::lifetime(until, clock::mono())).await?;
            tracing::info!(
                "added virtual IP {vip} to {name} again, so that this host's own connections do not start from it"
            );
        }
        for step in plan::steps(vip, desired, self.applied, &interface) {
            match step {
                Step::Add { until } => {
                    self.refuser = None;
                    netlink.put(vip, &interface, plan::lifetime(until, clock::mono())).await?;
                    (self.status.present, self.applied, self.announced) = (true, desired, None);
                    match was_present && self.status.wanted == Some(true) {
                        true => tracing::warn!("virtual IP {vip} was missing from {name}; added it again"),
                        false => tracing::info!("added virtual IP {vip} to {name}"),
                    }
                }
                Step::SetLifetime { until } => {
                    self.refuser = None;
                    netlink.put(vip, &interface, plan::lifetime(until, clock::mono())).await?;
                    self.applied = desired;
                }
                Step::Remove(net) => {
                    if let (Some((mac, _)), Desired::Release) = (self.announced, desired) {
                        // Without it, clients only reconnect later. A missing capability is reported by the announcer.
                        self.refuser = Refuser::start(vip.ip(), interface.index, mac).ok();
                    }
                    // An expired address has no time for this.
                    if self.desired == Desired::Release {
                        connections.iter().filter(|it| it.ip() == vip.ip()).for_each(Connections::before_removal);
                    }
                    netlink.remove(net, &interface).await?;
                    self.status.present = false;
                    let why = if desired == self.desired { "" } else { ": its lease was not renewed in time" };
                    tracing::info!("removed virtual IP {net} from {name}{why}");
                }
            }
        }
        if interface.carrier { Ok(interface) } else { Err(VipError::NoCarrier(name.to_owned())) }
    }

    /// Starts over when the MAC address changes, as it may when a bond fails over.
    fn announce(&mut self, interface: &Interface, announcer: &mut Announcer, announcements: Announcements) {
        let now = clock::mono();
        self.announced = self.announced.filter(|(mac, _)| Some(*mac) == interface.mac);
        let Some(mac) = interface.mac else { return };
        let (_, schedule) = self.announced.get_or_insert((mac, Schedule { start: now, sent: 0, last_sent: now }));
        if schedule.is_due(announcements, matches!(self.desired, Desired::Own { until: Some(_) }), now) {
            (schedule.sent, schedule.last_sent) = (schedule.sent.saturating_add(1), now);
            let sent = announcer.send(&self.status.vip, interface.index, mac);
            self.announce_error = sent.err().map(|error| VipError::from_io(&error, Capability::NetRaw));
        }
    }

    fn next_wake(&self, announcements: Announcements, now: Mono) -> impl Iterator<Item = Mono> {
        let deadline = match self.desired {
            Desired::Own { until } => {
                until.filter(|until| *until > now || (self.status.present && self.status.error.is_none()))
            }
            Desired::Release | Desired::Unknown => None,
        };
        let announcement = self.announced.and_then(|(_, schedule)| schedule.next(announcements));
        [deadline, announcement, self.retry.then(|| now + RETRY_INTERVAL)].into_iter().flatten()
    }
}

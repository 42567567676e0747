//! The agent's `vip` section: which addresses this member owns, and until when.
//!
//! ```text
//!  the core's lease ──► primary ──┐                 ┌──► keeper: adds, announces, removes
//!                                 ├──► addresses ───┤
//!  a lock per address ─► replica ─┘                 └──► guard: removes, if the agent is dead or frozen
//! ```
//!
//! While the keeper has an address, `clients` lists its connections and resets those of former owners, and `copy` sends
//! the list to the other members. `programs` follows `primary` too, and moves an address with the operator's commands.
//! `withhold` stands before all of them, in case the cluster has been replaced.

mod addresses;
mod clients;
mod copy;
pub(crate) mod failure;
mod primary;
mod programs;
mod replica;
mod status;
mod withhold;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{OptionFuture, join};
use tamada_config::{VipAddress, VipConfig, VipRole};
use tamada_core::{Agent, Event};
use tamada_fence::capabilities;
use tamada_fence::guard::AddressDeadlines;
use tamada_model::{DcsConfig, DcsScope, VirtualIp};
use tamada_os::clock;
use tamada_vip::{AddressKeeper, Capability, Desired, VipError};
use tamada_wire::rest::StatusView;
use tokio::sync::{mpsc, watch};

use crate::Context;
use crate::dcs::Opener;
use addresses::Addresses;
use clients::{Clients, Tracked};
use primary::{Facts, Ownership};
use programs::Programs;
use replica::{Candidacy, Contender};
pub use status::VipStatus;
use withhold::{Gate, Want};

/// A removal takes a millisecond, unless another process holds the kernel's routing lock.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Vips {
    config: watch::Sender<VipConfig>,
    /// `None` until an address is configured.
    addresses: watch::Sender<Option<Addresses>>,
    clients: Option<Clients>,
    tracked: watch::Sender<BTreeMap<IpAddr, Tracked>>,
    context: Context,
    events: mpsc::Sender<Event>,
    guard: AddressDeadlines,
    opener: Opener,
    /// As last reloaded.
    dcs: Arc<DcsConfig>,
    scope: DcsScope,
    /// `None` while no address is configured.
    gate: Option<Gate>,
    primary: Ownership,
    programs: Programs,
    contenders: BTreeMap<IpAddr, Contender>,
}

impl Vips {
    pub fn new(context: &Context, events: &mpsc::Sender<Event>, guard: AddressDeadlines, opener: Opener) -> Self {
        let checked = &context.layers().checked;
        let mut vips = Self {
            config: watch::Sender::default(),
            addresses: watch::Sender::default(),
            clients: None,
            tracked: watch::Sender::default(),
            context: context.clone(),
            events: events.clone(),
            guard,
            opener,
            dcs: Arc::new(checked.dcs.clone().without_service()),
            scope: checked.dcs_scope.clone(),
            gate: None,
            primary: Ownership::default(),
            programs: Programs::start(&context.runner),
            contenders: BTreeMap::new(),
        };
        vips.configure(&checked.vip);
        vips
    }

    pub fn status(&self) -> VipStatus {
        VipStatus {
            config: self.config.subscribe(),
            addresses: self.addresses.subscribe(),
            tracked: self.tracked.subscribe(),
            programs: self.programs.clone(),
        }
    }

    /// Applies a new configuration. [`update`](Self::update) must follow.
    pub fn configure(&mut self, config: &VipConfig) {
        let before = self.config.send_replace(config.clone());
        self.programs.configure(config.programs.as_ref());
        if !config.addresses.is_empty() && self.addresses.borrow().is_none() {
            self.start();
        }
        let Some(addresses) = self.addresses.borrow().clone() else { return };
        addresses.keeper().set_announcements(config.announcements);
        self.track_clients(addresses.keeper(), config);
        // A new prefix or lag limit is applied in place.
        let stays = |old: &VipAddress| {
            let place = |address: &VipAddress| (addresses::key(&address.vip), address.role == VipRole::Primary);
            config.addresses.iter().any(|new| place(new) == place(old))
        };
        for old in before.addresses.iter().filter(|old| !stays(old)) {
            addresses.forget(&old.vip);
        }
        // An address that only changes its interface keeps its lock.
        let is_contended = |ip| config.addresses.iter().any(|new| new.vip.ip() == ip && new.role != VipRole::Primary);
        self.contenders.retain(|ip, _| is_contended(*ip));
    }

    /// A failure is logged, and the next reload tries again.
    fn track_clients(&mut self, keeper: &AddressKeeper, config: &VipConfig) {
        if self.clients.is_none() {
            self.clients = Clients::start(keeper.clone(), self.context.client.clone())
                .inspect_err(|error| tracing::error!("could not start listing the clients of virtual IPs: {error}"))
                .ok();
        }
        let Some(clients) = &mut self.clients else { return };
        let ips: Vec<IpAddr> = config.addresses.iter().map(|address| address.vip.ip()).collect();
        self.tracked.send_replace(clients.configure(&self.context.runner, &ips, &self.programs));
    }

    /// Passes a reloaded token to the clients of the replicas' locks. [`update`](Self::update) must follow.
    pub fn configure_dcs(&mut self, dcs: &DcsConfig) {
        self.dcs = Arc::new(dcs.clone().without_service());
    }

    /// A failure is logged, and the next reload tries again.
    fn start(&self) {
        withhold_capabilities();
        if self.context.postgres.process().postmaster_pid().is_some_and(capabilities::are_held_by) {
            tracing::warn!(
                "PostgreSQL was started before the vip section was added, and keeps CAP_NET_ADMIN and CAP_NET_RAW until \
                 it is restarted"
            );
        }
        if let Some(missing) = Capability::missing().first() {
            tracing::error!("virtual IPs cannot be managed: {}", VipError::MissingCapability(*missing));
        }
        match AddressKeeper::start() {
            Ok(keeper) => {
                self.addresses.send_replace(Some(Addresses::start(&self.context.runner, keeper, self.guard.clone())));
            }
            Err(error) => tracing::error!("could not start managing virtual IPs: {error}"),
        }
    }

    /// Follows the core's state. Called after every event.
    pub fn update(&mut self, agent: &Agent, is_stale: bool) {
        let config = self.config.borrow();
        if config.addresses.is_empty() && config.programs.is_none() {
            self.gate = None;
            self.primary.forget();
            self.programs.set_lease(None);
            return;
        }
        let now = clock::now();
        let report = agent.report(now);
        if let Some((clients, peers)) = self.clients.as_ref().zip(copy::peers(&report)) {
            clients.set_peers(peers);
        }
        let facts = Facts::of(&report, agent.state().lease);
        let desired = self.primary.decide(&facts, now.mono);
        let (addresses, view) = (self.addresses.borrow().clone(), StatusView::new(&report, now.mono));
        let has = |vip: &VirtualIp| addresses.as_ref().is_some_and(|addresses| addresses.is_present(vip));
        let qualifies = |role: VipRole| match role {
            VipRole::Replica { max_lag } => {
                !view.is_locked() && tamada_api::server::is_healthy_replica(&view, max_lag, is_stale)
            }
            VipRole::Primary => false,
        };
        let owns = matches!(desired.at(now.mono), Desired::Own { .. });
        let want = if owns {
            // A provider's address cannot be seen here. In a pause it stays with a primary whose agent is stopped.
            let is_routed = report.pause && config.programs.is_some() && config.withheld.is_none();
            let is_present = config.addresses.iter().any(|it| it.role == VipRole::Primary && has(&it.vip));
            Want::OfPrimary { is_held: is_routed || is_present }
        } else if config.addresses.iter().any(|address| qualifies(address.role)) {
            Want::OfReplica
        } else {
            Want::Nothing
        };
        let gate = self.gate.get_or_insert_with(|| Gate::start(&self.context, &self.events));
        let may_take = gate.admits(want, &config, &report, now.mono);
        // Not a release: the keeper of a restarted agent may not have reported yet that this host has the address.
        let desired = if owns && !may_take { Desired::Unknown } else { desired };
        // Unlike an address on an interface, a command needs a running lease in a pause too.
        self.programs.set_lease(facts.lease.filter(|lease| owns && may_take && now.mono < lease.fence_at()));
        let Some(addresses) = &addresses else { return };
        for VipAddress { vip, role } in &config.addresses {
            if *role == VipRole::Primary {
                addresses.set(vip, desired);
                continue;
            }
            if report.postgres.is_none() {
                continue;
            }
            let candidacy = Candidacy {
                vip: vip.clone(),
                healthy: qualifies(*role) && (may_take || has(vip)),
                timeouts: agent.settings().dcs_timeouts(),
                dcs: self.dcs.clone(),
            };
            match self.contenders.get(&vip.ip()) {
                Some(contender) => contender.update(candidacy),
                None => {
                    let contender =
                        Contender::start(&self.context.runner, candidacy, addresses.clone(), &self.opener, &self.scope);
                    self.contenders.insert(vip.ip(), contender);
                }
            }
        }
    }

    /// The leader lock is about to be released, after a clean shutdown or not. The future ends when the primary's
    /// addresses are gone.
    pub fn before_release(&mut self, is_clean: bool) -> impl Future<Output = ()> + use<> {
        self.primary.release();
        let addresses = self.addresses.borrow().clone();
        let config = self.config.borrow();
        let primary = config.addresses.iter().filter(|address| address.role == VipRole::Primary);
        let vips: Vec<VirtualIp> = primary.map(|address| address.vip.clone()).collect();
        let removed = addresses.map(|addresses| addresses.remove(vips));
        join(OptionFuture::from(removed), self.programs.before_release(is_clean)).map(drop)
    }

    /// The agent is exiting. In a pause PostgreSQL keeps running, so the primary keeps its addresses.
    pub async fn stop(&mut self, paused: bool) {
        for contender in std::mem::take(&mut self.contenders).into_values() {
            contender.stop().await;
        }
        if !paused {
            self.before_release(false).await;
        }
        let Some(addresses) = self.addresses.borrow().clone() else { return };
        // The keeper has logged any failure.
        let _ = addresses.keeper().settled(REMOVAL_TIMEOUT).await;
        addresses.forget_removed();
    }
}

/// Must be called before the first thread starts, because each thread has its own capabilities.
pub fn withhold_capabilities() {
    if let Err(error) = capabilities::withhold_from_children() {
        eprintln!("could not keep CAP_NET_ADMIN and CAP_NET_RAW from PostgreSQL: {error}");
    }
}

/// For `--validate-config`: what would keep this host from owning its addresses. None of it prevents a start.
pub async fn host_warnings(config: &VipConfig) -> Vec<String> {
    let mut warnings = Vec::from_iter(config.programs.as_ref().and_then(programs::missing_program));
    for VipAddress { vip, .. } in &config.addresses {
        let problem = match tamada_vip::has_carrier(vip.interface()).await {
            Ok(true) => continue,
            Ok(false) => VipError::NoCarrier(vip.interface().to_owned()),
            Err(error) => error,
        };
        warnings.push(format!("virtual IP {vip}: {problem}"));
    }
    warnings
}

/// Removes the addresses that an earlier agent left, for an agent that has no lease and cannot read the DCS.
pub async fn remove_left_over(config: &VipConfig) {
    let mut left = Vec::new();
    for VipAddress { vip, .. } in &config.addresses {
        if tamada_vip::is_present(vip).await == Ok(true) {
            left.push((vip.clone(), Desired::Release));
        }
    }
    if !left.is_empty()
        && let Ok(keeper) = AddressKeeper::start()
    {
        keeper.set(left);
        // The keeper logs the result, and the caller tries again.
        let _ = keeper.settled(REMOVAL_TIMEOUT).await;
    }
}

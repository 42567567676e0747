//! The state of the addresses, for the REST API, the metrics, `doctor` and PgBouncer. Nothing here blocks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{OptionFuture, join_all};
use serde_json::{Value, json};
use tamada_api::metrics::{Kind, Page, Source};
use tamada_config::{VipConfig, VipRole};
use tamada_model::{Code, Reply, VirtualIp};
use tamada_process::disk::ThreadLimit;
use tamada_process::runner::Runner;
use tamada_vip::{Capability, Ledger, Status, VipError, other_holders};
use tamada_wire::diagnostics::Problem;
use tamada_wire::vip::ConnectionsUpdate;
use tokio::sync::watch;

use super::addresses::Addresses;
use super::clients::Tracked;
use super::failure::Failure;
use super::programs::{Programs, missing_program};
use crate::diagnostics::ProblemSource;

const FAILURE_HINT: &str = "remove the cause, or correct the vip section and reload; the agent keeps trying";
const PROBE_THREADS: usize = 8;
/// They must fit into the time for which a member collects its diagnostics.
const PROBE_ROUNDS: u32 = 10;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct VipStatus {
    pub(super) config: watch::Receiver<VipConfig>,
    pub(super) addresses: watch::Receiver<Option<Addresses>>,
    pub(super) tracked: watch::Receiver<BTreeMap<IpAddr, Tracked>>,
    pub(super) programs: Programs,
}

/// An address as it is reported. One that is in both `vip.addresses` and `vip.programs` is up if both have it.
struct Entry {
    address: String,
    ip: Option<IpAddr>,
    interface: Option<String>,
    role: VipRole,
    is_up: bool,
    has_programs: bool,
    error: Option<String>,
}

fn problem(subject: &str, failure: &Failure) -> Problem {
    let public_message = Some(format!("{subject}: {}", failure.summary));
    Problem { public_message, ..Problem::new(Code::VipFailed, format!("{subject}: {failure}"), FAILURE_HINT) }
}

impl VipStatus {
    /// Each configured address. One that this host could not take has an error even while another member owns it.
    fn list(&self) -> Vec<(VipRole, Status)> {
        let known = self.addresses.borrow().as_ref().map(|addresses| addresses.keeper().status().borrow().clone());
        let config = self.config.borrow();
        let statuses = config.addresses.iter().map(|address| {
            let found = known.iter().flatten().find(|status| status.vip == address.vip).cloned();
            let mut status =
                found.unwrap_or(Status { vip: address.vip.clone(), wanted: None, present: false, error: None });
            status.error =
                status.error.or_else(|| Capability::missing().first().copied().map(VipError::MissingCapability));
            (address.role, status)
        });
        statuses.collect()
    }

    fn entries(&self) -> Vec<Entry> {
        let mut entries = self.configured_entries();
        if let Some(why) = &self.config.borrow().withheld {
            let absent = entries.iter_mut().filter(|entry| !entry.is_up);
            absent.for_each(|entry| entry.error = Some(format!("it is withheld, because {why}")));
        }
        entries
    }

    fn configured_entries(&self) -> Vec<Entry> {
        let entry = |(role, Status { vip, present, error, .. }): (VipRole, Status)| Entry {
            address: vip.to_string(),
            ip: Some(vip.ip()),
            interface: Some(vip.interface().to_owned()),
            role,
            is_up: present,
            has_programs: false,
            error: error.map(|error| error.to_string()),
        };
        let mut entries: Vec<_> = self.list().into_iter().map(entry).collect();
        let Some(address) = self.address_of_programs() else { return entries };
        let (ip, role, outcome) = (address.parse().ok(), VipRole::Primary, self.programs.outcome());
        let (is_up, error) = (outcome == Some(Ok(())), outcome.and_then(Result::err).map(|failure| failure.summary));
        match entries.iter_mut().find(|entry| entry.ip == ip && entry.role == role) {
            Some(entry) => {
                entry.is_up &= is_up;
                entry.has_programs = true;
                entry.error = entry.error.take().or(error);
            }
            None => entries.push(Entry { address, ip, interface: None, role, is_up, has_programs: true, error }),
        }
        entries
    }

    fn address_of_programs(&self) -> Option<String> {
        self.config.borrow().programs.as_ref().map(|programs| programs.address.clone())
    }

    /// Whether this host has, and has announced, all of the primary's addresses. True if there are none.
    pub fn has_primary_addresses(self, runner: &Runner) -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(self.has_all_of_primary());
        runner
            .spawn("vip-status", (self, sender), |(status, sender)| Box::pin(status.follow_primary_addresses(sender)));
        receiver
    }

    async fn follow_primary_addresses(&mut self, sender: &watch::Sender<bool>) {
        loop {
            let mut keeper = self.addresses.borrow().as_ref().map(|addresses| addresses.keeper().status());
            // The list that is read below must not be older than the subscription.
            keeper.iter_mut().for_each(watch::Receiver::mark_unchanged);
            let mut programs = self.programs.changes();
            let has_all = self.has_all_of_primary();
            sender.send_if_modified(|had_all| std::mem::replace(had_all, has_all) != has_all);
            // The keeper is started together with a change of the configuration.
            tokio::select! {
                changed = self.config.changed() => if changed.is_err() { return },
                _ = programs.changed() => {}
                Some(Ok(())) = OptionFuture::from(keeper.as_mut().map(watch::Receiver::changed)) => {}
            }
        }
    }

    fn has_all_of_primary(&self) -> bool {
        self.entries().iter().all(|entry| entry.role != VipRole::Primary || entry.is_up)
    }

    /// The field `vip` of `GET /patroni`. `None` if no address is configured.
    pub fn document(&self) -> Option<Value> {
        let entry = |Entry { address, interface, role, is_up, has_programs, error, .. }| {
            let mut entry = json!({"address": address, "interface": interface, "role": role.text(), "up": is_up});
            error.inspect(|error| entry["error"] = error.as_str().into());
            if has_programs {
                entry["programs"] = true.into();
            }
            entry
        };
        let entries: Vec<Value> = self.entries().into_iter().map(entry).collect();
        (!entries.is_empty()).then(|| entries.into())
    }

    /// Answers `POST /tamada/vip`.
    pub fn receive(&self, update: &ConnectionsUpdate) -> Reply {
        match self.tracked.borrow().get(&update.address) {
            Some(tracked) => tracked.receive(update),
            None => Reply::text(404, format!("{} is not in this member's vip section", update.address)),
        }
    }

    pub fn problems(&self) -> ProblemSource {
        let (status, threads) = (self.clone(), ThreadLimit::new(PROBE_THREADS));
        Arc::new(move || {
            let (status, threads) = (status.clone(), threads.clone());
            async move {
                let conflicts = join_all(status.owned().into_iter().map(|vip| status.conflict(vip, &threads)));
                let (conflicts, of_programs) = tokio::join!(conflicts, status.problem_of_programs(&threads));
                status
                    .current_problems()
                    .into_iter()
                    .chain(of_programs)
                    .chain(conflicts.into_iter().flatten())
                    .collect::<Vec<_>>()
            }
            .boxed()
        })
    }

    async fn problem_of_programs(&self, threads: &ThreadLimit) -> Option<Problem> {
        let config = self.config.borrow().programs.clone()?;
        let address = config.address.clone();
        let failure = match self.programs.outcome() {
            Some(Err(failure)) => failure,
            Some(Ok(())) | None => {
                Failure::new(threads.run(PROBE_TIMEOUT, move || missing_program(&config)).await.ok()??)
            }
        };
        Some(problem(&format!("address {address}"), &failure))
    }

    /// Without an address that a provider routes, where a reply to ARP says nothing about other hosts.
    fn owned(&self) -> Vec<VirtualIp> {
        let routed: Option<IpAddr> = self.address_of_programs().and_then(|address| address.parse().ok());
        let statuses =
            self.list().into_iter().map(|(_, status)| status).filter(|status| Some(status.vip.ip()) != routed);
        statuses.filter(|status| status.present && status.error.is_none()).map(|status| status.vip).collect()
    }

    /// No member reports a host without an agent, so the owner asks the network.
    async fn conflict(&self, vip: VirtualIp, threads: &ThreadLimit) -> Option<Problem> {
        let all: Vec<_> = self.list().iter().map(|(_, status)| status.vip.ip()).collect();
        let (ip, probed) = (vip.ip(), vip.clone());
        let holders = threads.run(PROBE_TIMEOUT, move || other_holders(&probed, &all, &[], PROBE_ROUNDS)).await;
        match holders.unwrap_or_else(|error| Err(VipError::System(error.to_string()))) {
            // It may have moved meanwhile.
            _ if !self.owned().contains(&vip) => None,
            Ok(holders) if holders.is_empty() => None,
            Ok(holders) => Some(Problem::new(
                Code::VipDuplicate,
                format!("its virtual IP {ip} is also on the host with the MAC address {}", holders.join(" and ")),
                &format!(
                    "clients may reach the wrong server; if that host is a member, start its agent; if it belongs to \
                     another cluster, stop that one; otherwise run there: ip address del {vip} dev INTERFACE"
                ),
            )),
            Err(error) => Some(Problem::new(
                Code::NotChecked,
                format!("it cannot ask which hosts have {ip}: {error}"),
                "try again",
            )),
        }
    }

    fn current_problems(&self) -> Vec<Problem> {
        let failed = |(_, Status { vip, error, .. }): (VipRole, Status)| {
            Some(problem(&format!("virtual IP {vip}"), &Failure::new(error?.to_string())))
        };
        let mut problems: Vec<_> = self.list().into_iter().filter_map(failed).collect();
        for (ip, tracked) in self.tracked.borrow().iter() {
            problems.extend(tracked.problems().into_iter().map(|cause| {
                Problem::new(
                    Code::VipClientsUnlisted,
                    format!("connections to virtual IP {ip} can hang when it moves: {cause}"),
                    "remove the cause, or give the clients TCP timeouts; the agent keeps trying",
                )
            }));
        }
        problems
    }

    pub fn metrics(&self) -> Source {
        let status = self.clone();
        Arc::new(move |page| status.add_metrics(page))
    }

    fn add_metrics(&self, page: &mut Page) {
        let list = self.entries();
        if list.is_empty() {
            return;
        }
        let mut add = |name, kind, help, value: &dyn Fn(&Entry) -> u64| {
            let mut family = page.family(name, kind, help);
            for status in &list {
                let interface = status.interface.as_deref().unwrap_or_default();
                let labels = [("address", &*status.address), ("interface", interface), ("role", status.role.text())];
                family.sample(&labels, value(status));
            }
        };
        let of_ledger = |status: &Entry, value: fn(&Ledger) -> u64| {
            let ledger =
                status.ip.and_then(|ip| self.tracked.borrow().get(&ip).map(|tracked| tracked.connections.ledger()));
            ledger.map_or(0, |ledger| value(&ledger.borrow()))
        };
        let help = "Value is 1 if this host has the virtual IP, 0 otherwise.";
        add("tamada_vip_up", Kind::Gauge, help, &|status| status.is_up.into());
        let help = "Value is 1 if this host cannot add, remove or announce the virtual IP, 0 otherwise.";
        add("tamada_vip_error", Kind::Gauge, help, &|status| status.error.is_some().into());
        let help = "Client connections to the virtual IP that this member knows of.";
        add("tamada_vip_connections", Kind::Gauge, help, &|status| of_ledger(status, |it| it.count() as u64));
        let help = "Connections of former owners of the virtual IP that this member has tried to reset.";
        add("tamada_vip_resets_total", Kind::Counter, help, &|status| of_ledger(status, Ledger::prompted));
    }
}

//! Keeps a cluster that may have been replaced from taking its addresses. See `docs/operate/virtual-ip.md`.
//!
//! After a long [`Outage`], a member looks for a replacement before it takes an address. The leader stores what it finds
//! as `vip_withheld` in the dynamic configuration, which binds every member until the operator removes it.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_config::{VipConfig, VipRole, dynamic};
use tamada_core::Event;
use tamada_dcs::key::{self, Key as _};
use tamada_model::outage::{Outage, Sign};
use tamada_model::{Cluster, Ctl, Mono, Report, VirtualIp};
use tamada_process::disk::{self, ThreadLimit};
use tamada_process::runner::AbortOnDrop;
use tamada_vip::other_holders;
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::events::one_line;
use tokio::net::lookup_host;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::Context;

const DISK_TIMEOUT: Duration = Duration::from_secs(2);
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
const DNS_TIMEOUT: Duration = Duration::from_secs(1);
/// The result lasts until the operator acts, so a host that answers is watched for 3 s.
const PROBE_ROUNDS: u32 = 30;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_RETRY: Duration = Duration::from_secs(1);

/// Which addresses this member would take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Want {
    Nothing,
    OfReplica,
    /// `is_held`: this host has one of them already.
    OfPrimary {
        is_held: bool,
    },
}

pub struct Gate {
    context: Context,
    events: mpsc::Sender<Event>,
    /// How long before the start of this agent a leader was seen. It is empty until the file has been read.
    age: Arc<OnceLock<Duration>>,
    /// Notifies the task that keeps that file.
    leader_seen: watch::Sender<()>,
    _recorder: AbortOnDrop,
    outage: Option<Outage>,
    check: Option<Check>,
    /// This leader has logged that it withholds the addresses.
    has_logged: bool,
}

struct Check {
    want: Want,
    passed: Arc<OnceLock<()>>,
    _task: AbortOnDrop,
}

impl Gate {
    pub fn start(context: &Context, events: &mpsc::Sender<Event>) -> Self {
        let (age, (leader_seen, seen)) = (Arc::new(OnceLock::new()), watch::channel(()));
        let state = (context.clone(), events.clone(), age.clone(), seen);
        let recorder = context
            .runner
            .spawn("vip-outage", state, |(context, events, age, seen)| Box::pin(record(context, events, age, seen)));
        let (context, events, _recorder) = (context.clone(), events.clone(), AbortOnDrop(recorder));
        Self { context, events, age, leader_seen, _recorder, outage: None, check: None, has_logged: false }
    }

    /// Whether this member may take the addresses that it wants. One that it has stays in any case.
    pub fn admits(&mut self, want: Want, config: &VipConfig, report: &Report, now: Mono) -> bool {
        let is_held = want == Want::OfPrimary { is_held: true };
        self.log(config.withheld.as_deref().filter(|_| want == Want::OfPrimary { is_held: false }), report.ctl());
        let Some(age) = self.age.get() else { return is_held };
        let outage = self.outage.get_or_insert_with(|| Outage::new(*age, report.ttl, now));
        let check = self.check.take().filter(|check| check.want == want);
        let has_passed = check.as_ref().is_some_and(|check| check.passed.get().is_some());
        let is_leader = matches!(want, Want::OfPrimary { .. });
        let is_settled = config.withheld.is_some() || is_held || is_leader && (has_passed || !outage.is_long(now));
        if outage.observe(if is_settled { Sign::Proof } else { Sign::of(report, now) }, report.ttl, now) {
            self.leader_seen.send_replace(());
        }
        if is_settled || want == Want::Nothing || !outage.was_long_lately(now) {
            return is_held || config.withheld.is_none();
        }
        self.check = Some(check.unwrap_or_else(|| self.start_check(want, config)));
        has_passed
    }

    fn log(&mut self, withheld: Option<&str>, ctl: Ctl<'_>) {
        let has_logged = std::mem::replace(&mut self.has_logged, withheld.is_some());
        if let Some(why) = withheld.filter(|_| !has_logged) {
            tracing::error!("this cluster withholds its virtual IPs, because {why}");
            tracing::info!("Hint: {}", tamada_diagnose::vip::give_back_hint(ctl));
        }
    }

    fn start_check(&self, want: Want, config: &VipConfig) -> Check {
        let (context, events, config) = (self.context.clone(), self.events.clone(), config.clone());
        let passed = Arc::new(OnceLock::new());
        let result = passed.clone();
        let task = self.context.runner.spawn_per_use("vip-check", async move {
            match find_replacement(&context, &config).await {
                None => {
                    result.get_or_init(|| ());
                    let _ = events.send(Event::Wake).await;
                }
                // A replica may be the only member that was away, so it does not decide for the cluster.
                Some(_) if want == Want::OfReplica => {}
                Some(why) => store(&context, &why).await,
            }
        });
        Check { want, passed, _task: AbortOnDrop(task) }
    }
}

/// Carries the time at which a leader was last seen across restarts. Without the file, no outage is known.
async fn record(
    context: &Context,
    events: &mpsc::Sender<Event>,
    age: &OnceLock<Duration>,
    seen: &mut watch::Receiver<()>,
) {
    let (thread, postgres) = (ThreadLimit::new(1), context.postgres.clone());
    let read = thread.run(DISK_TIMEOUT, move || postgres.time_since_leader_seen()).await;
    age.get_or_init(|| read.ok().flatten().unwrap_or_default());
    let _ = events.send(Event::Wake).await;
    while seen.changed().await.is_ok() {
        let postgres = context.postgres.clone();
        if let Ok(Err(error)) = thread.run(DISK_TIMEOUT, move || postgres.note_leader_seen()).await {
            tracing::debug!("cannot record that the cluster has a leader: {error}");
        }
        sleep(RECORD_INTERVAL).await;
    }
}

/// Uses only what the DCS already says about the stanza. A probe that fails is no evidence.
async fn find_replacement(context: &Context, config: &VipConfig) -> Option<String> {
    let members = member_addresses(context.report().cluster.as_deref()?).await;
    let all: Vec<IpAddr> = config.addresses.iter().map(|address| address.vip.ip()).collect();
    // For an address that a provider routes, a reply to ARP says nothing about other hosts.
    let routed = config.programs.as_ref().and_then(|programs| programs.address.parse().ok());
    // A standby keeps its address through an outage, and one lost reply would make it a stranger.
    let has_primary = config.addresses.iter().any(|address| address.role == VipRole::Primary);
    let probed = config.addresses.iter().filter(|address| address.role == VipRole::Primary || !has_primary);
    let probed = probed.filter(|address| Some(address.vip.ip()) != routed);
    let probes = probed.filter_map(|address| Some(foreign_holder(address.vip.clone(), all.clone(), members.clone()?)));
    let holder = join_all(probes).await.into_iter().flatten().next();
    let found = context.report().cluster.as_deref().and_then(successor).or(holder)?;
    Some(one_line(&format!("the cluster had no leader for a long time, and {found}")))
}

fn successor(cluster: &Cluster) -> Option<String> {
    let rival = BackupTasks::of(cluster).ownership?.rival.filter(|rival| rival.is_successor)?;
    let leader = rival.leader.map(|leader| format!(", led by {leader},")).unwrap_or_default();
    Some(format!("a cluster from its backups{leader} has replaced it"))
}

/// A lost member counts too: a host whose agent was stopped in a pause keeps the address. `None` if a name
/// cannot be resolved, because any host that answers may then be a member.
async fn member_addresses(cluster: &Cluster) -> Option<Vec<IpAddr>> {
    let lookups = cluster.member_hosts().into_iter().map(|host| timeout(DNS_TIMEOUT, lookup_host((host, 0_u16))));
    let found: Option<Vec<_>> = join_all(lookups).await.into_iter().map(|found| found.ok()?.ok()).collect();
    Some(found?.into_iter().flatten().map(|address| address.ip()).collect())
}

async fn foreign_holder(vip: VirtualIp, all: Vec<IpAddr>, members: Vec<IpAddr>) -> Option<String> {
    let ip = vip.ip();
    let probe = move || other_holders(&vip, &all, &members, PROBE_ROUNDS).ok()?.pop();
    let mac = disk::run(PROBE_TIMEOUT, probe).await.ok()??;
    Some(format!("a host that is no member ({mac}) answered on {ip}"))
}

/// Ends when the gate sees the key in force, and drops its check.
async fn store(context: &Context, why: &str) {
    loop {
        let report = context.report();
        if let Some(cluster) = &report.cluster
            && let Some(config) = &cluster.config
            && let Some(config) = dynamic::with_vip_withheld(&config.value, why)
        {
            let timeout = context.layers().checked.settings.retry_timeout;
            key::Config.swap(&*context.dcs, cluster, config, timeout).await;
        }
        sleep(WRITE_RETRY).await;
    }
}

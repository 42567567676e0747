//! Runs one task for each address until a signal arrives, and applies a reloaded configuration.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tamada_process::systemd;
use tamada_vip::{AddressKeeper, VipError};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use crate::manager::{basic, hetzner};
use crate::settings::{Flags, ManagerSettings, Settings, Vip};
use crate::startup;
use crate::trigger::follow::follow;

/// How often the tasks are checked, and the service manager's watchdog is notified.
const TICK: Duration = Duration::from_millis(500);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error("cannot open a netlink socket: {0}")]
    Netlink(io::Error),
    #[error("the task that manages {0} has failed")]
    TaskFailed(String),
    #[error("could not remove {0}: {1}")]
    NotRemoved(String, VipError),
}

pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    reload: Signal,
    hand_over: Signal,
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            reload: signal(SignalKind::hangup())?,
            hand_over: signal(SignalKind::user_defined1())?,
        })
    }
}

pub struct Daemon {
    flags: Flags,
    log: tamada_log::Handle,
    keeps_on_exit: bool,
    addresses: Vec<Managed>,
}

enum OnExit {
    Release,
    Keep,
}

/// One address. The keeper outlives the task, so that the address is removed also after a panic.
struct Managed {
    vip: Arc<Vip>,
    keeper: Option<AddressKeeper>,
    task: JoinHandle<()>,
}

impl Daemon {
    pub fn new(flags: Flags, log: tamada_log::Handle) -> Self {
        Self { flags, log, keeps_on_exit: false, addresses: Vec::new() }
    }

    /// After an error the addresses are removed even with `keep-on-exit`, because no successor is planned.
    pub async fn run(mut self, settings: Settings, signals: Signals) -> Result<(), DaemonError> {
        let outcome = self.serve(settings, signals).await;
        systemd::notify_stopping();
        if let Ok(OnExit::Keep) = outcome {
            info!("leaving the addresses as they are");
            return Ok(());
        }
        let mut result = outcome.map(drop);
        for address in self.addresses {
            result = result.and(address.release().await);
        }
        result
    }

    async fn serve(&mut self, settings: Settings, mut signals: Signals) -> Result<OnExit, DaemonError> {
        self.apply(settings).await?;
        systemd::notify_ready();
        let mut tick = tokio::time::interval(TICK);
        let keeps = loop {
            tokio::select! {
                // SIGUSR1 comes first, because `systemctl restart` may follow it at once.
                biased;
                _ = signals.hand_over.recv() => break true,
                _ = signals.terminate.recv() => break self.keeps_on_exit,
                _ = signals.interrupt.recv() => break self.keeps_on_exit,
                _ = signals.reload.recv() => self.reload().await?,
                _ = tick.tick() => match self.addresses.iter().find(|address| address.task.is_finished()) {
                    Some(address) => return Err(DaemonError::TaskFailed(address.vip.cidr())),
                    None => systemd::notify_alive(),
                },
            }
        };
        info!("Received exit signal");
        Ok(if keeps { OnExit::Keep } else { OnExit::Release })
    }

    async fn reload(&mut self) -> Result<(), DaemonError> {
        systemd::notify_reloading();
        let loading = startup::load(&self.flags, startup::Purpose::Run);
        let problems = match tokio::time::timeout(RELOAD_TIMEOUT, loading).await {
            Ok((Some(settings), report)) => {
                report.warnings.iter().for_each(|warning| warn!("{warning}"));
                self.log.apply_console(settings.is_verbose);
                self.apply(settings).await?;
                Vec::new()
            }
            Ok((None, report)) => [report.missing, report.errors].concat(),
            Err(_) => vec!["reading the files timed out".to_owned()],
        };
        match problems.is_empty() {
            true => info!("reloaded the configuration"),
            false => error!("keeping the previous configuration: {}", problems.join("; ")),
        }
        systemd::notify_ready();
        Ok(())
    }

    /// An address whose settings have changed stays as it is until its new trigger has answered.
    async fn apply(&mut self, settings: Settings) -> Result<(), DaemonError> {
        self.keeps_on_exit = settings.keeps_on_exit;
        let is_dropped = |old: &mut Managed| !settings.vips.iter().any(|vip| vip.is_same_address(&old.vip));
        for old in self.addresses.extract_if(.., is_dropped).collect::<Vec<_>>() {
            if let Err(error) = old.release().await {
                error!("{error}; remove it with `ip address delete`");
            }
        }
        for vip in settings.vips {
            match self.addresses.iter_mut().find(|old| old.vip.is_same_address(&vip)) {
                Some(old) if *old.vip == vip => {}
                Some(old) => {
                    old.task.abort();
                    *old = Managed::start(vip, old.keeper.clone());
                }
                None => {
                    let keeper = match vip.manager {
                        ManagerSettings::Basic(_) => Some(AddressKeeper::start().map_err(DaemonError::Netlink)?),
                        ManagerSettings::Hetzner(_) => None,
                    };
                    self.addresses.push(Managed::start(vip, keeper));
                }
            }
        }
        Ok(())
    }
}

impl Managed {
    fn start(vip: Vip, keeper: Option<AddressKeeper>) -> Self {
        let vip = Arc::new(vip);
        Self { task: tokio::spawn(manage(vip.clone(), keeper.clone())), vip, keeper }
    }

    async fn release(self) -> Result<(), DaemonError> {
        // The runtime has one thread, so the task is not running now, and will not run again.
        self.task.abort();
        let (ManagerSettings::Basic(settings), Some(keeper)) = (&self.vip.manager, &self.keeper) else { return Ok(()) };
        let released = basic::release(keeper, &settings.address).await;
        released.map_err(|error| DaemonError::NotRemoved(self.vip.cidr(), error))
    }
}

async fn manage(vip: Arc<Vip>, keeper: Option<AddressKeeper>) {
    let (verdict, verdicts) = watch::channel(Default::default());
    let manager = async {
        match (&vip.manager, &keeper) {
            (ManagerSettings::Basic(settings), Some(keeper)) => basic::manage(keeper, &vip, settings, verdicts).await,
            (ManagerSettings::Basic(_), None) => {}
            (ManagerSettings::Hetzner(settings), _) => match hetzner::manage(&vip, settings, verdicts).await {},
        }
    };
    tokio::select! {
        never = follow(&vip, &verdict) => match never {},
        () = manager => {}
    }
}

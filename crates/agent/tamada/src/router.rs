//! `tamada router`: the router as a process of its own.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use tamada_api::client::Client;
use tamada_config::{Environment, LocalConfig, RouterSettings, check_for_router, format_errors};
use tamada_core::Exit;
use tamada_log as log;
use tamada_process::systemd;
use tamada_router::{ClusterAccess, MemberError, Router, try_members};
use tamada_services::router::settings;

use crate::runtime::{self, FatalError};
use crate::signals::{Signal, Signals};

/// The configuration of `tamada router`, as read and as validated.
struct Standalone {
    local: LocalConfig,
    checked: RouterSettings,
}

/// `tamada router`
pub fn run(path: Option<PathBuf>) -> ExitCode {
    match Standalone::load(path.as_deref()) {
        Ok(standalone) => runtime::run_with_log(&standalone.checked.log.clone(), |log| standalone.serve(log)),
        Err(errors) => runtime::fail(errors),
    }
}

/// `tamada router --validate-config`
pub fn validate(path: Option<&Path>) -> ExitCode {
    let validated = Standalone::load(path).and_then(|Standalone { checked, .. }| {
        checked.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
        validate_members(&checked)
    });
    validated.map_or_else(runtime::fail, |()| ExitCode::SUCCESS)
}

/// A cluster that is down is no mistake in the file, and one member is enough to find the others.
fn validate_members(RouterSettings { scope, ctl, router, .. }: &RouterSettings) -> Result<(), String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let outcomes = runtime.block_on(try_members(&Client::new(ctl), scope, &router.members));
    runtime.shutdown_background();
    for (url, outcome) in router.members.iter().zip(&outcomes) {
        if let Err(error) = outcome {
            eprintln!("WARNING: router.members: {url}: {error}");
        }
    }
    let has_mismatch = outcomes.iter().any(|outcome| matches!(outcome, Err(MemberError::Mismatch(_))));
    if has_mismatch && outcomes.iter().all(Result::is_err) {
        return Err("router.members: no member can be used; check these URLs, scope and ctl.cacert".to_owned());
    }
    Ok(())
}

impl Standalone {
    fn load(path: Option<&Path>) -> Result<Self, String> {
        let (environment, _) = Environment::take_from_process();
        Self::of(tamada_config::load(path, environment).map_err(|failure| failure.to_string())?)
    }

    fn of(local: LocalConfig) -> Result<Self, String> {
        let checked = check_for_router(&local).map_err(|errors| format_errors(&errors))?;
        Ok(Self { local, checked })
    }

    /// The router is all that this process does, so a failure to listen at the start ends it.
    async fn serve(mut self, log: log::Handle) -> Result<Exit, FatalError> {
        self.checked.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let mut signals = Signals::new().map_err(FatalError::new)?;
        let client = Client::new(&self.checked.ctl);
        let RouterSettings { scope, dcs, router, .. } = self.checked.clone();
        let cluster = ClusterAccess { scope, dcs, member: None, client: client.clone() };
        let router = Router::start(cluster, settings(&router)).map_err(FatalError::new)?;
        let mut monitor = router.monitor();
        if monitor.started().await.is_err() {
            // The router has logged the reason.
            return Ok(Exit::Failure);
        }
        systemd::notify_ready();
        loop {
            tokio::select! {
                signal = signals.next() => match signal {
                    Signal::Stop => break,
                    Signal::Reload => self.reload(&router, &client, &log),
                },
                () = monitor.ended() => return Err(FatalError::new("the router panicked; this is a bug, please report it")),
            }
        }
        systemd::notify_stopping();
        Ok(Exit::Requested)
    }

    /// An invalid file changes nothing.
    fn reload(&mut self, router: &Router, client: &Client, log: &log::Handle) {
        systemd::notify_reloading();
        let read = self.local.reload().unwrap_or_else(|| Ok(self.local.clone()));
        match read.map_err(|failure| failure.to_string()).and_then(Self::of) {
            Ok(Self { local, checked }) => {
                checked.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                if checked.needs_restart_after(&self.checked) {
                    tracing::warn!(
                        "scope, namespace or the DCS section has changed; restart the router to use the change"
                    );
                } else if let Some((dcs, _)) = checked.dcs {
                    router.configure_dcs(dcs);
                }
                // The log file is reopened even if nothing has changed, for logrotate.
                if let Err(error) = log.apply(&checked.log) {
                    tracing::error!("the log configuration could not be applied: {error}");
                }
                client.configure(&checked.ctl);
                router.configure(settings(&checked.router));
                self.local = local;
            }
            Err(reason) => {
                tracing::error!("the configuration cannot be used, so the previous one stays in force: {reason}")
            }
        }
        systemd::notify_ready();
    }
}

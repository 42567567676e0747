//! Runs the router: inside a member's agent, or alone as `tamada router`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tamada_api::client::Client;
use tamada_api::metrics::{self, Page};
use tamada_config::{
    CheckedConfig, Environment, Layers, LocalConfig, RouterConfig, RouterSettings, check_for_router, format_errors,
};
use tamada_core::Exit;
use tamada_log as log;
use tamada_model::{DcsScope, MemberName};
use tamada_router::proxy::Options;
use tamada_router::{ClusterAccess, MemberError, Monitor, Policy, Router, Settings, try_members};
use tamada_wire::diagnostics::Problem;
use tokio::sync::watch;

use crate::diagnostics::ProblemSource;
use crate::process;
use crate::runtime::{self, FatalError};
use crate::signals::{Signal, Signals};

const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// A member's router: `None` without the section, and an error if its thread could not be started. A router that fails
/// never stops the agent: PostgreSQL must stay managed.
pub struct MemberRouter(watch::Receiver<Option<Result<Monitor, String>>>);

impl MemberRouter {
    /// Starts, changes and stops the router as the configuration is reloaded, and restarts it if it has ended.
    pub fn start(mut layers: watch::Receiver<Arc<Layers>>, scope: String, client: Client) -> Self {
        let (published, current) = watch::channel(None);
        tokio::spawn(async move {
            let mut router = None;
            loop {
                let latest = layers.borrow_and_update().clone();
                router = converge(router, &latest.checked, &scope, &client);
                let state = router.as_ref().map(|router| router.as_ref().map(Router::monitor).map_err(String::clone));
                published.send_replace(state.clone());
                let failed = async {
                    match state {
                        Some(Ok(mut monitor)) => monitor.ended().await,
                        Some(Err(_)) => {}
                        None => std::future::pending().await,
                    }
                    tokio::time::sleep(RESTART_INTERVAL).await;
                };
                tokio::select! {
                    changed = layers.changed() => if changed.is_err() { return },
                    () = failed => router = router.filter(Result::is_err),
                }
            }
        });
        Self(current)
    }

    pub fn metrics(&self) -> metrics::Source {
        let current = self.0.clone();
        Arc::new(move |page: &mut Page| {
            let state = current.borrow().clone();
            match state {
                Some(Ok(monitor)) => monitor.add_metrics(page),
                Some(Err(_)) => Monitor::add_up_metric(page, false),
                None => {}
            }
        })
    }

    pub fn problems(&self) -> ProblemSource {
        let current = self.0.clone();
        Arc::new(move || {
            let failure =
                current.borrow().clone().and_then(|state| state.map_or_else(Some, |monitor| monitor.failure()));
            let hint = "remove the cause, or correct the router section and reload; the router retries every second";
            let problem =
                failure.map(|message| Problem { code: "router-failed".to_owned(), message, hint: hint.to_owned() });
            std::future::ready(Vec::from_iter(problem)).boxed()
        })
    }
}

/// Returns the router that the configuration asks for.
fn converge(
    router: Option<Result<Router, String>>,
    checked: &CheckedConfig,
    scope: &str,
    client: &Client,
) -> Option<Result<Router, String>> {
    let Some(settings) = checked.router.as_ref().map(settings) else {
        if router.is_some() {
            tracing::info!("router: stopping, because its section was removed");
        }
        return None;
    };
    let dcs = checked.dcs.clone().without_service();
    if let Some(Ok(running)) = &router {
        running.configure(settings);
        running.configure_dcs(dcs);
        return router;
    }
    // Without a name, the DCS client never takes the member's keys for its own.
    let dcs_scope = DcsScope { name: MemberName::new(""), ..checked.dcs_scope.clone() };
    let (dcs, member) = (Some((dcs, dcs_scope)), Some(checked.me.name.clone()));
    let cluster = ClusterAccess { scope: scope.to_owned(), dcs, member, client: client.clone() };
    let started =
        Router::start(cluster, settings).map_err(|error| format!("cannot start the router's thread: {error}"));
    if let (Err(failure), None) = (&started, &router) {
        tracing::error!("{failure}");
    }
    Some(started)
}

fn settings(config: &RouterConfig) -> Settings {
    Settings {
        read_write: config.read_write.clone(),
        read_only: config.read_only.clone(),
        http_listen: config.http_listen.clone(),
        members: config.members.clone(),
        data_dir: config.data_dir.clone(),
        site: config.site.clone(),
        proxy: Options {
            hold_timeout: config.hold_timeout,
            max_held: config.max_held,
            max_connections: config.max_connections,
            connect_timeout: config.connect_timeout,
            threads: config.threads,
            read_only_affinity: config.read_only_affinity,
            read_write: Vec::new(),
            read_only: Vec::new(),
        },
        policy: Policy {
            uses_replicas: config.read_only.is_some(),
            max_lag: config.max_lag,
            fallback_to_primary: config.fallback_to_primary,
            check_interval: config.check_interval,
            check_timeout: config.check_timeout,
        },
    }
}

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
        process::notify_ready();
        loop {
            tokio::select! {
                signal = signals.next() => match signal {
                    Signal::Stop => break,
                    Signal::Reload => self.reload(&router, &client, &log),
                },
                () = monitor.ended() => return Err(FatalError::new("the router panicked; this is a bug, please report it")),
            }
        }
        process::notify_stopping();
        Ok(Exit::Requested)
    }

    /// An invalid file changes nothing.
    fn reload(&mut self, router: &Router, client: &Client, log: &log::Handle) {
        process::notify_reloading();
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
        process::notify_ready();
    }
}

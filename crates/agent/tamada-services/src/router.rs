//! Runs the router inside a member's agent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tamada_api::client::Client;
use tamada_api::metrics::{self, Page};
use tamada_config::{CheckedConfig, RouterConfig};
use tamada_model::{Code, DcsScope, MemberName};
use tamada_router::proxy::Options;
use tamada_router::{ClusterAccess, Monitor, Policy, Router, Settings};
use tamada_wire::diagnostics::Problem;
use tokio::sync::watch;

use crate::Context;
use crate::diagnostics::ProblemSource;

const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// A member's router: `None` without the section, and an error if its thread could not be started. A router that fails
/// never stops the agent: PostgreSQL must stay managed.
pub struct MemberRouter(watch::Receiver<Option<Result<Monitor, String>>>);

impl MemberRouter {
    pub fn start(context: &Context) -> Self {
        let (published, current) = watch::channel(None);
        context.runner.spawn("router", (context.clone(), published), |(context, published)| {
            Box::pin(keep_running(context, published))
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
            let problem = failure.map(|message| Problem::new(Code::RouterFailed, message, hint));
            std::future::ready(Vec::from_iter(problem)).boxed()
        })
    }
}

/// Starts, changes and stops the router as the configuration is reloaded, and restarts it if it has ended.
async fn keep_running(context: &Context, published: &watch::Sender<Option<Result<Monitor, String>>>) {
    let (mut layers, scope) = (context.layers.clone(), context.report().scope.clone());
    let mut router = None;
    loop {
        let latest = layers.borrow_and_update().clone();
        router = converge(router, &latest.checked, &scope, &context.client);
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

pub fn settings(config: &RouterConfig) -> Settings {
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

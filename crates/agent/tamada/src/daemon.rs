//! Starts the agent: loads and checks the configuration, builds the components, and runs the main loop.
//!
//! Nothing on the host is changed until every check has passed.

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use tamada_api::client::Client;
use tamada_api::metrics;
use tamada_api::server::{self, Listener};
use tamada_config::CheckedConfig;
use tamada_core::{Agent, Event, Exit};
use tamada_dashboard::Dashboard;
use tamada_dcs::name::Name;
use tamada_fence::data_dir_lock;
use tamada_fence::data_dirs;
use tamada_fence::guard::GuardController;
use tamada_fence::watchdog::Watchdog;
use tamada_log as log;
use tamada_model::{Cluster, LogConfig, Mono, Report, RestApiConfig};
use tamada_os::clock;
use tamada_pgbouncer::PgBouncers;
use tamada_postgres::{Postgres, RunningPrimary};
use tamada_process::runner::Runner;
use tamada_process::systemd;
use tamada_services::backups::beside::Beside;
use tamada_services::dcs::{EmbeddedNode, OpenDcs, Opener};
use tamada_services::diagnostics::{Collector, ProblemSource};
use tamada_services::events::Events;
use tamada_services::host::HostSampler;
use tamada_services::metrics::AgentMetrics;
use tamada_services::router::MemberRouter;
use tamada_services::router_reads::RouterReads;
use tamada_services::subnets::SubnetWatch;
use tamada_services::vip::{self, Vips};
use tamada_services::watched_hosts::WatchedHosts;
use tamada_services::{
    Context, backups, certificates, citus, claim, manifest_source, pgbouncer, probe, roster, secrets, slots, staleness,
    upgrade,
};
use tokio::sync::{mpsc, watch};

use crate::agent_handle::{ChannelHandle, PendingRequest};
use crate::configuration::Configuration;
use crate::dcs_wait::{DcsWait, Joined};
use crate::drive::Driver;
use crate::execute::Executor;
use crate::gather;
use crate::runtime::{self, FatalError};
use crate::signals::Signals;
use crate::unsupervised::{self, StartupExit};

/// How many events or requests may be queued for the agent. A longer queue would mean that the agent hangs.
const CHANNEL_CAPACITY: usize = 64;

/// For a newcomer who typed `tamada` or `tamada status`. Under Patroni's name, the error stays as Patroni's.
const NO_FILE_HINT: &str = "Hint: this command starts the agent, which needs a configuration; `tamada init` writes one.\n\
                            Hint: to inspect a cluster, use `tamadactl list` or `tamadactl why`. \
                            `tamada --help` lists all commands.";

/// `name` is the name under which the binary was called.
pub fn run(path: Option<PathBuf>, name: &str) -> ExitCode {
    let data_dirs = data_dirs::of_this_agent(path.as_deref());
    let configuration = match Configuration::load(path.as_deref()) {
        Ok(configuration) => configuration,
        Err(error) if name == "tamada" && path.as_ref().is_none_or(|path| matches!(path.try_exists(), Ok(false))) => {
            let hint = match path.and_then(|path| path.read_link().ok()) {
                Some(target) => format!("Hint: it is a symbolic link to {}, which does not exist.", target.display()),
                None => NO_FILE_HINT.to_owned(),
            };
            return fail(format!("{error}\n{hint}"), data_dirs);
        }
        Err(error) => return fail(error, data_dirs),
    };
    // Without a `vip` section, callbacks keep these capabilities: they may be what moves an address.
    if !configuration.checked().vip.addresses.is_empty() {
        vip::withhold_capabilities();
    }
    tamada_os::protection::protect_agent();
    let mut log = configuration.checked().log.clone();
    // Root is refused later. Until then it opens no log file, because `postgres` may have put a link there.
    log.dir.take_if(|_| rustix::process::geteuid().is_root());
    match log::install(&log) {
        Ok(log) => runtime::run(&log, start(configuration, log.clone())),
        Err(error) => fail(error, vec![configuration.checked().postgres.data_dir.clone()]),
    }
}

/// Reports an error that occurs before the configured logger exists.
fn fail(error: impl Display, data_dirs: Vec<PathBuf>) -> ExitCode {
    eprintln!("{error}");
    runtime::run_with_log(&LogConfig::default(), |_| async {
        unsupervised::secure_without_configuration(data_dirs).await;
        Ok(Exit::Failure)
    })
}

async fn start(mut configuration: Configuration, log: log::Handle) -> Result<Exit, FatalError> {
    let mut signals = Signals::new().map_err(FatalError::new)?;
    configuration.log_adjustments();
    let data_dir = configuration.checked().postgres.data_dir.clone();
    // Comes first, because only the agent that holds this lock may stop a primary that it finds.
    let _lock = data_dir_lock::acquire(&data_dir).map_err(FatalError::new)?;
    let prepared = prepare(&mut configuration, &log, &mut signals).await;
    systemd::notify_status("");
    let paused = configuration.checked().settings.pause;
    let postgres = configuration.checked().postgres.clone();
    let built = prepared.and_then(|prepared| prepared.map(|parts| assemble(configuration, log, parts)).transpose());
    let (driver, embedded) = match built {
        Ok(Some(built)) => built,
        Ok(None) => {
            systemd::notify_stopping();
            unsupervised::secure_primary(postgres, paused, StartupExit::Requested).await;
            return Ok(Exit::Requested);
        }
        Err(error) => {
            tracing::error!(critical = true, "{error}");
            unsupervised::secure_primary(postgres, paused, StartupExit::Failure).await;
            return Ok(Exit::Failure);
        }
    };
    let result = driver.drive(signals).await;
    // systemd would go on showing the last status for the stopped unit.
    systemd::notify_status("");
    // The voter stops after the agent, which needs the DCS until it has shut down.
    if let Some(embedded) = embedded {
        embedded.stop().await;
    }
    result.map_err(FatalError::new)
}

/// What the agent is built from.
struct Prepared {
    joined: Joined,
    postgres: Postgres,
    subnets: SubnetWatch,
    /// A primary that no agent had started ran before this agent had read the DCS.
    found_primary: bool,
}

/// `None` if a signal asked the agent to exit, or the member was removed.
async fn prepare(
    configuration: &mut Configuration,
    log: &log::Handle,
    signals: &mut Signals,
) -> Result<Option<Prepared>, FatalError> {
    let postgres = Postgres::open(configuration.checked().postgres.clone()).await.map_err(FatalError::new)?;
    let found_primary = RunningPrimary::find(&configuration.checked().postgres.data_dir)
        .is_some_and(|it| !it.was_started_by_an_agent());
    let was_paused = configuration.checked().settings.pause;
    // This is the last step that can fail. The steps after it change files.
    let Some(joined) = DcsWait::new(configuration, &postgres, log).run(signals).await? else { return Ok(None) };
    if joined.cluster.config.is_some() {
        configuration.log_outdated_bootstrap();
    }
    let checked = configuration.checked();
    if checked.settings.pause != was_paused {
        // A later agent that cannot read the DCS learns from the cache whether it may stop a primary.
        configuration.save_cache();
    }
    postgres.configurator().set_paused(checked.settings.pause);
    postgres.standbys().record_members(&joined.cluster, checked.settings.ttl);
    let subnets = SubnetWatch::new(&postgres, tamada_init::interface_networks);
    subnets.prepare(checked, &joined.cluster).await;
    postgres.configurator().reconfigure(checked.postgres.clone(), false).await;
    postgres.adopt().await;
    Ok(Some(Prepared { joined, postgres, subnets, found_primary }))
}

fn assemble(
    configuration: Configuration,
    log: log::Handle,
    parts: Prepared,
) -> Result<(Driver, Option<EmbeddedNode>), FatalError> {
    let Prepared { joined: Joined { dcs, cluster, name, listener }, postgres, subnets, found_primary } = parts;
    let is_consul = matches!(configuration.checked().dcs, tamada_model::DcsConfig::Consul(_));
    let agent = Agent::new(configuration.setup()).with_early_session_ends(is_consul);
    let agent = agent.with_outdated_data(name.may_be_outdated());
    let (events, event_inbox) = mpsc::channel(CHANNEL_CAPACITY);
    let (requests, request_inbox) = mpsc::channel(CHANNEL_CAPACITY);
    let (restapi, restapi_config) = watch::channel(Arc::new(configuration.checked().restapi.clone()));
    let first_report = agent.report(clock::now());
    let (executor, context) = start_executor(&configuration, &dcs, &cluster, name, postgres, events, first_report)?;
    let handle = start_services(&configuration, &context, &executor, dcs.embedded.as_ref(), requests, found_primary)?;
    serve_rest(&context.runner, listener, restapi_config, handle)?;
    systemd::notify_ready();
    backups::start(&context, executor.claim.agent());
    let restores = backups::restore::start(&executor.postgres, configuration.layers());
    roster::start(&context);
    context.spawn(subnets);
    context.spawn(tamada_services::log_rotation::LogRotation(executor.postgres.clone()));
    claim::start(&context);
    upgrade::start(&context);
    let (events, requests) = (event_inbox, request_inbox);
    let driver = Driver { agent, executor, events, requests, restores, configuration, restapi, log };
    Ok((driver, dcs.embedded))
}

/// Starts the components that perform the core's effects.
fn start_executor(
    configuration: &Configuration,
    OpenDcs { store, embedded }: &OpenDcs,
    cluster: &Cluster,
    name: Name,
    postgres: Postgres,
    events: mpsc::Sender<Event>,
    first_report: Report,
) -> Result<(Executor, Context), FatalError> {
    let (reports, shutdown) = (watch::Sender::new(Arc::new(first_report)), watch::Sender::new(false));
    let context = Context {
        dcs: store.clone(),
        postgres: postgres.clone(),
        host: HostSampler::new(configuration.layers(), tamada_init::debian_clusters),
        client: Client::for_agent(&configuration.checked().ctl).in_scope(&configuration.checked().me.scope),
        layers: configuration.layers(),
        reports: reports.subscribe(),
        shutdown: shutdown.subscribe(),
        runner: postgres.runner().clone(),
        periods: tamada_services::Periods::of_this_build(),
    };
    let slots = slots::start(&context, &events);
    gather::watch_processes(&context, reports.clone(), &events);
    let checked = configuration.checked();
    let mut guard = GuardController::new(
        postgres.clone(),
        &checked.postgres,
        obsolete_before(cluster, checked),
        events.clone(),
        context.runner.clone(),
    );
    guard.set_mode(checked.settings.guard);
    let watchdog = Watchdog::start(events.clone(), &checked.watchdog, &checked.settings, context.runner.clone())
        .map_err(FatalError::new)?;
    let vips = Vips::new(&context, &events, guard.addresses(), Opener::new(&checked.dcs, embedded.as_ref()));
    let pgbouncers = PgBouncers::start(tamada_pgbouncer::Inputs {
        name: checked.me.name.clone(),
        dcs: store.clone(),
        postgres: Arc::new(postgres.clone()),
        configuration: configuration.layers(),
        reports: reports.subscribe(),
        has_addresses: vips.status().has_primary_addresses(&context.runner),
        runner: context.runner.clone(),
    });
    let citus = citus::start(&context, embedded.as_ref());
    context.spawn(tamada_services::databases::Duties(postgres.clone()));
    let staleness = staleness::start(&context, reports.clone());
    let executor = Executor {
        name: checked.me.name.clone(),
        claim: name,
        duplicates: Default::default(),
        dcs: store.clone(),
        postgres,
        recovery_changes: Default::default(),
        slow_comparisons: Default::default(),
        watched: WatchedHosts::new(context.runner.clone()),
        client: context.client.clone(),
        citus,
        events,
        panicked: Default::default(),
        reports,
        guard,
        watchdog,
        vips,
        staleness,
        pgbouncers,
        running: Default::default(),
        replies: Default::default(),
        cluster: Arc::default(),
        dcs_is_readable: false,
        shutdown,
        paused: checked.settings.pause,
        loop_wait: checked.settings.loop_wait,
        last_status: None,
        slots,
        metrics: AgentMetrics::default(),
    };
    Ok((executor, context))
}

/// Starts the components that run outside the HA cycle, and returns the REST API's access to them.
fn start_services(
    configuration: &Configuration,
    context: &Context,
    executor: &Executor,
    embedded: Option<&EmbeddedNode>,
    requests: mpsc::Sender<PendingRequest>,
    found_primary: bool,
) -> Result<ChannelHandle, FatalError> {
    let (checked, latest) = (configuration.checked(), executor.reports.subscribe());
    let (client, pgbouncers) = (executor.client.clone(), executor.pgbouncers.clone());
    executor
        .postgres
        .upgrade()
        .set_manifest_source(manifest_source::over_rest(executor.client.clone(), executor.name.clone()));
    let vip = executor.vips.status();
    let router = MemberRouter::start(context);
    let mut problems: Vec<ProblemSource> = vec![vip.problems(), router.problems()];
    problems.extend(executor.citus.clone().map(citus::problems));
    let events = Events::start(context, embedded, found_primary).map_err(FatalError::new)?;
    let diagnostics = Arc::new(Collector::new(
        context,
        embedded,
        configuration.rejected_reload(),
        secrets::start(context),
        events.list(),
        problems,
        pgbouncers.clone(),
    ));
    let mut metrics: Vec<metrics::Source> = vec![vip.metrics(), router.metrics(), pgbouncer::metrics(pgbouncers)];
    metrics.extend(embedded.and_then(|node| node.metrics(&checked.dcs)));
    let (postgres, metrics) = (executor.postgres.clone(), metrics.into());
    Ok(ChannelHandle {
        dashboard: Dashboard::new(configuration.layers(), latest.clone(), events.list()),
        router_reads: RouterReads::start(context, Opener::new(&checked.dcs, embedded)),
        staleness: executor.staleness.clone(),
        beside: Beside::start(context),
        citus: executor.citus.clone(),
        host: context.host.clone(),
        agent_metrics: executor.metrics.clone(),
        embedded_store: embedded.map(EmbeddedNode::client),
        revoked: embedded
            .map(|node| certificates::start(context, node, executor.claim.agent(), executor.events.clone())),
        events,
        reports: latest,
        requests,
        probes: probe::start(context, executor.reports.clone()),
        diagnostics,
        client,
        postgres,
        vip,
        metrics,
    })
}

/// A deadline that is left in the guard's shared file must not stop a primary that has been supervised since, for example
/// by Patroni. That is so if the deadline passed more than a ttl ago and this member still holds the lock, or in pause.
fn obsolete_before(cluster: &Cluster, checked: &CheckedConfig) -> Mono {
    match checked.settings.pause || cluster.leader_name() == Some(&checked.me.name) {
        true => Mono::new(clock::now().mono.since_boot().saturating_sub(checked.settings.ttl)),
        false => Mono::default(),
    }
}

/// The REST API gets its own thread and runtime, so that a flood of health checks cannot delay the lease renewal.
fn serve_rest(
    runner: &Runner,
    listener: Listener,
    config: watch::Receiver<Arc<RestApiConfig>>,
    handle: ChannelHandle,
) -> Result<(), FatalError> {
    let runtime = runtime::build()?;
    let entered = runtime.enter();
    let served = runner.spawn_once("rest-api", server::serve_on(listener, config, handle));
    drop(entered);
    // Ends with the supervised task.
    std::thread::Builder::new()
        .name("rest".into())
        // In an unoptimized build, the trial logins of `doctor` need more than 512 kB. Unused pages cost no memory.
        .stack_size(2 * 1024 * 1024)
        .spawn(move || runtime.block_on(served))
        .map_err(FatalError::new)?;
    Ok(())
}

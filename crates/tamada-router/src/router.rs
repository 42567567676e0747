//! A running router: a thread that follows the cluster, and keeps the listeners as the settings say.
//!
//! It has its own runtime and its own DCS client, so nothing that it does can delay an agent's lease renewal.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::DcsConfig;
use tamada_net::address::resolve_listen;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{error, info};

use crate::follow::Follower;
use crate::http;
use crate::proxy::{Backend, Listeners, Options, Port, Proxy, Routes};
use crate::settings::{ClusterAccess, Settings};
use crate::status::{Monitor, State};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The data path repeats a suspect while clients wait, so one that is dropped does no harm.
const SUSPECT_QUEUE: usize = 64;
/// Each name lookup occupies a thread until the system's resolver gives up.
const MAX_LOOKUP_THREADS: usize = 64;

/// Dropping it stops the router and closes its connections.
pub struct Router {
    settings: watch::Sender<Settings>,
    dcs: watch::Sender<DcsConfig>,
    monitor: Monitor,
}

impl Router {
    /// Returns at once. What fails after that is retried, and shown by the [`Monitor`].
    pub fn start(cluster: ClusterAccess, settings: Settings) -> io::Result<Self> {
        let (settings, current) = watch::channel(settings);
        let (dcs, current_dcs) = watch::channel(cluster.dcs.clone());
        let (state, routes) = (watch::Sender::new(State::default()), watch::Sender::new(Routes::default()));
        let monitor = Monitor { state: state.subscribe(), routes: routes.subscribe() };
        let (suspects, suspect_inbox) = mpsc::channel(SUSPECT_QUEUE);
        let ports = Ports {
            scope: cluster.scope.as_str().into(),
            monitor: monitor.clone(),
            state,
            suspects,
            proxy: None,
            http: None,
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(MAX_LOOKUP_THREADS).thread_stack_size(256 * 1024);
        std::thread::Builder::new().name("router".into()).spawn(move || match builder.build() {
            Ok(runtime) => {
                runtime.block_on(run(cluster, current, current_dcs, ports, suspect_inbox, routes));
                runtime.shutdown_background();
            }
            Err(failure) => error!("router: cannot start: {failure}"),
        })?;
        Ok(Self { settings, dcs, monitor })
    }

    pub fn configure(&self, settings: Settings) {
        self.settings.send_if_modified(|old| std::mem::replace(old, settings.clone()) != settings);
    }

    /// Applies what the DCS client can change while it runs, such as Consul's token.
    pub fn configure_dcs(&self, dcs: DcsConfig) {
        self.dcs.send_if_modified(|old| std::mem::replace(old, dcs.clone()) != dcs);
    }

    pub fn monitor(&self) -> Monitor {
        self.monitor.clone()
    }
}

/// Returns when the [`Router`] is dropped.
async fn run(
    cluster: ClusterAccess,
    settings: watch::Receiver<Settings>,
    mut dcs_config: watch::Receiver<DcsConfig>,
    ports: Ports,
    suspects: mpsc::Receiver<Backend>,
    routes: watch::Sender<Routes>,
) {
    let dcs = loop {
        match tamada_dcs_backends::open(&cluster.dcs, cluster.dcs_scope.clone()) {
            Ok(dcs) => break dcs,
            Err(_) if settings.has_changed().is_err() => return,
            Err(failure) => ports.publish(Err(format!("the router cannot use the DCS: {failure}"))),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let follower = Follower::new(dcs.clone(), cluster.client, &cluster.scope);
    let follow_reloads = async {
        while dcs_config.changed().await.is_ok() {
            dcs.reconfigure(&dcs_config.borrow_and_update());
        }
    };
    tokio::select! {
        biased;
        () = follower.run(settings.clone(), suspects, &routes) => {}
        () = ports.maintain(settings) => {}
        () = follow_reloads => {}
    }
}

/// The listeners.
struct Ports {
    scope: Arc<str>,
    monitor: Monitor,
    state: watch::Sender<State>,
    suspects: mpsc::Sender<Backend>,
    proxy: Option<(Proxy, Options)>,
    /// The address as configured, and the task that serves it.
    http: Option<(String, JoinSet<()>)>,
}

impl Ports {
    async fn maintain(mut self, mut settings: watch::Receiver<Settings>) {
        loop {
            let wanted = settings.borrow_and_update().clone();
            let outcome = self.listen_for_clients(&wanted).await.and(self.listen_for_http(&wanted).await);
            let has_failed = outcome.is_err();
            self.publish(outcome);
            tokio::select! {
                changed = settings.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_INTERVAL), if has_failed => {}
            }
        }
    }

    fn publish(&self, outcome: Result<(), String>) {
        let (meter, options) = self.proxy.as_ref().map(|(proxy, options)| (proxy.meter(), options)).unzip();
        let addresses = options.map_or([None; 2], |options| [options.read_write, options.read_only]);
        let listening = Port::ALL.into_iter().zip(addresses).filter_map(|(port, address)| address.and(Some(port)));
        let state = State { outcome: Some(outcome.clone()), meter, listening: listening.collect() };
        if let Err(failure) = &outcome
            && self.state.borrow().outcome != state.outcome
        {
            error!("{failure}");
        }
        self.state.send_replace(state);
    }

    /// A host may stand for several addresses. If the first ones cannot be used, the last ones are tried.
    async fn listen_for_clients(&mut self, settings: &Settings) -> Result<(), String> {
        let read_write = resolve("read_write", settings.read_write.as_deref()).await?;
        let read_only = resolve("read_only", settings.read_only.as_deref()).await?;
        let options = |pick: fn(&[SocketAddr]) -> Option<&SocketAddr>| Options {
            read_write: pick(&read_write).copied(),
            read_only: pick(&read_only).copied(),
            ..settings.proxy.clone()
        };
        let (first, last) = (options(<[_]>::first), options(<[_]>::last));
        match self.apply(first.clone()) {
            Err(_) if last != first => self.apply(last),
            outcome => outcome,
        }
    }

    fn apply(&mut self, options: Options) -> Result<(), String> {
        let before = self.proxy.as_ref().map(|(_, old)| (old.read_write, old.read_only)).unwrap_or_default();
        match &mut self.proxy {
            Some((_, old)) if *old == options => {}
            Some((proxy, old)) => {
                proxy.reconfigure(options.clone()).map_err(|failure| failure.to_string())?;
                *old = options.clone();
            }
            None => {
                let (routes, suspects) = (self.monitor.routes.clone(), self.suspects.clone());
                let started =
                    Listeners::bind(&options).and_then(|bound| Proxy::start(bound, options.clone(), routes, suspects));
                self.proxy = Some((started.map_err(|failure| failure.to_string())?, options.clone()));
            }
        }
        for (kind, old, new) in
            [("read-write", before.0, options.read_write), ("read-only", before.1, options.read_only)]
        {
            if let Some(address) = new.filter(|_| new != old) {
                info!("router: listening for {kind} connections on {address}");
            }
        }
        Ok(())
    }

    async fn listen_for_http(&mut self, settings: &Settings) -> Result<(), String> {
        if self.http.as_ref().map(|(address, _)| address) == settings.http_listen.as_ref() {
            return Ok(());
        }
        if let Some((_, mut task)) = self.http.take() {
            task.shutdown().await;
        }
        let Some(address) = &settings.http_listen else { return Ok(()) };
        let listener = TcpListener::bind(resolve("http_listen", Some(address)).await?.as_slice()).await;
        let listener =
            listener.map_err(|failure| format!("router.http_listen: could not listen on {address}: {failure}"))?;
        let mut task = JoinSet::new();
        task.spawn(http::serve(listener, self.monitor.clone(), self.scope.clone()));
        self.http = Some((address.clone(), task));
        Ok(())
    }
}

async fn resolve(key: &str, address: Option<&str>) -> Result<Vec<SocketAddr>, String> {
    let Some(address) = address else { return Ok(Vec::new()) };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, resolve_listen(address)).await;
    let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    found.map_err(|failure| format!("router.{key}: could not resolve {address}: {failure}"))
}

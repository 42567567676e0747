//! A running router: a thread that follows the cluster, and keeps the listeners as the settings say.
//!
//! It has its own runtime and its own DCS client, so nothing that it does can delay an agent's lease renewal.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::DcsConfig;
use tamada_net::address::{hosts_and_port, resolve_listen};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{error, info};

use crate::follow::{Follower, Members, Source};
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
    dcs: watch::Sender<Option<DcsConfig>>,
    monitor: Monitor,
}

impl Router {
    /// Returns at once. What fails after that is retried, and shown by the [`Monitor`].
    pub fn start(cluster: ClusterAccess, settings: Settings) -> io::Result<Self> {
        let (settings, current) = watch::channel(settings);
        let (dcs, current_dcs) = watch::channel(cluster.dcs.clone().map(|(config, _)| config));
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
        self.dcs.send_if_modified(|old| old.replace(dcs.clone()) != Some(dcs));
    }

    pub fn monitor(&self) -> Monitor {
        self.monitor.clone()
    }
}

/// Returns when the [`Router`] is dropped.
async fn run(
    cluster: ClusterAccess,
    settings: watch::Receiver<Settings>,
    mut dcs_config: watch::Receiver<Option<DcsConfig>>,
    ports: Ports,
    suspects: mpsc::Receiver<Backend>,
    routes: watch::Sender<Routes>,
) {
    let source = loop {
        let Some((config, scope)) = &cluster.dcs else {
            break Source::Members(Members::new(cluster.client.clone(), &cluster.scope));
        };
        match tamada_dcs_backends::open(config, scope.clone()) {
            Ok(dcs) => break Source::of_dcs(dcs, &cluster.scope),
            Err(_) if settings.has_changed().is_err() => return,
            Err(failure) => ports.publish(Err(format!("the router cannot use the DCS: {failure}"))),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let source = Arc::new(source);
    let follower = Follower::new(source.clone(), cluster);
    let follow_reloads = async {
        while dcs_config.changed().await.is_ok() {
            if let (Some(dcs), Some(config)) = (source.dcs(), &*dcs_config.borrow_and_update()) {
                dcs.reconfigure(config);
            }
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
    /// The address as configured, and the tasks that serve it.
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
        let listening =
            Port::ALL.into_iter().filter(|port| options.is_some_and(|options| !options.addresses(*port).is_empty()));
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
        let options = |pick: fn(&[Addresses]) -> Option<&Addresses>| Options {
            read_write: pick(&read_write).cloned().unwrap_or_default(),
            read_only: pick(&read_only).cloned().unwrap_or_default(),
            ..settings.proxy.clone()
        };
        let (first, last) = (options(<[_]>::first), options(<[_]>::last));
        match self.apply(first.clone()) {
            Err(_) if last != first => self.apply(last),
            outcome => outcome,
        }
    }

    fn apply(&mut self, options: Options) -> Result<(), String> {
        let before = self.proxy.as_ref().map(|(_, old)| old.clone());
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
        for (kind, port) in [("read-write", Port::ReadWrite), ("read-only", Port::ReadOnly)] {
            let old = before.as_ref().map(|old| old.addresses(port)).unwrap_or_default();
            for address in options.addresses(port).iter().filter(|address| !old.contains(address)) {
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
        let mut bound = Err(io::ErrorKind::AddrNotAvailable.into());
        for addresses in resolve("http_listen", Some(address)).await? {
            bound = futures_util::future::try_join_all(addresses.into_iter().map(TcpListener::bind)).await;
            if bound.is_ok() {
                break;
            }
        }
        let mut tasks = JoinSet::new();
        for listener in
            bound.map_err(|failure| format!("router.http_listen: could not listen on {address}: {failure}"))?
        {
            tasks.spawn(http::serve(listener, self.monitor.clone(), self.scope.clone()));
        }
        self.http = Some((address.clone(), tasks));
        Ok(())
    }
}

/// The addresses on which one port listens at the same time.
type Addresses = Vec<SocketAddr>;

/// The alternatives for a port. `localhost` is every loopback address, because clients differ in which one they try.
async fn resolve(key: &str, address: Option<&str>) -> Result<Vec<Addresses>, String> {
    let Some(address) = address else { return Ok(Vec::new()) };
    if let Some((_, port)) = hosts_and_port(address, None).filter(|(host, _)| host.eq_ignore_ascii_case("localhost")) {
        let ipv6 = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).ok().map(|_| (Ipv6Addr::LOCALHOST, port).into());
        return Ok(vec![[(Ipv4Addr::LOCALHOST, port).into()].into_iter().chain(ipv6).collect()]);
    }
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, resolve_listen(address)).await;
    let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let found = found.map_err(|failure| format!("router.{key}: could not resolve {address}: {failure}"))?;
    Ok(found.into_iter().map(|address| vec![address]).collect())
}

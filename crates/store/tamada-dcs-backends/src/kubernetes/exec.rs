//! Keeps the credential of a kubeconfig `exec` plugin current.
//!
//! A plugin may take longer than any request, so it runs on a thread of its own, and a credential is renewed before it
//! expires. All clients in a process share it, so that a user logs in once.

mod process;
mod protocol;

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_model::Mono;
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tokio::sync::watch;
use tracing::warn;

use crate::kubernetes::credentials::Credential;
pub use process::Caller;
pub use protocol::ExecConfig;
use protocol::{ExecError, Issued};

/// How long before its expiry a credential is renewed, unless that is more than half of its lifetime.
const RENEWAL_LEAD: Duration = Duration::from_secs(60);
/// The least time between two runs, for a plugin that fails or keeps returning a rejected credential.
const RUN_INTERVAL: Duration = Duration::from_secs(1);
/// Each failure adds [`RUN_INTERVAL`] to that time, up to this many: a run may be a login at a cloud provider.
const MAX_COUNTED_FAILURES: u32 = 10;

static PLUGINS: Mutex<Vec<Arc<Plugin>>> = Mutex::new(Vec::new());

pub struct Plugin {
    config: ExecConfig,
    caller: Caller,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    cached: Option<Cached>,
    is_running: bool,
    /// A request needs the result of that run.
    is_awaited: bool,
    last_run_ended: Option<Mono>,
    consecutive_failures: u32,
    /// Why the last run failed.
    error: Option<String>,
}

struct Cached {
    credential: Credential,
    issued_at: Mono,
    lifetime: Duration,
}

/// Waits until the plugins of a tool have replaced a credential that has expired or was rejected, and returns whether
/// there was one. That may be a login, so the tool calls this before the timeout of its requests starts.
pub async fn await_logins() -> bool {
    let (plugins, mut has_waited) = (locked(&PLUGINS).clone(), false);
    for plugin in plugins.iter().filter(|plugin| plugin.caller == Caller::Tool) {
        if plugin.valid_for(Duration::ZERO).is_none() || plugin.state.borrow().is_awaited {
            plugin.renew().await;
            has_waited = true;
        }
    }
    has_waited
}

impl Plugin {
    /// Blocks a tool for the first run, which may be a login that outlasts the timeout of a request. An agent is not
    /// blocked, and treats a failure like any outage of the DCS.
    pub fn open(config: ExecConfig, caller: Caller) -> Result<Arc<Self>, DcsError> {
        if let Some(known) = locked(&PLUGINS).iter().find(|plugin| plugin.config == config) {
            return Ok(known.clone());
        }
        let plugin = Arc::new(Self { config, caller, state: watch::Sender::default() });
        if caller == Caller::Tool {
            drop(plugin.start_run().map(JoinHandle::join));
            plugin.last_result()?;
        }
        locked(&PLUGINS).push(plugin.clone());
        Ok(plugin)
    }

    /// Waits for the plugin only if the known credential has expired, or is the one that the server has `rejected`.
    pub async fn credential(
        self: &Arc<Self>,
        rejected: Option<&Credential>,
        deadline: Deadline,
    ) -> Result<Credential, DcsError> {
        if let Some(credential) = self.valid_for(Duration::ZERO).filter(|known| Some(known) != rejected) {
            // A plugin in the background must not take the terminal from a prompt or an editor.
            if self.valid_for(RENEWAL_LEAD).is_none() && !self.caller.lends_stdin(&self.config) {
                self.start_run();
            }
            return Ok(credential);
        }
        if deadline.limit(self.renew()).await.is_none() {
            return Err(self.unfinished());
        }
        self.last_result()
    }

    fn valid_for(&self, lead: Duration) -> Option<Credential> {
        let state = self.state.borrow();
        let Cached { credential, issued_at, lifetime } = state.cached.as_ref()?;
        (mono().since(*issued_at) + lead.min(*lifetime / 2) < *lifetime).then(|| credential.clone())
    }

    /// The wait ends, because a plugin that takes too long is killed.
    async fn renew(self: &Arc<Self>) {
        self.start_run();
        self.state.send_modify(|state| state.is_awaited = state.is_running);
        drop(self.state.subscribe().wait_for(|state| !state.is_running).await);
    }

    /// A new credential is used even if it seems to have expired, because this host's clock may be wrong.
    fn last_result(&self) -> Result<Credential, DcsError> {
        let state = self.state.borrow();
        match (&state.error, &state.cached) {
            (Some(error), _) => Err(DcsError::refused(error.clone())),
            (None, Some(cached)) => Ok(cached.credential.clone()),
            (None, None) => Err(self.unfinished()),
        }
    }

    fn unfinished(&self) -> DcsError {
        DcsError::unreachable(format!("{} has not returned a credential yet", self.config))
    }

    /// Does nothing while the plugin runs, or has just run.
    fn start_run(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let starts = self.state.send_if_modified(|state| {
            let interval = RUN_INTERVAL * state.consecutive_failures.clamp(1, MAX_COUNTED_FAILURES);
            let is_due = state.last_run_ended.is_none_or(|ended| mono().since(ended) >= interval);
            is_due && !std::mem::replace(&mut state.is_running, true)
        });
        let plugin = starts.then(|| self.clone())?;
        let thread = std::thread::Builder::new().name("exec-plugin".to_owned());
        let started = thread.spawn(move || plugin.record(process::run(&plugin.config, plugin.caller)));
        started.map_err(|error| self.record(Err(error.into()))).ok()
    }

    fn record(&self, result: Result<Issued, ExecError>) {
        let now = tamada_os::clock::now();
        self.state.send_modify(|state| {
            (state.is_running, state.is_awaited, state.last_run_ended) = (false, false, Some(now.mono));
            state.consecutive_failures = if result.is_ok() { 0 } else { state.consecutive_failures.saturating_add(1) };
            match result {
                Ok(Issued { credential, expires_at }) => {
                    let lifetime = expires_at.map_or(Duration::MAX, |at| {
                        Duration::try_from_secs_f64(at.seconds_from(now.wall)).unwrap_or_default()
                    });
                    (state.cached, state.error) = (Some(Cached { credential, issued_at: now.mono, lifetime }), None);
                }
                Err(error) => {
                    let error = format!("{} {error}", self.config);
                    if state.cached.is_some() && state.error.is_none() {
                        warn!("could not renew the Kubernetes credentials: {error}");
                    }
                    state.error = Some(error);
                }
            }
        });
    }
}

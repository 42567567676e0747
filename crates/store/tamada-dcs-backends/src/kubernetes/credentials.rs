//! The credential for each request: from files that are read again, or from a plugin.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_model::{KubernetesAccess, Mono};
use tamada_net::tls::PemIdentity;
use tamada_os::clock::mono;
use tamada_os::locked;
use tracing::warn;

use crate::http::{Deadline, Endpoint, HeaderValue};
use crate::kubernetes::access::Access;
use crate::kubernetes::exec::{Caller, Plugin};

/// The kubelet replaces a service account's token at least two minutes before it expires.
const READ_INTERVAL: Duration = Duration::from_secs(60);
/// How long a request waits for the files before it uses the known credentials. Their volume may hang.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq)]
pub struct Credential {
    pub authorization: Option<HeaderValue>,
    /// A plugin's client certificate. Any other is part of the TLS options.
    pub identity: Option<PemIdentity>,
}

pub enum Source {
    Files(Files),
    Plugin(Arc<Plugin>),
}

impl Source {
    pub fn open(settings: &KubernetesAccess, access: Access, caller: Caller) -> Result<Self, DcsError> {
        Ok(match access.exec {
            Some(config) => Source::Plugin(Plugin::open(config, caller)?),
            None => Source::Files(Files {
                settings: settings.clone(),
                endpoint: access.endpoint,
                prefix: access.prefix,
                last_read: Mutex::new(LastRead { authorization: access.authorization, at: mono(), error: None }),
                reading: Arc::default(),
            }),
        })
    }

    /// Looks for a newer credential at once if the server has `rejected` one.
    pub async fn get(&self, rejected: Option<&Credential>, deadline: Deadline) -> Result<Credential, DcsError> {
        match self {
            Source::Plugin(plugin) => plugin.credential(rejected, deadline).await,
            Source::Files(files) => {
                let max_age = if rejected.is_some() { Duration::ZERO } else { READ_INTERVAL };
                Ok(Credential { authorization: files.authorization(max_age, deadline).await, identity: None })
            }
        }
    }
}

pub struct Files {
    settings: KubernetesAccess,
    endpoint: Endpoint,
    prefix: String,
    last_read: Mutex<LastRead>,
    /// Held while the files are read, so that a hanging volume blocks one thread only.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct LastRead {
    authorization: Option<HeaderValue>,
    at: Mono,
    /// Why it failed. Each error is logged once.
    error: Option<String>,
}

impl Files {
    /// The credentials, read again if they are older than `max_age`. Unreadable files leave the known ones in use.
    async fn authorization(&self, max_age: Duration, deadline: Deadline) -> Option<HeaderValue> {
        if mono().since(locked(&self.last_read).at) >= max_age {
            let read = deadline.min(Deadline::after(READ_TIMEOUT)).limit(self.read()).await;
            let mut known = locked(&self.last_read);
            known.at = mono();
            match read.unwrap_or_else(|| Err("reading them timed out".to_owned())) {
                Ok(authorization) => (known.authorization, known.error) = (authorization, None),
                Err(error) if known.error.as_ref() == Some(&error) => {}
                Err(error) => {
                    warn!("could not refresh the Kubernetes credentials: {error}; the previous ones stay in use");
                    known.error = Some(error);
                }
            }
        }
        locked(&self.last_read).authorization.clone()
    }

    async fn read(&self) -> Result<Option<HeaderValue>, String> {
        let (settings, guard) = (self.settings.clone(), self.reading.clone().lock_owned().await);
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            Access::load(&settings)
        });
        let access = task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        // Another cluster's credentials must not be sent to this one.
        if access.endpoint != self.endpoint || access.prefix != self.prefix {
            return Err(format!("{} is now for {}, which needs a restart", access.origin, access.endpoint));
        }
        if access.exec.is_some() {
            return Err(format!("{} now has an `exec` plugin, which needs a restart", access.origin));
        }
        Ok(access.authorization)
    }
}

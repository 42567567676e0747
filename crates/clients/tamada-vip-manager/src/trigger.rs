//! The trigger: a DCS key or a REST endpoint, whose value says whether this host should have the address.
//!
//! Any DCS is read through [`RawKey`], so one more kind of DCS is one more implementation of that trait.

pub mod diagnose;
pub mod follow;
pub mod rest;
mod retry;

use std::time::Duration;

use tamada_dcs::{DcsError, RawKey};
use tamada_dcs_backends::consul::ConsulKey;
use tamada_dcs_backends::embedded::EmbeddedKey;
use tamada_dcs_backends::etcd2::EitherApiKey;
use tamada_dcs_backends::etcd3::LoginSettings;
use tamada_model::RaftConfig;
use tamada_net::tls::{ClientOptions, LoadError, TlsClient};

use crate::settings::keys::{CONSUL_TOKEN, ETCD_PASSWORD, ETCD_USER};
use crate::settings::{OnUnreachable, Source, TriggerSettings, Vip};
use rest::Rest;

/// The client of the embedded store names the agent's keys in its hints.
const KEY_NAMES: [(&str, &str); 5] = [
    ("raft.password", "raft-password"),
    ("raft.partner_addrs", "dcs-endpoints"),
    ("raft.cacert", "etcd-ca-file"),
    ("raft.cert", "etcd-cert-file"),
    ("raft.key", "etcd-key-file"),
];

pub enum Trigger {
    Key(Box<dyn RawKey>),
    Rest(Rest),
}

impl Trigger {
    /// Sends no request yet.
    pub fn new(settings: &TriggerSettings) -> Self {
        let (key, tls) = (&settings.key, settings.tls.clone());
        match settings.source.clone() {
            Source::Etcd { endpoints, user, password } => {
                let names = LoginSettings { user: ETCD_USER.name, password: ETCD_PASSWORD.name };
                Self::Key(Box::new(EitherApiKey::new(endpoints, user, password, names, tls, key)))
            }
            Source::Consul { endpoints, token } => {
                Self::Key(Box::new(ConsulKey::new(endpoints, token, CONSUL_TOKEN.name, &tls, key)))
            }
            Source::Embedded { voters, password } => {
                let config = RaftConfig { partners: voters, password, tls, ..RaftConfig::default() };
                Self::Key(Box::new(EmbeddedKey::new(&config, key)))
            }
            Source::Rest { endpoints, host_name } => {
                Self::Rest(Rest::new(endpoints.iter().map(|url| url.join(key)).collect(), &tls, host_name))
            }
        }
    }

    /// The key's value or the HTTP status. `None` if the key does not exist.
    pub async fn read(&self, timeout: Duration) -> Result<Option<String>, DcsError> {
        match self {
            Self::Key(key) => match key.read(timeout).await {
                Ok(value) => Ok(value.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())),
                Err(DcsError::Unreachable(detail)) => Err(DcsError::unreachable(detail.map(with_own_key_names))),
                Err(DcsError::Refused(detail)) => Err(DcsError::refused(detail.map(with_own_key_names))),
            },
            Self::Rest(rest) => rest.status().await.map(|status| Some(status.to_string())),
        }
    }
}

fn with_own_key_names(text: String) -> String {
    KEY_NAMES.iter().fold(text, |text, (agent, own)| text.replace(agent, own))
}

/// Loads the certificate files, and so may block. Returns a warning if they are set but no connection uses them, as
/// with the placeholders of a sample file.
pub fn check_tls_files(vip: &Vip) -> Result<Option<String>, LoadError> {
    let files = &vip.trigger.tls;
    let Some(first) = files.ca.as_ref().or(files.cert.as_ref()) else { return Ok(None) };
    let is_used = match &vip.trigger.source {
        Source::Etcd { endpoints, .. } | Source::Consul { endpoints, .. } => {
            endpoints.iter().any(|endpoint| endpoint.https)
        }
        Source::Rest { endpoints, .. } => endpoints.iter().any(|url| url.is_https),
        Source::Embedded { .. } => true,
    };
    if is_used || matches!(&vip.on_unreachable, OnUnreachable::FollowLocal(url) if url.is_https) {
        return TlsClient::load(&ClientOptions::from_files(files, None)).map(|_| None);
    }
    Ok(Some(format!("etcd-ca-file {} is not used, because no endpoint starts with https://", first.display())))
}

//! Finds the API server and the credentials: the pod's service account, or else a kubeconfig file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tamada_model::KubernetesAccess;
use tamada_net::tls::{ClientOptions, Roots};

use crate::http::{Endpoint, HeaderValue};
use crate::kubernetes::exec::ExecConfig;
use crate::kubernetes::kubeconfig::{self, KubeconfigError};

pub type ReadFile = fn(&Path) -> io::Result<Vec<u8>>;

pub const READ_FILE: ReadFile = |path| fs::read(path);

pub struct Access {
    pub endpoint: Endpoint,
    /// The path of the server's URL, without a trailing slash. A gateway for several clusters has one.
    pub prefix: String,
    pub tls: ClientOptions,
    /// The name that the server's certificate must have, if that is not its host.
    pub server_name: Option<String>,
    pub authorization: Option<HeaderValue>,
    /// The plugin that supplies the credentials, if the user has no others.
    pub exec: Option<ExecConfig>,
    /// Where the credentials come from, for messages.
    pub origin: String,
}

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("no Kubernetes credentials: {service_account}, and {kubeconfig}")]
    NotFound { service_account: String, kubeconfig: KubeconfigError },
    #[error(transparent)]
    Kubeconfig(KubeconfigError),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {reason}", path.display())]
pub struct FileError {
    path: PathBuf,
    reason: String,
}

impl FileError {
    pub fn new(path: &Path, reason: impl ToString) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl Access {
    /// Reads files, and so may block.
    pub fn load(settings: &KubernetesAccess) -> Result<Self, AccessError> {
        let service_account = match settings.service.as_ref().map(|service| service_account(settings, service)) {
            Some(Ok(access)) => return Ok(access),
            Some(Err(error)) => error.to_string(),
            None => "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set".to_owned(),
        };
        kubeconfig::load(&settings.kubeconfig, settings.context.as_deref()).map_err(|kubeconfig| match kubeconfig {
            KubeconfigError::NoFile(_) => AccessError::NotFound { service_account, kubeconfig },
            KubeconfigError::File(_) | KubeconfigError::Invalid { .. } => AccessError::Kubeconfig(kubeconfig),
        })
    }
}

fn service_account(settings: &KubernetesAccess, (host, port): &(String, u16)) -> Result<Access, FileError> {
    let token = settings.service_account_dir.join("token");
    let authorization = Some(token_from_file(&token, READ_FILE)?);
    let ca = settings.cacert.clone().unwrap_or_else(|| settings.service_account_dir.join("ca.crt"));
    read_text(&ca, READ_FILE)?;
    Ok(Access {
        endpoint: Endpoint { https: true, host: host.clone(), port: *port },
        prefix: String::new(),
        tls: ClientOptions { roots: Roots::File(ca), ..ClientOptions::default() },
        server_name: None,
        authorization,
        exec: None,
        origin: token.display().to_string(),
    })
}

pub fn token_from_file(path: &Path, read: ReadFile) -> Result<HeaderValue, FileError> {
    authorization("Bearer", &read_text(path, read)?)
        .ok_or_else(|| FileError::new(path, "it does not contain one token"))
}

/// The value of the `Authorization` header; `None` if a header cannot hold the secret.
pub fn authorization(scheme: &str, secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {}", secret.trim())).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn read_text(path: &Path, read: ReadFile) -> Result<String, FileError> {
    let text = read(path).and_then(|bytes| io::read_to_string(bytes.as_slice()));
    let text = text.map_err(|error| FileError::new(path, error))?;
    if text.trim().is_empty() { Err(FileError::new(path, "the file is empty")) } else { Ok(text) }
}

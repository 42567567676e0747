//! The `exec` section of a kubeconfig user, and the `ExecCredential` objects that go to and come from its plugin.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use std::{fmt, io};

use serde::Deserialize;
use serde_json::{Value, json};
use tamada_model::Wall;
use tamada_net::tls::{ClientOptions, LoadError, PemIdentity, TlsClient, Verify};

use crate::kubernetes::access::authorization;
use crate::kubernetes::credentials::Credential;

const KIND: &str = "ExecCredential";

/// kubectl writes `null` for an empty list. Arguments and variables may be secret, so there is no `Debug`.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExecConfig {
    api_version: ApiVersion,
    pub command: PathBuf,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    pub(super) install_hint: Option<String>,
    #[serde(default)]
    pub(super) interactive_mode: InteractiveMode,
    #[serde(default)]
    pub provide_cluster_info: bool,
    /// What `provideClusterInfo` passes to the plugin.
    #[serde(skip)]
    pub cluster: Option<Value>,
}

#[derive(PartialEq, Deserialize, serde::Serialize)]
enum ApiVersion {
    #[serde(rename = "client.authentication.k8s.io/v1")]
    V1,
    #[serde(rename = "client.authentication.k8s.io/v1beta1")]
    V1Beta1,
}

#[derive(PartialEq, Deserialize)]
pub(super) struct Variable {
    pub name: String,
    pub value: String,
}

#[derive(PartialEq, Default, Deserialize)]
pub(super) enum InteractiveMode {
    Never,
    #[default]
    IfAvailable,
    Always,
}

pub(super) struct Issued {
    pub credential: Credential,
    pub expires_at: Option<Wall>,
}

/// Each message continues the plugin's name. None quotes the standard output, which may have a credential.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExecError {
    #[error("is not installed\nHint: {0}")]
    NotInstalled(String),
    #[error("exists, but its interpreter does not\nHint: correct its #! line, or install the program that it names")]
    NoInterpreter,
    #[error("returned {returned}, but the kubeconfig file has the apiVersion {expected}")]
    OtherVersion { returned: String, expected: Value },
    #[error("could not be run: {0}")]
    Io(#[from] io::Error),
    #[error("needs a terminal (interactiveMode: Always)")]
    NoTerminal,
    #[error("failed ({status}){stderr}")]
    Failed { status: ExitStatus, stderr: String },
    #[error("was killed after {} s{stderr}", timeout.as_secs())]
    TimedOut { timeout: Duration, stderr: String },
    #[error("returned {0}")]
    Invalid(&'static str),
    #[error("returned an unusable client certificate: {0}")]
    Certificate(#[from] LoadError),
}

impl ExecConfig {
    /// The value of `KUBERNETES_EXEC_INFO`.
    pub(super) fn request(&self, is_interactive: bool) -> String {
        let mut spec = json!({"interactive": is_interactive});
        if let Some(cluster) = &self.cluster {
            spec["cluster"] = cluster.clone();
        }
        json!({"kind": KIND, "apiVersion": self.api_version, "spec": spec}).to_string()
    }

    pub(super) fn parse_response(&self, stdout: &[u8]) -> Result<Issued, ExecError> {
        use ExecError::Invalid;
        let response: Value = serde_json::from_slice(stdout).unwrap_or_default();
        if response["kind"] != KIND {
            return Err(Invalid("no ExecCredential in JSON"));
        }
        if response["apiVersion"] != json!(self.api_version) {
            let returned = match response["apiVersion"].as_str().filter(|text| is_api_version(text)) {
                Some(version) => format!("the apiVersion \"{version}\""),
                None => "no known apiVersion".to_owned(),
            };
            return Err(ExecError::OtherVersion { returned, expected: json!(self.api_version) });
        }
        let field = |name: &str| response["status"][name].as_str().filter(|text| !text.is_empty());
        let identity = match (field("clientCertificateData"), field("clientKeyData")) {
            (Some(cert), Some(key)) => Some(checked(PemIdentity { cert: cert.into(), key: key.into() })?),
            (None, None) if field("token").is_some() => None,
            (None, None) => return Err(Invalid("neither a token nor a client certificate")),
            (Some(_), None) | (None, Some(_)) => return Err(Invalid("only one of a client certificate and its key")),
        };
        let token = field("token").map(|token| authorization("Bearer", token).ok_or(Invalid("a malformed token")));
        let expiry = field("expirationTimestamp")
            .map(|text| tamada_wire::time::instant(text).ok_or(Invalid("a malformed expirationTimestamp")));
        let credential = Credential { authorization: token.transpose()?, identity };
        Ok(Issued { credential, expires_at: expiry.transpose()? })
    }
}

/// Whether the text has the form of a version, and so is no credential.
fn is_api_version(text: &str) -> bool {
    text.strip_prefix("client.authentication.k8s.io/v")
        .is_some_and(|rest| rest.len() <= "1alpha1".len() && rest.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

/// A certificate that cannot be loaded must not replace one that works.
fn checked(identity: PemIdentity) -> Result<PemIdentity, LoadError> {
    let options = ClientOptions { verify: Verify::None, identity_pem: Some(identity.clone()), ..Default::default() };
    TlsClient::load(&options).map(|_| identity)
}

impl fmt::Display for ExecConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the Kubernetes credential plugin {}", self.command.display())
    }
}

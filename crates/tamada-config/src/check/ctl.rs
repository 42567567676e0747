//! The settings of `tamadactl`: how to reach the DCS and the members' REST API.

use std::time::Duration;

use serde_json::Value;
use tamada_model::{CtlConfig, DcsConfig, DcsScope, DcsTimeouts, Document, MemberName, Settings, TlsFiles};

use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{file, flag, integer, secret, text};
use crate::rows;
use crate::timing;

use super::restapi::basic_auth;
use super::{dcs, required};

/// The part of the configuration that `tamadactl` uses.
#[derive(Clone, PartialEq, Debug)]
pub struct CtlSettings {
    /// The default cluster, for commands that name none.
    pub scope: Option<String>,
    pub namespace: String,
    pub dcs: DcsConfig,
    pub ctl: CtlConfig,
    /// `citus.group`
    pub group: Option<i64>,
    /// The name and `api_url` of the member that the file describes, if it is an agent's.
    pub member: Option<(MemberName, String)>,
    retry_timeout: Duration,
}

impl CtlSettings {
    /// The key prefix and timeouts for one cluster in the DCS.
    pub fn dcs_scope(&self, cluster: &str) -> DcsScope {
        DcsScope {
            base: dcs::base(&self.namespace, cluster),
            name: MemberName::new(""),
            timeouts: DcsTimeouts { retry_timeout: self.retry_timeout, ..Settings::default().dcs_timeouts() },
        }
    }
}

/// Checks only the keys that `tamadactl` uses. `dcs_url` replaces the configured DCS, and also the namespace if the URL
/// has a path.
pub fn check_for_ctl(local: &LocalConfig, dcs_url: Option<&str>) -> Result<CtlSettings, Vec<ValidationError>> {
    let mut document = local.document().clone();
    crate::legacy::rewrite(&mut document);
    if let Some(url) = dcs_url {
        let replaced = dcs_from_url(url).map_err(|error| {
            vec![ValidationError { path: String::new(), location: None, problem: error.to_string() }]
        })?;
        for dcs in rows::DCS_SECTIONS {
            document.shift_remove(dcs);
        }
        document.extend(replaced);
    }
    let mut errors = required::incomplete_credentials(local, &document);
    errors.extend(super::restapi::problems(local, &document));
    errors.extend(required::invalid_values(local, &document, is_used_by_ctl));
    errors.extend(required::dcs_errors(local, &document));
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(CtlSettings {
        scope: text(&document, "scope"),
        namespace: dcs::namespace(&document),
        dcs: dcs::dcs_config(&document),
        ctl: ctl(&document),
        group: integer(&document, "citus.group", None),
        member: member(&document),
        retry_timeout: timing::DEFAULT.retry_timeout,
    })
}

fn member(document: &Document) -> Option<(MemberName, String)> {
    let (name, restapi) = (text(document, "name")?, super::restapi::restapi(document));
    let (host, _) = &restapi.connect_address;
    (!host.is_empty()).then(|| (MemberName::new(name), super::member::api_url(&restapi)))
}

fn is_used_by_ctl(path: &str) -> bool {
    ["scope", "namespace", "ctl", "restapi.auth", "restapi.authentication", "restapi.cafile"].contains(&path)
        || ["ctl.", "restapi.authentication.", "etcd3", "raft"].iter().any(|section| path.starts_with(section))
}

/// The `ctl` section. Credentials and the CA file default to those of `restapi`.
pub fn ctl(document: &Document) -> CtlConfig {
    CtlConfig {
        authentication: basic_auth(document, "ctl").or_else(|| basic_auth(document, "restapi")),
        insecure: flag(document, "ctl.insecure"),
        tls: TlsFiles {
            cert: file(document, "ctl.certfile"),
            key: file(document, "ctl.keyfile"),
            ca: file(document, "ctl.cacert").or_else(|| file(document, "restapi.cafile")),
        },
        keyfile_password: secret(document, "ctl.keyfile_password"),
    }
}

/// The URL schemes and their default ports. A URL without a scheme gets the first scheme whose port matches.
const SCHEMES: [(&str, u16); 5] =
    [("zookeeper", 2181), ("exhibitor", 8181), ("consul", 8500), ("etcd", 2379), ("etcd3", 2379)];

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DcsUrlError {
    #[error("Unknown dcs scheme: {0}")]
    UnknownScheme(String),
    /// Holds the URL without its credentials.
    #[error("the port in the DCS url {0} is not a number")]
    InvalidPort(String),
}

/// Converts `[scheme://][host][:port][/namespace]` into the equivalent configuration keys.
pub fn dcs_from_url(url: &str) -> Result<Document, DcsUrlError> {
    let (scheme, rest) = match url.split_once("//") {
        Some((scheme, rest)) => (scheme.trim_end_matches(':').to_lowercase(), rest),
        None => (String::new(), url),
    };
    let (address, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    let (host, port) = crate::address::split(address);
    let port = port
        .filter(|port| !port.is_empty())
        .map(str::parse)
        .transpose()
        .map_err(|_| DcsUrlError::InvalidPort(crate::redact::address(url)))?;
    let (scheme, default_port) = scheme_of(&scheme, port)?;
    let host = match host.rsplit('@').next().unwrap_or_default() {
        "" => "localhost",
        host => host,
    };
    let section = section_of(scheme, host, port.unwrap_or(default_port));
    let mut document = Document::from_iter([(scheme.to_owned(), Value::Object(section))]);
    if path.trim().len() > 1 {
        document.insert("namespace".to_owned(), Value::from(path.trim()));
    }
    Ok(document)
}

fn scheme_of(scheme: &str, port: Option<u16>) -> Result<(&'static str, u16), DcsUrlError> {
    let mut schemes = SCHEMES.into_iter();
    match scheme {
        "" => Ok(schemes.find(|(_, default)| Some(*default) == port).unwrap_or(("etcd", 2379))),
        scheme => {
            schemes.find(|(name, _)| *name == scheme).ok_or_else(|| DcsUrlError::UnknownScheme(scheme.to_owned()))
        }
    }
}

fn section_of(scheme: &str, host: &str, port: u16) -> Document {
    match scheme {
        "exhibitor" => {
            Document::from_iter([("hosts".to_owned(), Value::from(vec![host])), ("port".to_owned(), Value::from(port))])
        }
        "zookeeper" => Document::from_iter([("hosts".to_owned(), Value::from(vec![format!("{host}:{port}")]))]),
        _ => Document::from_iter([("host".to_owned(), Value::from(format!("{host}:{port}")))]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_url_names_the_store() {
        let table = [
            ("", json!({"etcd": {"host": "localhost:2379"}})),
            ("etcd://:2399", json!({"etcd": {"host": "localhost:2399"}})),
            ("etcd://test", json!({"etcd": {"host": "test:2379"}})),
            ("etcd3://random.com:2399/custom", json!({"etcd3": {"host": "random.com:2399"}, "namespace": "/custom"})),
            ("etcd3://[::1]", json!({"etcd3": {"host": "[::1]:2379"}})),
            ("host:8500/", json!({"consul": {"host": "host:8500"}})),
            (":8181", json!({"exhibitor": {"hosts": ["localhost"], "port": 8181}})),
        ];
        for (url, expected) in table {
            assert_eq!(dcs_from_url(url).map(Value::Object), Ok(expected), "{url}");
        }
        assert_eq!(dcs_from_url("raft://x").unwrap_err().to_string(), "Unknown dcs scheme: raft");
        assert!(dcs_from_url("etcd3://x:y").is_err());
    }
}

//! The settings of `tamadactl`: how to reach the DCS and the members' REST API.

use tamada_model::{CtlConfig, DcsConfig, DcsScope, Document, MemberName, Settings, TlsFiles};

use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{file, secret, text};
use crate::rows::{self, key, row};

use super::dcs_url::dcs_from_url;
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
    /// The name and `api_url` of the member that the file describes, if it is an agent's.
    pub member: Option<(MemberName, String)>,
}

impl CtlSettings {
    /// The key prefix and timeouts for one cluster, or one of its Citus groups, in the DCS.
    pub fn dcs_scope(&self, cluster: &str, group: Option<i64>) -> DcsScope {
        DcsScope {
            base: dcs::base(&self.namespace, cluster, group),
            name: MemberName::new(""),
            timeouts: Settings::default().dcs_timeouts(),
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
        if replaced.contains_key("kubernetes") {
            // The file's key prefix is not a Kubernetes namespace.
            document.shift_remove("namespace");
        }
        document.extend(replaced);
    }
    let mut errors = client_errors(local, &document);
    errors.extend(required::invalid_values(local, &document, |path| {
        rows::DCS_SECTIONS.iter().any(|section| path.starts_with(section))
            && !required::is_in_unused_dcs(&document, path)
    }));
    let configured_dcs = rows::chosen_dcs(&document).filter(|_| dcs_url.is_none());
    errors.extend(local.unread_secrets(|path| path.split('.').next() == configured_dcs));
    errors.extend(required::dcs_errors(local, &document));
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(CtlSettings {
        scope: text(&document, key!("scope")),
        namespace: dcs::namespace(&document),
        dcs: client_settings(dcs::dcs_config(&document, local.environment())),
        ctl: local.secrets().applied_to(ctl(&document)),
        member: member(&document),
    })
}

/// The `ctl` section alone, for a program that uses no DCS.
pub(super) fn check_rest_client(local: &LocalConfig) -> Result<CtlConfig, Vec<ValidationError>> {
    let errors = client_errors(local, local.document());
    if errors.is_empty() { Ok(ctl(local.document())) } else { Err(errors) }
}

fn client_errors(local: &LocalConfig, document: &Document) -> Vec<ValidationError> {
    let mut errors = required::incomplete_credentials(local, document);
    errors.extend(super::restapi::problems(local, document));
    errors.extend(required::invalid_values(local, document, is_used_by_client));
    errors
}

/// A client that is no member registers no service, and may run where the API servers' own addresses are unreachable.
fn client_settings(mut dcs: DcsConfig) -> DcsConfig {
    if let DcsConfig::Kubernetes(kubernetes) = &mut dcs {
        kubernetes.bypass_api_service = false;
    }
    dcs.without_service()
}

fn member(document: &Document) -> Option<(MemberName, String)> {
    let (name, restapi) = (text(document, key!("name"))?, super::restapi::restapi(document, &Document::new()));
    let (host, _) = &restapi.connect_address;
    (!host.is_empty()).then(|| (MemberName::new(name), super::member::api_url(&restapi)))
}

fn is_used_by_client(path: &str) -> bool {
    ["scope", "namespace", "ctl", "restapi.auth", "restapi.authentication", "restapi.cafile"].contains(&path)
        || ["ctl.", "restapi.authentication."].iter().any(|section| path.starts_with(section))
}

/// The `ctl` section. Credentials and the CA file default to those of `restapi`.
pub fn ctl(document: &Document) -> CtlConfig {
    CtlConfig {
        reads_are_public: false,
        authentication: basic_auth(document, "ctl").or_else(|| basic_auth(document, "restapi")),
        insecure: row!("ctl.insecure").flag(document),
        tls: TlsFiles {
            cert: file(document, key!("ctl.certfile")),
            key: file(document, key!("ctl.keyfile")),
            ca: file(document, key!("ctl.cacert")).or_else(|| file(document, key!("restapi.cafile"))),
        },
        keyfile_password: secret(document, key!("ctl.keyfile_password")),
    }
}

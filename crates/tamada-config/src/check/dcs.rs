//! Selects the DCS, and builds the cluster's key prefix.

use tamada_model::{DcsConfig, DcsScope, Document, MemberName, Settings};

use crate::path::text;
use crate::rows::chosen_dcs;

use super::{etcd3, raft};

/// The first DCS section that is present. `required` has already refused an unsupported one.
pub fn dcs_config(effective: &Document) -> DcsConfig {
    match chosen_dcs(effective) {
        Some("raft") => DcsConfig::Raft(raft::raft(effective)),
        Some(_) | None => DcsConfig::Etcd3(etcd3::etcd3(effective)),
    }
}

/// Warnings about settings that work but are probably mistakes.
pub fn warnings(dcs: &DcsConfig, effective: &Document) -> Vec<String> {
    dcs.raft().map(|raft| raft::warnings(raft, effective)).unwrap_or_default()
}

pub fn scope(effective: &Document, settings: &Settings) -> DcsScope {
    DcsScope {
        base: base(&namespace(effective), &text(effective, "scope").unwrap_or_default()),
        name: MemberName::new(text(effective, "name").unwrap_or_default()),
        timeouts: settings.dcs_timeouts(),
    }
}

pub fn namespace(document: &Document) -> String {
    text(document, "namespace").unwrap_or_else(|| "service".to_owned())
}

/// The key prefix, such as `/service/batman`, without repeated or trailing slashes.
pub fn base(namespace: &str, scope: &str) -> String {
    let parts = [namespace, scope].into_iter().flat_map(|part| part.split('/')).filter(|part| !part.is_empty());
    parts.fold(String::new(), |path, part| path + "/" + part)
}

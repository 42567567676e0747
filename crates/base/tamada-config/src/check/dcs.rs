//! Selects the DCS, and builds the cluster's key prefix.

use tamada_model::{DcsConfig, DcsScope, Document, MemberName, Settings};

use crate::environment::Environment;
use crate::path::{section, text};
use crate::rows::{chosen_dcs, key, row};

use super::{consul, etcd, kubernetes, raft, zookeeper};

/// The name and content of the first DCS section that is present.
fn chosen(effective: &Document) -> (&'static str, Document) {
    let name = chosen_dcs(effective).unwrap_or("etcd3");
    (name, section(effective, name).cloned().unwrap_or_default())
}

pub fn dcs_config(effective: &Document, environment: &Environment) -> DcsConfig {
    let (name, section) = chosen(effective);
    match name {
        "consul" => DcsConfig::Consul(consul::consul(&section, effective)),
        "etcd" => DcsConfig::Etcd2(etcd::etcd(&section)),
        "exhibitor" => DcsConfig::Exhibitor(zookeeper::exhibitor(&section)),
        "kubernetes" => DcsConfig::Kubernetes(kubernetes::kubernetes(&section, effective, environment)),
        "raft" => DcsConfig::Raft(raft::raft(effective)),
        "zookeeper" => DcsConfig::ZooKeeper(zookeeper::zookeeper(&section)),
        _ => DcsConfig::Etcd3(etcd::etcd(&section)),
    }
}

/// The path and problem of each error in the chosen section, beyond the types of its values.
pub fn problems(effective: &Document) -> Vec<(String, String)> {
    let (name, section) = chosen(effective);
    let (inside, elsewhere) = match name {
        "consul" => (consul::problems(&section), Vec::new()),
        "exhibitor" => (zookeeper::exhibitor_problems(&section), Vec::new()),
        "kubernetes" => (kubernetes::problems(&section), kubernetes::name_problems(effective)),
        "raft" => (Vec::new(), raft::problems(effective)),
        "zookeeper" => (zookeeper::problems(&section), Vec::new()),
        _ => (etcd::problems(&section), Vec::new()),
    };
    let inside = inside.into_iter().map(|(key, problem)| match key {
        "" => (name.to_owned(), problem),
        key => (format!("{name}.{key}"), problem),
    });
    inside.chain(elsewhere.into_iter().map(|(path, problem)| (path.to_owned(), problem))).collect()
}

/// Warnings about settings that work but are probably mistakes.
pub fn warnings(dcs: &DcsConfig, effective: &Document) -> Vec<String> {
    let (name, section) = chosen(effective);
    match dcs {
        DcsConfig::Consul(consul) => consul::warnings(consul),
        DcsConfig::Etcd2(_) | DcsConfig::Etcd3(_) => Vec::new(),
        DcsConfig::Exhibitor(_) | DcsConfig::ZooKeeper(_) => zookeeper::warnings(name, &section),
        DcsConfig::Kubernetes(_) => kubernetes::warnings(&section),
        DcsConfig::Raft(raft) => raft::warnings(raft, effective),
    }
}

/// The host and port of each server that the section names. Kubernetes and the embedded store have none.
pub fn dcs_servers(dcs: &DcsConfig) -> Vec<(String, u16)> {
    match dcs {
        DcsConfig::Consul(consul) => vec![(consul.host.clone(), consul.port)],
        DcsConfig::Etcd2(etcd) | DcsConfig::Etcd3(etcd) => etcd.endpoints.hosts.clone(),
        DcsConfig::Exhibitor(exhibitor) => exhibitor.hosts.iter().map(|host| (host.clone(), exhibitor.port)).collect(),
        DcsConfig::Kubernetes(_) | DcsConfig::Raft(_) => Vec::new(),
        DcsConfig::ZooKeeper(zookeeper) => zookeeper.hosts.clone(),
    }
}

/// The settings without those that follow a reload.
pub fn fixed_part(dcs: &DcsConfig) -> DcsConfig {
    let mut dcs = dcs.clone().without_service();
    if let DcsConfig::Consul(consul) = &mut dcs {
        (consul.token, consul.datacenter, consul.consistency) = Default::default();
    }
    if let DcsConfig::Kubernetes(kubernetes) = &mut dcs {
        kubernetes.retriable_http_codes.clear();
    }
    dcs
}

pub fn scope(effective: &Document, settings: &Settings) -> DcsScope {
    DcsScope {
        base: own_base(effective).unwrap_or_default(),
        name: MemberName::new(text(effective, key!("name")).unwrap_or_default()),
        timeouts: settings.dcs_timeouts(),
    }
}

/// The key prefix of the cluster or the Citus group that the document belongs to.
pub fn own_base(document: &Document) -> Option<String> {
    let group = super::citus::citus(document).map(|citus| citus.group.into());
    Some(base(&namespace(document), &text(document, key!("scope"))?, group))
}

/// The start of the key prefix. A Kubernetes namespace is not part of it.
pub fn namespace(document: &Document) -> String {
    match chosen_dcs(document) {
        Some("kubernetes") => String::new(),
        Some(_) | None => row!("namespace").text(document),
    }
}

/// The key prefix, such as `/service/batman`, without repeated or trailing slashes.
pub fn base(namespace: &str, scope: &str, group: Option<i64>) -> String {
    let group = group.map(|group| group.to_string()).unwrap_or_default();
    let parts = [namespace, scope, &group].into_iter().flat_map(|part| part.split('/')).filter(|part| !part.is_empty());
    parts.fold(String::new(), |path, part| path + "/" + part)
}

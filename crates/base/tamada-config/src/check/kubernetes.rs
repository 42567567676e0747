//! The `kubernetes` section, and the variables that lead to the API server.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::{Document, KubernetesAccess, KubernetesConfig, KubernetesPort};

use crate::address::unbracket;
use crate::environment::Environment;
use crate::path::{self, at, file, is_scalar, port, scalars, text, text_entries};
use crate::rows::{POSTGRES_PORT, key, row};

use super::dcs_common::Problem;

pub fn kubernetes(section: &Document, effective: &Document, environment: &Environment) -> KubernetesConfig {
    let default = KubernetesConfig::default();
    let ports = at(section, key!("kubernetes", "ports")).and_then(Value::as_array);
    KubernetesConfig {
        access: access(section, environment),
        namespace: namespace(effective).map_or(default.namespace, |(_, namespace)| namespace),
        labels: text_entries(section, key!("kubernetes", "labels")),
        scope_label: row!("kubernetes.scope_label").text(effective),
        role_label: row!("kubernetes.role_label").text(effective),
        leader_label_value: row!("kubernetes.leader_label_value").text(effective),
        follower_label_value: row!("kubernetes.follower_label_value").text(effective),
        standby_leader_label_value: row!("kubernetes.standby_leader_label_value").text(effective),
        tmp_role_label: text(section, key!("kubernetes", "tmp_role_label")),
        bootstrap_labels: text_entries(section, key!("kubernetes", "bootstrap_labels")),
        use_endpoints: row!("kubernetes", "use_endpoints").flag(section),
        pod_ip: text(section, key!("kubernetes", "pod_ip")),
        ports: ports.map_or(default.ports, |ports| ports.iter().filter_map(endpoint_port).collect()),
        bypass_api_service: row!("kubernetes", "bypass_api_service").flag(section),
        retriable_http_codes: retriable_http_codes(section).unwrap_or_default(),
    }
}

fn access(section: &Document, environment: &Environment) -> KubernetesAccess {
    let variable = |name: &str| environment.get(name).filter(|value| !value.is_empty());
    let host = variable("KUBERNETES_SERVICE_HOST").map(|host| unbracket(host).to_owned());
    let port = variable("KUBERNETES_SERVICE_PORT").and_then(|port| port.parse().ok());
    let files = variable("KUBECONFIG").unwrap_or("~/.kube/config").split(':').filter(|file| !file.is_empty());
    let expand = |file: &str| match file.strip_prefix("~/") {
        Some(relative) => variable("HOME").map(|home| Path::new(home).join(relative)),
        None => Some(PathBuf::from(file)),
    };
    KubernetesAccess {
        service: host.zip(port),
        cacert: file(section, key!("kubernetes", "cacert")),
        kubeconfig: files.filter_map(expand).collect(),
        context: text(section, key!("kubernetes", "context")),
        ..KubernetesAccess::default()
    }
}

/// The key that sets the namespace, and its value. The top-level key wins, as in Patroni.
fn namespace(effective: &Document) -> Option<(&'static str, String)> {
    ["namespace", "kubernetes.namespace"].into_iter().find_map(|path| Some((path, text(effective, path)?)))
}

fn endpoint_port(entry: &Value) -> Option<KubernetesPort> {
    let entry = entry.as_object()?;
    let port = if at(entry, "port").is_some() { port(entry, "port").filter(|port| *port > 0)? } else { POSTGRES_PORT };
    Some(KubernetesPort { name: text(entry, "name"), port, protocol: text(entry, "protocol") })
}

/// `None` if one of them is not a status code.
fn retriable_http_codes(section: &Document) -> Option<Vec<u16>> {
    let codes = scalars(section, key!("kubernetes", "retriable_http_codes")).unwrap_or_default();
    codes.iter().map(|code| code.trim().parse().ok().filter(|code| (100..600).contains(code))).collect()
}

pub fn problems(section: &Document) -> Vec<Problem> {
    let mut problems = Vec::new();
    if at(section, key!("kubernetes", "labels")).is_none() {
        let problem = "is missing: set the labels of the cluster's pods, for example `labels: {application: patroni}`";
        problems.push(("labels", problem.to_owned()));
    }
    for key in ["labels", "bootstrap_labels"] {
        if path::section(section, key).is_some_and(|labels| !labels.values().all(is_scalar)) {
            problems.push((key, "has a label whose value is not a string".to_owned()));
        }
    }
    let ports = at(section, key!("kubernetes", "ports")).and_then(Value::as_array);
    if ports.is_some_and(|ports| ports.iter().any(|entry| endpoint_port(entry).is_none())) {
        problems.push(("ports", "is not a list such as `[{name: postgresql, port: 5432}]`".to_owned()));
    }
    if row!("kubernetes", "use_endpoints").flag(section)
        && text(section, key!("kubernetes", "pod_ip")).is_some_and(|ip| ip.parse::<IpAddr>().is_err())
    {
        problems.push(("pod_ip", "is not an IP address".to_owned()));
    }
    problems
}

/// Names that Kubernetes would refuse. These problems have a path from the top level.
pub fn name_problems(effective: &Document) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    let is_in_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if let Some((path, _)) = namespace(effective).filter(|(_, namespace)| !namespace.chars().all(is_in_name)) {
        let hint = if path == "namespace" { "; remove it, and set kubernetes.namespace" } else { "" };
        problems.push((path, format!("is not a Kubernetes namespace (lower-case letters, digits and `-`){hint}")));
    }
    if text(effective, key!("scope")).is_some_and(|scope| scope.contains('/')) {
        problems.push(("scope", "must not contain `/` on Kubernetes, where it is the value of a label".to_owned()));
    }
    problems
}

pub fn warnings(section: &Document) -> Vec<String> {
    let warning = "kubernetes.retriable_http_codes: is not a list of HTTP status codes, ignored";
    retriable_http_codes(section).is_none().then(|| warning.to_owned()).into_iter().collect()
}

//! Finds keys that are spelt correctly and are in the right section, but do not have the expected effect.

use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::{boolean, scalar_text, truthy};

use super::{Hint, IneffectiveKey, MAX_WARNINGS, Problem, dynamic_only, finding};
use crate::check::standby_slots_obstacle;
use crate::nearest::nearest;
use crate::path::{at, flag, section, text};
use crate::rows::{self, Kind, Layer, key};
use crate::sample::PLACEHOLDER;
use crate::{controlled, redact};

/// If the first key is set, the others are not read.
const OVERRIDES: &[(&str, &[&str])] = &[
    ("name", &["postgresql.name"]),
    ("namespace", &["kubernetes.namespace"]),
    ("consul.url", &["consul.host", "consul.port", "consul.scheme"]),
    ("etcd.proxy", &["etcd.url", "etcd.srv"]),
    ("etcd.proxy", REPLACED_BY_ETCD_URL),
    ("etcd.url", REPLACED_BY_ETCD_URL),
    ("etcd.hosts", &["etcd.host"]),
    ("etcd.srv", &["etcd.discovery_srv", "etcd.srv_domain"]),
    ("etcd3.proxy", &["etcd3.url", "etcd3.srv"]),
    ("etcd3.proxy", REPLACED_BY_ETCD3_URL),
    ("etcd3.url", REPLACED_BY_ETCD3_URL),
    ("zookeeper.exhibitor", &["zookeeper.hosts"]),
    ("etcd3.hosts", &["etcd3.host"]),
    ("etcd3.srv", &["etcd3.discovery_srv", "etcd3.srv_domain"]),
    ("bootstrap.post_bootstrap", &["bootstrap.post_init"]),
    ("postgresql.create_replica_methods", &["postgresql.create_replica_method"]),
    ("primary_start_timeout", &["master_start_timeout"]),
    ("primary_stop_timeout", &["master_stop_timeout"]),
    ("permanent_replication_slots", &["permanent_slots", "slots"]),
    ("permanent_slots", &["slots"]),
];

const REPLACED_BY_ETCD_URL: &[&str] =
    &["etcd.host", "etcd.hosts", "etcd.port", "etcd.protocol", "etcd.username", "etcd.password"];
const REPLACED_BY_ETCD3_URL: &[&str] =
    &["etcd3.host", "etcd3.hosts", "etcd3.port", "etcd3.protocol", "etcd3.username", "etcd3.password"];

const SLOT_KEYS: [&str; 4] = ["type", "database", "plugin", "cluster_type"];

pub(super) fn find(document: &Document, layer: Layer) -> Vec<IneffectiveKey> {
    let mut findings = overridden(document);
    match layer {
        Layer::Local => {
            findings.extend(shared_parameters(document));
            findings.extend(bootstrap_method(document));
            findings.extend(unused_dcs_sections(document));
            findings.extend(dcs_tls_files(document));
            findings.extend(tag_values(document));
            findings.extend(placeholders(document));
        }
        Layer::Dynamic | Layer::Both => {
            findings.extend(slot_keys(document).take(MAX_WARNINGS + 1));
            findings.extend(standby_slots(document));
        }
    }
    findings
}

fn is_set(document: &Document, path: &str) -> bool {
    at(document, path).is_some_and(|value| truthy(value) || value.is_number())
}

/// Whether another key is read instead of this one: a key that overrides it or, if it is not set, an alternative.
pub fn is_superseded(document: &Document, path: &str) -> bool {
    OVERRIDES.iter().any(|(winner, losers)| match *winner == path {
        true => !is_set(document, path) && losers.iter().any(|loser| is_set(document, loser)),
        false => losers.contains(&path) && is_set(document, winner),
    })
}

fn overridden(document: &Document) -> Vec<IneffectiveKey> {
    let is_set = |path: &str| is_set(document, path);
    let mut findings = Vec::new();
    for (winner, losers) in OVERRIDES.iter().filter(|(winner, _)| is_set(winner)) {
        let ignored = losers.iter().filter(|loser| is_set(loser));
        findings.extend(ignored.map(|loser| finding(*loser, format!("is ignored because {winner} is set"))));
    }
    findings
}

/// PostgreSQL parameters that a member may not set for itself.
fn shared_parameters(local: &Document) -> impl Iterator<Item = IneffectiveKey> {
    let names = section(local, key!("postgresql.parameters")).into_iter().flat_map(Document::keys);
    names.filter_map(move |name| {
        let problem = match controlled::find(name)?.name {
            "listen_addresses" | "port" => "is ignored: postgresql.listen sets it",
            "cluster_name" => "is ignored: scope sets it",
            _ => &dynamic_only(local),
        };
        Some(finding(format!("postgresql.parameters.{name}"), problem))
    })
}

fn bootstrap_method(local: &Document) -> Option<IneffectiveKey> {
    let method = text(local, key!("bootstrap.method")).filter(|method| method != "initdb")?;
    let problem = format!("is ignored because bootstrap.{}.command is not set; initdb is used", redact::key(&method));
    let lacks = |key| text(local, &format!("bootstrap.{method}.{key}")).is_none();
    (lacks("command") && lacks("url")).then(|| finding("bootstrap.method", problem))
}

fn unused_dcs_sections(local: &Document) -> impl Iterator<Item = IneffectiveKey> {
    let chosen = rows::chosen_dcs(local).unwrap_or_default();
    let unused = rows::DCS_SECTIONS.into_iter().filter(move |dcs| *dcs != chosen && at(local, dcs).is_some());
    unused.map(move |dcs| finding(dcs, format!("is ignored because {chosen} is set")))
}

/// Certificates do not switch TLS on.
fn dcs_tls_files(local: &Document) -> Vec<IneffectiveKey> {
    let Some(dcs) = rows::chosen_dcs(local) else { return Vec::new() };
    let path = |key: &str| format!("{dcs}.{key}");
    let is_https = |keys: &[&str]| {
        let scheme = keys.iter().find_map(|key| text(local, &path(key)));
        scheme.is_some_and(|scheme| scheme.to_lowercase().starts_with("https"))
    };
    let cause = match dcs {
        "etcd" | "etcd3" if !is_https(&["proxy", "url", "protocol"]) => "the protocol is not https",
        "consul" if !is_https(&["url", "scheme"]) => "the scheme is not https",
        "exhibitor" | "zookeeper" if !flag(local, &path("use_ssl")) => "use_ssl is not set",
        _ => return Vec::new(),
    };
    let files = ["cacert", "cert", "key"].map(path).into_iter().filter(|path| text(local, path).is_some());
    files.map(|path| finding(path, format!("is ignored, and the connection is not encrypted: {cause}"))).collect()
}

/// As in Patroni, any text in a boolean tag is true, and a priority that is not a number is 1.
fn tag_values(local: &Document) -> impl Iterator<Item = IneffectiveKey> {
    rows::all().filter_map(|row| {
        let value = at(local, row.path)?;
        if row.kind == Kind::TagBool && truthy(value) && boolean(value) != Some(true) {
            return Some(finding(row.path, "is not a boolean and counts as true; write true or false without quotes"));
        }
        let is_invalid_priority = row.kind == Kind::TagPriority && scalar_text(value).trim().parse::<i64>().is_err();
        is_invalid_priority.then(|| finding(row.path, "is not an integer and counts as 1"))
    })
}

/// Values that a generated file leaves for the operator to fill in. In an address, a port follows the placeholder.
fn placeholders(local: &Document) -> impl Iterator<Item = IneffectiveKey> {
    let is_placeholder = |value: String| value.split(':').next() == Some(PLACEHOLDER);
    let unfilled = rows::all().filter(move |row| text(local, row.path).is_some_and(is_placeholder));
    unfilled.map(|row| finding(row.path, format!("is still the placeholder {PLACEHOLDER}; replace it")))
}

/// `tamada init` turns the setting on for every synchronous cluster, and it matters only with logical decoding.
fn standby_slots(dynamic: &Document) -> Option<IneffectiveKey> {
    let path = key!("manage_synchronized_standby_slots");
    let decodes =
        text(dynamic, "postgresql.parameters.wal_level").is_some_and(|level| level.eq_ignore_ascii_case("logical"));
    let obstacle = (decodes && flag(dynamic, path)).then(|| standby_slots_obstacle(dynamic))??;
    Some(finding(path, format!("has no effect while {obstacle} is off")))
}

/// Unknown properties of permanent slots and of the entries of `ignore_slots`.
fn slot_keys(dynamic: &Document) -> impl Iterator<Item = IneffectiveKey> {
    let permanent = ["slots", "permanent_slots", "permanent_replication_slots"].into_iter().flat_map(|key| {
        let slots = section(dynamic, key).into_iter().flatten();
        slots.map(move |(name, slot)| (format!("{key}.{}", redact::key(name)), slot, None))
    });
    let ignored = dynamic.get("ignore_slots").and_then(Value::as_array).into_iter().flatten().enumerate();
    let ignored = ignored.map(|(index, slot)| (format!("ignore_slots.{index}"), slot, Some("name")));
    permanent.chain(ignored).flat_map(|(path, slot, extra_key)| {
        let known = move || SLOT_KEYS.into_iter().chain(extra_key);
        let keys = slot.as_object().into_iter().flat_map(Document::keys);
        keys.filter(move |key| !known().any(|known| known == key.as_str())).map(move |key| {
            let hint = nearest(key, known()).map(|known| Hint::Nearest(known.to_owned()));
            IneffectiveKey { path: format!("{path}.{}", redact::key(key)), problem: Problem::UnknownKey(hint) }
        })
    })
}

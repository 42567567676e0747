//! Formats the settings in force as vip-manager prints them at its start.

use std::fmt::Write;

use super::keys::{self, Key, Kind, Scope};
use super::source::{Layer, items};

const MASK: &str = "*****";

/// What all addresses share comes first, then what each entry of `vips` has of its own.
pub fn text(addresses: &[Layer]) -> String {
    let mut text = "This is the config that will be used:\n".to_owned();
    let is_shared = |key: &Key, value: &str| {
        addresses.iter().all(|layer| layer.get(key).is_some_and(|setting| setting.value == value))
    };
    for (key, setting) in addresses.first().into_iter().flatten() {
        if key.scope != Scope::Flag && is_shared(key, &setting.value) {
            let _ = writeln!(text, "\t{} : {}", key.name, shown(*key, &setting.value));
        }
    }
    for (index, layer) in addresses.iter().enumerate() {
        for (key, setting) in layer.iter().filter(|(key, setting)| !is_shared(key, &setting.value)) {
            let _ = writeln!(text, "\t{}.{index}.{} : {}", keys::VIPS, key.name, shown(*key, &setting.value));
        }
    }
    text
}

fn shown(key: Key, value: &str) -> String {
    match key.kind {
        Kind::Secret => MASK.to_owned(),
        Kind::List => format!("[{}]", items(value).into_iter().map(without_credentials).collect::<Vec<_>>().join(" ")),
        Kind::Text if [keys::LOCAL_URL, keys::HETZNER_URL].contains(&key) => without_credentials(value),
        Kind::Text | Kind::Switch => value.to_owned(),
    }
}

fn without_credentials(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else { return url.to_owned() };
    let scheme = before.find("://").map_or("", |end| &before[..end + 3]);
    format!("{scheme}{MASK}@{host}")
}

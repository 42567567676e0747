//! Explains a trigger that can never match: a key that does not exist, or a value that is no member's name.

use std::net::IpAddr;
use std::time::Duration;

use tamada_dcs::RawKey;
use tamada_wire::keys::{LEADER, MEMBERS};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The most keys or members that a message names.
const MAX_NAMES: usize = 12;

/// `/service/main/` for `/service/main/leader`.
pub fn directory(key: &str) -> &str {
    key.rfind('/').map_or("", |slash| &key[..=slash])
}

/// Says that the key does not exist, and which keys do. A user who may read only the one key gets no list.
pub async fn missing_key(dcs: &dyn RawKey, key: &str) -> String {
    let siblings = match directory(key) {
        "" | "/" => Ok(Vec::new()),
        directory => dcs.list(directory, TIMEOUT).await,
    };
    let hint = match siblings {
        Err(error) => format!("the keys next to it cannot be listed: {error}"),
        Ok(siblings) => match hint_from_siblings(key, &siblings) {
            Some(hint) => hint,
            None => hint_from_all_keys(&dcs.list("", TIMEOUT).await.unwrap_or_default()),
        },
    };
    format!("trigger-key {key} does not exist; {hint}")
}

fn hint_from_siblings(key: &str, siblings: &[String]) -> Option<String> {
    let (directory, leaders) = (directory(key), leader_keys(siblings));
    let names: Vec<&str> = siblings.iter().filter_map(|sibling| sibling.strip_prefix(directory)).collect();
    if names.is_empty() {
        return None;
    }
    let conclusion = match leaders.is_empty() {
        false => format!(". Did you mean {}?", listed(&leaders)),
        true if key.strip_prefix(directory) == Some(LEADER) => ". The cluster has no leader now".to_owned(),
        true => String::new(),
    };
    Some(format!("{directory} has {}{conclusion}", listed(&names)))
}

fn hint_from_all_keys(keys: &[String]) -> String {
    let rule = "It must be NAMESPACE/SCOPE/leader, from the members' configuration";
    match leader_keys(keys).as_slice() {
        [] => format!("no leader key was found in the DCS. {rule}"),
        leaders => format!("the DCS has {}. {rule}", listed(leaders)),
    }
}

/// `optime/leader` holds a WAL position, and `vip/ADDRESS/leader` the replica that owns a virtual IP.
fn leader_keys(keys: &[String]) -> Vec<&str> {
    let is_leader = |key: &&str| match key.rsplit('/').collect::<Vec<_>>()[..] {
        [LEADER, "optime", ..] => false,
        [LEADER, address, "vip", ..] => address.parse::<IpAddr>().is_err(),
        [name, ..] => name == LEADER,
        [] => false,
    };
    keys.iter().map(String::as_str).filter(is_leader).collect()
}

/// Why `expected` will never be the key's value. `None` if it may well be, on another day.
pub async fn wrong_value(dcs: &dyn RawKey, key: &str, found: &str, expected: &str) -> Option<String> {
    let members = members(dcs, key).await;
    hint_from_members(found, expected, &members.iter().map(String::as_str).collect::<Vec<_>>())
}

/// The names of the running members. Empty if `key` is no leader key, or they cannot be listed.
pub async fn members(dcs: &dyn RawKey, key: &str) -> Vec<String> {
    let prefix = format!("{}{MEMBERS}", directory(key));
    let is_leader_key = key.strip_prefix(directory(key)) == Some(LEADER);
    let keys = if is_leader_key { dcs.list(&prefix, TIMEOUT).await.unwrap_or_default() } else { Vec::new() };
    keys.iter().filter_map(|key| key.strip_prefix(&prefix)).map(str::to_owned).collect()
}

fn hint_from_members(found: &str, expected: &str, members: &[&str]) -> Option<String> {
    if members.contains(&expected) {
        return None;
    }
    let mut names = std::iter::once(found).chain(members.iter().copied());
    if let Some((name, difference)) = names.find_map(|name| Some((name, difference(name, expected)?))) {
        return Some(format!(
            "trigger-value {expected:?} differs from the member name {name:?} only in {difference}, and is compared \
             exactly. If that member runs on this host, set trigger-value: {name}"
        ));
    }
    (!members.is_empty()).then(|| {
        format!(
            "no member named {expected:?} is running (running: {}). If the member on this host is stopped, start \
             it; otherwise set trigger-value to its name",
            listed(members)
        )
    })
}

/// How two names that probably mean the same host differ.
fn difference(one: &str, other: &str) -> Option<&'static str> {
    // `db1.east` and `db1.west` are two hosts, and so are `10.0.0.1` and `10`.
    let is_short_for = |short: &str, long: &str| {
        long.parse::<IpAddr>().is_err() && long.to_lowercase().starts_with(&format!("{}.", short.to_lowercase()))
    };
    if one.eq_ignore_ascii_case(other) {
        Some("upper and lower case")
    } else if one.trim() == other.trim() {
        Some("white space")
    } else {
        (is_short_for(one, other) || is_short_for(other, one)).then_some("the domain")
    }
}

fn listed(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_no_members_name_is_explained() {
        let table: &[(&str, &str, &[&str], Option<&str>)] = &[
            ("db2", "db1", &["db1", "db2"], None),
            ("db2", "db1", &[], None),
            ("DB1", "db1", &["DB1", "db1"], None),
            ("db1.east", "db1.west", &[], None),
            ("10.0.0.1", "10", &[], None),
            ("db1", "db1.example.org", &[], Some("\"db1\" only in the domain")),
            ("db1.example.org", "DB1", &[], Some("set trigger-value: db1.example.org")),
            ("db2", "DB1", &["db1", "db2"], Some("\"db1\" only in upper and lower case")),
            ("db1", "db1 ", &[], Some("only in white space")),
            ("db2", "3f2a9c", &["db1", "db2"], Some("is running (running: db1, db2). If the member on")),
        ];
        for (found, expected, members, hint) in table {
            match (hint_from_members(found, expected, members), hint) {
                (Some(text), Some(part)) => assert!(text.contains(part), "{text}"),
                (text, hint) => assert_eq!(text.as_deref(), *hint, "{found} against {expected}"),
            }
        }
    }

    #[test]
    fn a_missing_key_is_explained_by_its_siblings() {
        let keys = |names: &[&str]| names.iter().map(|name| format!("/s/main/{name}")).collect::<Vec<_>>();
        let hint = |key, names| hint_from_siblings(key, &keys(names));
        assert_eq!(
            hint("/s/main/leader", &["config", "optime/leader"]).unwrap(),
            "/s/main/ has config, optime/leader. The cluster has no leader now"
        );
        assert!(hint("/s/main/master", &["config", "leader"]).unwrap().ends_with("Did you mean /s/main/leader?"));
        assert!(hint("/s/leader", &["leader"]).unwrap().ends_with("Did you mean /s/main/leader?"));
        assert_eq!(hint("/s/other/leader", &[]), None);
        assert!(hint_from_all_keys(&keys(&["config", "leader"])).starts_with("the DCS has /s/main/leader. It must"));
        let with_locks = keys(&["leader", "vip/10.0.0.11/leader", "vip/fd00::11/leader"]);
        assert_eq!(leader_keys(&with_locks), ["/s/main/leader"]);
        assert_eq!(leader_keys(&["/vip/main/leader".to_owned()]), ["/vip/main/leader"]);
        assert!(listed(&["x"; 15]).ends_with("x and 3 more"));
    }
}

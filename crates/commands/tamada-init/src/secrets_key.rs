//! The `secrets` section of a host's file.
//!
//! A new cluster has random keys. One from release 0.2.0 has keys that are derived from its passwords, so `init migrate`
//! on each host and a later `init add` arrive at the same ones. The derivation must therefore never change.

use ring::hmac;

/// The section of a database host.
pub fn member_section(restapi_key: &str, key: &str) -> String {
    format!("{}  key: '{key}'\n", witness_section(restapi_key))
}

/// The section of a witness, which must learn no database password.
pub fn witness_section(restapi_key: &str) -> String {
    format!(
        "# Passwords from `tamadactl password rotate` are stored encrypted in the cluster, and override this file's.
secrets:
  restapi_key: '{restapi_key}'
"
    )
}

pub fn derived_key(raft: &str, rest: &str, superuser: &str, replication: &str, rewind: &str) -> String {
    derive("tamada secrets.key", &[raft, rest, superuser, replication, rewind])
}

/// A witness knows only these two passwords.
pub fn derived_restapi_key(raft: &str, rest: &str) -> String {
    derive("tamada secrets.restapi_key", &[raft, rest])
}

fn derive(purpose: &str, passwords: &[&str]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, purpose.as_bytes()), passwords.join("\0").as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_derivation_is_stable() {
        let section = member_section(&derived_restapi_key("a", "b"), &derived_key("a", "b", "c", "d", "e"));
        assert!(section.contains(" restapi_key: '05b970022e498dcb466fd3ea6dd247207bb7728df30f0d61e9fc7364a1dc427d'\n"));
        assert!(section.contains(" key: '5661b6a3d9a3b554285ddb4ed437cb19d1625e30ba164a5849bf95b51a3141fa'\n"));
    }
}

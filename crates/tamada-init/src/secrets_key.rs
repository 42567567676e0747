//! The `secrets` section of a host's file.
//!
//! Its keys are derived from the passwords that `tamada init` generated, so `init migrate` on each host and a later
//! `init add` arrive at the same ones. The derivation must therefore never change.

use ring::hmac;

use crate::record::Secrets;

/// The section of a database host.
pub fn member_section(Secrets { raft, rest, superuser, replication, rewind }: &Secrets) -> String {
    let key = derive("tamada secrets.key", &[raft, rest, superuser, replication, rewind]);
    format!("{}  key: '{key}'\n", witness_section(raft, rest))
}

/// The section of a witness, which knows only these two passwords, and must learn no database password.
pub fn witness_section(raft: &str, rest: &str) -> String {
    format!(
        "# Passwords from `tamadactl password rotate` are stored encrypted in the cluster, and override this file's.
secrets:
  restapi_key: '{}'
",
        derive("tamada secrets.restapi_key", &[raft, rest])
    )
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
        let [raft, rest, superuser, replication, rewind] = ["a", "b", "c", "d", "e"].map(str::to_owned);
        let section = member_section(&Secrets { raft, rest, superuser, replication, rewind });
        assert!(section.contains(" restapi_key: '05b970022e498dcb466fd3ea6dd247207bb7728df30f0d61e9fc7364a1dc427d'\n"));
        assert!(section.contains(" key: '5661b6a3d9a3b554285ddb4ed437cb19d1625e30ba164a5849bf95b51a3141fa'\n"));
    }
}

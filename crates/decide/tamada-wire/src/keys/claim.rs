//! The `claim` key. Patroni and the releases up to 0.3.0 ignore it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tamada_model::{Claims, CommandClaim, Initiator, LeavingNode, MemberName, Wall};

use crate::adapters::{iso, or_absent};
use crate::events::one_line;

/// No value in the key keeps the commands out for longer.
const LONGEST_TTL: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct StoredClaims {
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    held: Option<StoredClaim>,
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pitr: Option<StoredInitiator>,
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    upgrade: Option<StoredInitiator>,
}

#[derive(Serialize, Deserialize)]
struct StoredClaim {
    id: String,
    command: String,
    by: String,
    #[serde(with = "iso")]
    renewed_at: Wall,
    ttl_ms: u64,
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    leaving: Option<StoredNode>,
}

#[derive(Serialize, Deserialize)]
struct StoredNode {
    member: String,
    node: String,
    node_id: String,
}

#[derive(Serialize, Deserialize)]
struct StoredInitiator {
    id: u64,
    by: String,
}

/// What is malformed counts as absent. The texts end up on terminals, so they lose their control characters.
pub fn parse_claims(value: &[u8]) -> Claims {
    let stored: StoredClaims = serde_json::from_slice(value).unwrap_or_default();
    let node = |StoredNode { member, node, node_id }| {
        Some(LeavingNode {
            member: MemberName::new(member),
            address: node,
            id: u64::from_str_radix(&node_id, 16).ok()?,
        })
    };
    let claim = |held: StoredClaim| CommandClaim {
        id: held.id,
        command: one_line(&held.command),
        by: one_line(&held.by),
        renewed_at: held.renewed_at,
        ttl: Duration::from_millis(held.ttl_ms).min(LONGEST_TTL),
        leaving: held.leaving.and_then(node),
    };
    let initiator = |StoredInitiator { id, by }| Initiator { id, by: one_line(&by) };
    Claims { held: stored.held.map(claim), pitr: stored.pitr.map(initiator), upgrade: stored.upgrade.map(initiator) }
}

pub fn claims_json(claims: Claims) -> String {
    let node = |LeavingNode { member, address, id }| StoredNode {
        member: member.to_string(),
        node: address,
        node_id: format!("{id:016x}"),
    };
    let claim = |held: CommandClaim| StoredClaim {
        id: held.id,
        command: held.command,
        by: held.by,
        renewed_at: held.renewed_at,
        ttl_ms: u64::try_from(held.ttl.as_millis()).unwrap_or(u64::MAX),
        leaving: held.leaving.map(node),
    };
    let initiator = |Initiator { id, by }| StoredInitiator { id, by };
    let Claims { held, pitr, upgrade } = claims;
    let stored = StoredClaims { held: held.map(claim), pitr: pitr.map(initiator), upgrade: upgrade.map(initiator) };
    crate::json::compact(&json!(stored))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &str = concat!(
        r#"{"held":{"id":"6f1c0b7a52e3d904","command":"member remove db3","by":"alice on db1 (pid 4711)","#,
        r#""renewed_at":"2030-01-31T11:59:58.120000+00:00","ttl_ms":30000,"#,
        r#""leaving":{"member":"db3","node":"10.0.0.3:2380","node_id":"93d2a8c41b07e5f6"}},"#,
        r#""upgrade":{"id":1,"by":"a request to db1"}}"#
    );

    #[test]
    fn the_key_is_written_as_it_was_read() {
        assert_eq!(claims_json(parse_claims(VALUE.as_bytes())), VALUE);
    }

    #[test]
    fn a_malformed_part_is_absent_and_no_claim_lasts_for_ever() {
        let parse = |from, to| parse_claims(VALUE.replace(from, to).as_bytes());
        assert_eq!(parse("{", "["), Claims::default());
        assert!(matches!(parse("30000", "null"), Claims { held: None, upgrade: Some(_), .. }));
        assert_eq!(parse("30000", "99999999999").held.unwrap().ttl, LONGEST_TTL);
        assert_eq!(parse("alice on", "\\u001b").held.unwrap().by, "  db1 (pid 4711)");
    }
}

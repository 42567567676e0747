//! The `claim` key. Patroni and the releases up to 0.3.0 ignore it.

use std::time::Duration;

use serde_json::json;
use tamada_model::Claims;

use crate::events::one_line;

/// No value in the key keeps the commands out for longer.
const LONGEST_TTL: Duration = Duration::from_secs(300);

/// What is malformed counts as absent. The texts end up on terminals, so they lose their control characters.
pub fn parse_claims(value: &[u8]) -> Claims {
    let mut claims: Claims = serde_json::from_slice(value).unwrap_or_default();
    if let Some(held) = &mut claims.held {
        held.command = one_line(&held.command);
        held.by = one_line(&held.by);
        held.ttl = held.ttl.min(LONGEST_TTL);
    }
    for initiator in claims.pitr.iter_mut().chain(&mut claims.upgrade) {
        initiator.by = one_line(&initiator.by);
    }
    claims
}

pub fn claims_json(claims: Claims) -> String {
    crate::json::compact(&json!(claims))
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

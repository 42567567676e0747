//! The `renewal` key, which shows the other members each renewal and release of the leader lock.

use std::time::Duration;

use serde_json::json;
use tamada_model::MemberName;

use crate::json;

/// The last acquisition, renewal or release of the lock. The key has no ttl, so it outlasts the lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RenewalRecord {
    pub holder: MemberName,
    /// Higher than in every record that the holder has seen or written.
    pub sequence: u64,
    /// The holder's lease ends at most this long after the record was sent. `None`: the holder has released the lock.
    pub ttl: Option<Duration>,
}

pub fn renewal_json(RenewalRecord { holder, sequence, ttl }: &RenewalRecord) -> String {
    let holder = holder.as_str();
    json::compact(&match ttl {
        Some(ttl) => {
            let milliseconds = u32::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX);
            json!({"holder": holder, "sequence": sequence, "ttl_ms": milliseconds})
        }
        None => json!({"holder": holder, "sequence": sequence, "released": true}),
    })
}

pub fn parse_renewal(value: &[u8]) -> Option<RenewalRecord> {
    let fields = json::object(value)?;
    let ttl = match fields.get("released").and_then(|released| released.as_bool()) {
        Some(true) => None,
        Some(false) | None => Some(Duration::from_millis(u32::try_from(fields.get("ttl_ms")?.as_u64()?).ok()?.into())),
    };
    let holder = MemberName::new(fields.get("holder")?.as_str()?);
    Some(RenewalRecord { holder, sequence: fields.get("sequence")?.as_u64()?, ttl })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_read_and_written() {
        for (ttl, text) in [
            (Some(Duration::from_secs(29)), r#"{"holder":"a","sequence":7,"ttl_ms":29000}"#),
            (None, r#"{"holder":"a","sequence":7,"released":true}"#),
        ] {
            let record = RenewalRecord { holder: "a".into(), sequence: 7, ttl };
            assert_eq!(renewal_json(&record), text);
            assert_eq!(parse_renewal(text.as_bytes()), Some(record));
        }
    }

    #[test]
    fn a_malformed_record_is_no_release() {
        for text in ["", "[]", r#"{"holder":"a","sequence":7}"#, r#"{"holder":"a","sequence":7,"ttl_ms":1e30}"#] {
            assert_eq!(parse_renewal(text.as_bytes()), None, "{text}");
        }
    }
}

//! The `upgrade` key. Patroni ignores it.

use serde_json::{Value, json};
use tamada_model::Upgrade;
use tamada_model::formats::read;

use crate::json;

/// `None` if the value is malformed.
pub fn parse_upgrade(value: &[u8]) -> Option<Upgrade> {
    read(&json::object(value)?.into())
}

/// The key's value, which is also the response of `/tamada/upgrade`.
pub fn upgrade_object(upgrade: &Upgrade) -> Value {
    json!(upgrade)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_survives_a_round_trip() {
        let value = json!({
            "id": 2, "from": "15", "to": "18", "check_only": true, "drop_logical_slots": true, "update_extensions": true,
            "phase": "rolling back", "since": "2026-11-23 09:30:00.123456+00:00", "leader": "a", "after_check": true,
            "paused_at": "2026-11-23 09:20:00.123456+00:00", "resumed_at": "2026-11-23 09:20:05.123456+00:00",
            "members": {
                "a": {"step": "linked", "estimate_ms": 2500, "warnings": ["w"], "stopped_for_rollback": true},
                "b": {"step": "stopped", "error": "no space left"},
            },
            "reserve": "b", "old_system_id": "7400000000000000002", "new_system_id": "7400000000000000003",
            "checkpoint": 50331880, "error": "e", "retired": ["7400000000000000001"],
            "follow_ups": {"statistics": "s", "extension_updates": "", "old_extensions": "o", "rebuilds": "r"},
        });
        let upgrade = parse_upgrade(value.to_string().as_bytes()).expect("a valid key");
        assert_eq!(upgrade_object(&upgrade), value);
        assert_eq!(parse_upgrade(br#"{"id": 2}"#), None);
    }
}

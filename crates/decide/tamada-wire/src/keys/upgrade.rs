//! The `upgrade` key. Patroni ignores it.

use std::time::Duration;

use serde_json::Value;
use tamada_model::{
    Document, FollowUp, Lsn, MemberName, PgMajor, SystemId, Upgrade, UpgradeCheck, UpgradeOptions, UpgradePhase,
    UpgradePlan, UpgradeReport, UpgradeStep,
};

use super::values::lsn;
use crate::json::Fields;
use crate::{json, time};

/// `None` if the value is malformed.
pub fn parse_upgrade(value: &[u8]) -> Option<Upgrade> {
    let value = Value::Object(json::object(value)?);
    let major = |key: &str| PgMajor::parse(value[key].as_str()?);
    let system_id = |key: &str| SystemId::parse(value[key].as_str()?);
    let instant = |key: &str| value[key].as_str().and_then(time::instant);
    let options = UpgradeOptions {
        check_only: value["check_only"] == true,
        after_check: value["after_check"] == true,
        drop_logical_slots: value["drop_logical_slots"] == true,
        update_extensions: value["update_extensions"] == true,
    };
    let member = |(name, report): (&String, &Value)| Some((MemberName::new(name.as_str()), parse_report(report)?));
    let follow_up = |step: FollowUp| Some((step, value["follow_ups"][step.name()].as_str()?.to_owned()));
    Some(Upgrade {
        plan: UpgradePlan { id: value["id"].as_u64()?, from: major("from")?, to: major("to")?, options },
        phase: UpgradePhase::parse(value["phase"].as_str()?)?,
        since: instant("since").unwrap_or_default(),
        paused_at: instant("paused_at"),
        resumed_at: instant("resumed_at"),
        leader: MemberName::new(value["leader"].as_str()?),
        members: value["members"].as_object()?.iter().map(member).collect::<Option<_>>()?,
        reserve: value["reserve"].as_str().map(MemberName::new),
        old_system_id: system_id("old_system_id")?,
        new_system_id: system_id("new_system_id"),
        checkpoint: lsn(&value["checkpoint"]),
        error: value["error"].as_str().map(str::to_owned),
        retired: strings(&value["retired"]).filter_map(SystemId::parse).collect(),
        follow_ups: FollowUp::ALL.into_iter().filter_map(follow_up).collect(),
    })
}

fn parse_report(value: &Value) -> Option<UpgradeReport> {
    Some(UpgradeReport {
        step: UpgradeStep::parse(value["step"].as_str()?)?,
        error: value["error"].as_str().map(str::to_owned),
        check: UpgradeCheck {
            estimate: value["estimate_ms"].as_u64().map(Duration::from_millis),
            warnings: strings(&value["warnings"]).map(str::to_owned).collect(),
            ..UpgradeCheck::default()
        },
        stopped_for_rollback: value["stopped_for_rollback"] == true,
    })
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// The key's value, which is also the response of `/tamada/upgrade`.
pub fn upgrade_object(upgrade: &Upgrade) -> Value {
    let UpgradePlan { id, from, to, options } = upgrade.plan;
    let mut fields = Fields::default();
    fields.put("id", id);
    fields.put("from", from.to_string());
    fields.put("to", to.to_string());
    fields.put_flag("check_only", options.check_only);
    fields.put_flag("after_check", options.after_check);
    fields.put_flag("drop_logical_slots", options.drop_logical_slots);
    fields.put_flag("update_extensions", options.update_extensions);
    fields.put("phase", upgrade.phase.text());
    fields.put("since", time::utc_text(upgrade.since));
    fields.put_some("paused_at", upgrade.paused_at.map(time::utc_text));
    fields.put_some("resumed_at", upgrade.resumed_at.map(time::utc_text));
    fields.put("leader", upgrade.leader.as_str());
    let members = upgrade.members.iter().map(|(name, report)| (name.to_string(), report_object(report)));
    fields.put("members", members.collect::<Document>());
    fields.put_some("reserve", upgrade.reserve.as_ref().map(MemberName::as_str));
    fields.put("old_system_id", upgrade.old_system_id.to_string());
    fields.put_some("new_system_id", upgrade.new_system_id.map(|id| id.to_string()));
    fields.put_some("checkpoint", upgrade.checkpoint.map(Lsn::bytes));
    fields.put_some("error", upgrade.error.as_deref());
    fields.put("retired", upgrade.retired.iter().map(SystemId::to_string).collect::<Vec<_>>());
    let follow_ups = upgrade.follow_ups.iter().map(|(step, left)| (step.name().to_owned(), left.as_str().into()));
    fields.put_some("follow_ups", Some(follow_ups.collect::<Document>()).filter(|all| !all.is_empty()));
    fields.into_value()
}

fn report_object(report: &UpgradeReport) -> Value {
    let mut fields = Fields::default();
    fields.put("step", report.step.text());
    fields.put_some("error", report.error.as_deref());
    fields.put_some("estimate_ms", report.check.estimate.map(|estimate| estimate.as_millis() as u64));
    fields.put_some("warnings", Some(report.check.warnings.clone()).filter(|warnings| !warnings.is_empty()));
    fields.put_flag("stopped_for_rollback", report.stopped_for_rollback);
    fields.into_value()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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

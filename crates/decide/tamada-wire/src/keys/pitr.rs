//! The `pitr` key. Patroni ignores it.

use serde_json::{Value, json};
use tamada_model::{CompletedPitr, MemberName, Pitr, PitrPhase, RecoveryPoint, SystemId};

use super::values::{lsn, parse_timeline};
use crate::backups::{parse_plan, plan_json};
use crate::json::Fields;
use crate::{json, time};

/// `None` if the value is malformed.
pub fn parse_pitr(value: &[u8]) -> Option<Pitr> {
    let value = Value::Object(json::object(value)?);
    let names = |names: &Vec<Value>| names.iter().filter_map(Value::as_str).map(MemberName::new).collect();
    Some(Pitr {
        id: value["id"].as_u64()?,
        member: MemberName::new(value["member"].as_str()?),
        plan: parse_plan(&value["plan"])?,
        phase: PitrPhase::parse(value["phase"].as_str()?)?,
        last_timeline: parse_timeline(&value["last_timeline"])?,
        overwritten: value["overwritten"].as_array().map(names).unwrap_or_default(),
        reached: lsn(&value["reached"]["lsn"]).map(|lsn| RecoveryPoint {
            lsn,
            last_commit: value["reached"]["last_commit"].as_str().and_then(time::instant),
        }),
        error: value["error"].as_str().map(str::to_owned),
        completed: parse_completed(&value["completed"]),
    })
}

fn parse_completed(value: &Value) -> Option<CompletedPitr> {
    Some(CompletedPitr {
        plan: parse_plan(&value["plan"])?,
        system_id: SystemId::parse(value["system_id"].as_str()?)?,
        timeline: parse_timeline(&value["timeline"])?,
    })
}

/// The key's value, which is also the response to `POST /tamada/pitr`.
pub fn pitr_object(pitr: &Pitr) -> Value {
    let mut fields = Fields::default();
    fields.put("id", pitr.id);
    fields.put("member", pitr.member.as_str());
    fields.put("phase", pitr.phase.text());
    fields.put("plan", plan_json(&pitr.plan));
    fields.put("last_timeline", pitr.last_timeline.number());
    fields.put("overwritten", pitr.overwritten.iter().map(MemberName::as_str).collect::<Vec<_>>());
    let point = |at: &RecoveryPoint| json!({"lsn": at.lsn.bytes(), "last_commit": at.last_commit.map(time::utc_text)});
    fields.put_some("reached", pitr.reached.as_ref().map(point));
    fields.put_some("error", pitr.error.as_deref());
    fields.put_some("completed", pitr.completed.as_ref().map(completed_object));
    fields.into_value()
}

fn completed_object(completed: &CompletedPitr) -> Value {
    json!({
        "plan": plan_json(&completed.plan),
        "system_id": completed.system_id.to_string(),
        "timeline": completed.timeline.number(),
    })
}

pub fn pitr_json(pitr: &Pitr) -> String {
    json::compact(&pitr_object(pitr))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_survives_a_round_trip() {
        let plan = plan_json(&tamada_model::RestorePlan {
            target: tamada_model::RecoveryTarget::Name("before_release".into()),
            backup: "20261123-090000F".into(),
            timeline: tamada_model::Timeline::FIRST,
        });
        let value = json!({
            "id": 2, "member": "a", "phase": "at target", "plan": plan, "last_timeline": 3, "overwritten": ["b", "a"],
            "reached": {"lsn": 50331880, "last_commit": "2026-11-23 09:30:00.123456+00:00"}, "error": "no space left",
            "completed": {"plan": plan, "system_id": "7400000000000000001", "timeline": 3},
        });
        let pitr = parse_pitr(value.to_string().as_bytes()).expect("a valid key");
        assert_eq!(pitr_object(&pitr), value);
        assert_eq!(parse_pitr(br#"{"id": 2}"#), None);
    }
}

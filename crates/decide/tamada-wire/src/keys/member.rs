//! The `members/<name>` key, in which a member publishes its state.

use std::sync::Arc;

use serde_json::{Value, json};
use tamada_model::document::{scalar_text, truthy};
use tamada_model::formats::{read, read_struct};
use tamada_model::{
    ChangedValue, DataState, Document, Lsn, Member, PendingRestart, RestartConditions, Role, ScheduledRestart, Tags,
};

use super::values::{fingerprint_object, parse_fingerprint};
use crate::json::ObjectWriter;
use crate::{json, time, url};

/// A malformed field counts as absent. A malformed value gives a member with no fields set.
pub fn parse_member(value: &[u8]) -> Member {
    json::fold_object(value, Member::default(), read_field).or_else(|| legacy_member(value)).unwrap_or_default()
}

fn read_field(member: &mut Member, key: &str, value: Value) {
    match key {
        "conn_url" => member.conn_url = text(value),
        "api_url" => member.api_url = text(value),
        "proxy_url" => member.proxy_url = text(value),
        "state" => member.state = text(value),
        "role" => member.role = value.as_str().and_then(Role::parse),
        "version" => member.version = text(value),
        "tags" => member.tags = Tags(serde_json::from_value(value).unwrap_or_default()),
        "site" => member.site = read(&value),
        "checkpoint_after_promote" => member.checkpoint_after_promote = value.as_bool(),
        "pending_restart" => member.pending_restart = truthy(&value),
        "pending_restart_reason" => member.pending_restart_reason = parse_reasons(&value),
        "xlog_location" => member.xlog_location = read(&value),
        "receive_lsn" => member.receive_lsn = read(&value),
        "replay_lsn" => member.replay_lsn = read(&value),
        "replication_state" => member.replication_state = text(value),
        "timeline" => member.timeline = read(&value),
        "scheduled_restart" => member.scheduled_restart = value.as_object().and_then(parse_restart),
        "pause" => member.pause = truthy(&value),
        "failsafe_quorum" => member.supports_quorum_failsafe = truthy(&value),
        "discarded" => member.discarded = read_struct(&value),
        "stuck" => member.stuck = text(value),
        "stalled" => member.stalled = text(value),
        "logins_fail" => member.logins_fail = truthy(&value),
        "wal_stopped" => member.wal_stopped = truthy(&value),
        "damaged_database" => member.databases.damaged = read(&value),
        "intact_database" => member.databases.intact = read(&value),
        "agent_stop" => member.agent_stop = read_struct(&value),
        "watchdog_failed" => member.watchdog_failed = truthy(&value),
        "origin" => member.fingerprint = parse_fingerprint(&value),
        "pitr" => member.supports_pitr = truthy(&value),
        "stopped_for_pitr" => member.stopped_for_pitr = value.as_u64(),
        "stopped_at" => member.stopped_at = read_struct(&value),
        "data" => member.data = value.as_str().and_then(DataState::parse),
        "equivalence" => member.equivalence = read_struct(&value).map(Arc::new),
        "upgrade" => member.supports_upgrade = truthy(&value),
        "fast_failover" => member.supports_fast_failover = truthy(&value),
        "extensions" => member.waits_for_extensions = truthy(&value),
        "switchback" => member.supports_switchback = truthy(&value),
        "copies_slots" => member.copies_slots = truthy(&value),
        "held_slots" => member.supports_held_slots = truthy(&value),
        "outdated_sync" => member.outdated_sync = value.as_str().map(tamada_model::KeyVersion::new),
        "agent" => member.agent = read(&value),
        _ => {}
    }
}

fn text(value: Value) -> Option<String> {
    serde_json::from_value(value).ok()
}

/// The format of very old Patroni versions: `postgres://host/db?application_name=<api_url>`.
fn legacy_member(value: &[u8]) -> Option<Member> {
    let url = std::str::from_utf8(value).ok()?.trim();
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    if !base.starts_with("postgres://") && !base.starts_with("postgresql://") {
        return None;
    }
    let api_url = query.split('&').find_map(|pair| pair.strip_prefix("application_name=")).map(url::decoded);
    Some(Member { conn_url: Some(base.to_owned()), api_url, ..Member::default() })
}

/// The `pending_restart_reason` field of the member key and the status document.
pub fn parse_reasons(value: &Value) -> PendingRestart {
    let text = |value: Option<&Value>| value.map(scalar_text).unwrap_or_default();
    let reason = |value: &Value| ChangedValue { old: text(value.get("old_value")), new: text(value.get("new_value")) };
    let Value::Object(reasons) = value else { return PendingRestart::new() };
    reasons.iter().map(|(parameter, values)| (parameter.clone(), reason(values))).collect()
}

fn parse_restart(object: &Document) -> Option<ScheduledRestart> {
    let text = |key: &str| object.get(key).map(scalar_text);
    Some(ScheduledRestart {
        schedule: time::schedule(object.get("schedule")?.as_str()?),
        conditions: RestartConditions {
            role: text("role").and_then(|role| Role::parse(&role)),
            postgres_version: text("postgres_version"),
            restart_pending: object.get("restart_pending").cloned(),
            timeout_seconds: text("timeout").and_then(|seconds| seconds.parse().ok()),
        },
        postmaster_start_time: text("postmaster_start_time").and_then(|at| time::instant(&at)),
    })
}

/// The value of this member's key.
pub fn member_json(member: &Member) -> String {
    ObjectWriter::object(|fields| put_member(member, fields))
}

fn put_member(member: &Member, fields: &mut ObjectWriter) {
    let position = |lsn: Option<Lsn>| lsn.filter(|lsn| !lsn.is_zero());
    fields.put_some("conn_url", member.conn_url.as_deref());
    fields.put_some("api_url", member.api_url.as_deref());
    fields.put_some("state", member.state.as_deref());
    fields.put_some("role", member.role.map(Role::text));
    fields.put_some("version", member.version.as_deref());
    fields.put_some("proxy_url", member.proxy_url.as_deref());
    fields.put_some("site", member.site.as_ref());
    fields.put_some("checkpoint_after_promote", member.checkpoint_after_promote);
    fields.put_some("tags", (!member.tags.0.is_empty()).then(|| member.tags.0.clone()));
    fields.put_flag("pending_restart", member.pending_restart);
    fields.put_some("pending_restart_reason", reasons_object(&member.pending_restart_reason));
    fields.put_some("xlog_location", position(member.xlog_location));
    fields.put_some("replay_lsn", position(member.replay_lsn));
    fields.put_some("receive_lsn", position(member.receive_lsn));
    fields.put_some("replication_state", member.replication_state.as_deref());
    fields.put_some("timeline", member.timeline);
    fields.put_some("scheduled_restart", member.scheduled_restart.as_ref().map(scheduled_restart_object));
    fields.put_flag("pause", member.pause);
    fields.put_flag("failsafe_quorum", member.supports_quorum_failsafe);
    fields.put_some("discarded", member.discarded);
    fields.put_some("stuck", member.stuck.as_deref());
    fields.put_some("stalled", member.stalled.as_deref());
    fields.put_flag("logins_fail", member.logins_fail);
    fields.put_flag("wal_stopped", member.wal_stopped);
    fields.put_some("damaged_database", member.databases.damaged);
    fields.put_some("intact_database", member.databases.intact);
    fields.put_flag("watchdog_failed", member.watchdog_failed);
    fields.put_some("origin", member.fingerprint.map(fingerprint_object));
    fields.put_flag("pitr", member.supports_pitr);
    fields.put_some("stopped_for_pitr", member.stopped_for_pitr);
    fields.put_some("stopped_at", member.stopped_at);
    fields.put_some("data", member.data.map(DataState::text));
    fields.put_some("equivalence", member.equivalence.as_deref());
    fields.put_flag("upgrade", member.supports_upgrade);
    fields.put_flag("fast_failover", member.supports_fast_failover);
    fields.put_flag("extensions", member.waits_for_extensions);
    fields.put_flag("switchback", member.supports_switchback);
    fields.put_flag("held_slots", member.supports_held_slots);
    fields.put_flag("copies_slots", member.copies_slots);
    fields.put_some("outdated_sync", member.outdated_sync.as_ref().map(tamada_model::KeyVersion::as_str));
    fields.put_some("agent", member.agent);
    fields.put_some("agent_stop", member.agent_stop.as_ref());
}

/// `{guc: {"old_value": s, "new_value": s}}`; `None` if no restart is pending.
pub(crate) fn reasons_object(reasons: &PendingRestart) -> Option<Document> {
    let object = |change: &ChangedValue| json!({"old_value": change.old, "new_value": change.new});
    (!reasons.is_empty()).then(|| reasons.iter().map(|(name, change)| (name.clone(), object(change))).collect())
}

/// The `scheduled_restart` field of the member key and the status document.
pub fn scheduled_restart_object(plan: &ScheduledRestart) -> Document {
    let RestartConditions { role, postgres_version, restart_pending, timeout_seconds } = &plan.conditions;
    let mut fields = json::Fields::default();
    fields.put("schedule", plan.schedule.text.as_str());
    fields.put_some("postmaster_start_time", plan.postmaster_start_time.map(time::utc_text));
    fields.put_some("role", role.map(Role::text));
    fields.put_some("postgres_version", postgres_version.as_deref());
    fields.put_some("timeout", *timeout_seconds);
    fields.put_some("restart_pending", restart_pending.clone());
    fields.0
}

//! Parsers and serializers for the keys `status`, `failover`, `sync`, `history`, `config` and `failsafe`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use tamada_model::formats::{read, read_entries};
use tamada_model::{
    Document, FailoverRequest, FastFailover, HistoryEntry, KeyVersion, LeaderTimeline, Lsn, MemberName, PermanentSlot,
    Site, Status, SyncState, TimelineFingerprint, WalPoint,
};

use crate::json::ObjectWriter;
use crate::{json, time};

/// Also accepts the bare integer of `optime/leader`, and the form that Patroni uses on Kubernetes: numbers as strings,
/// and `slots` and `retain_slots` as strings that contain JSON.
pub fn parse_status(value: &[u8]) -> Status {
    json::fold_object(value, Status::default(), read_status_field).unwrap_or_else(|| {
        let bare = serde_json::from_slice(value).ok();
        Status { optime: bare.unwrap_or_default(), ..Status::default() }
    })
}

fn read_status_field(status: &mut Status, key: &str, value: Value) {
    match key {
        "optime" => status.optime = read(&value).unwrap_or_default(),
        "slots" => status.slots = read_entries(&unwrapped(&value)),
        "retain_slots" => status.retain_slots = parse_names(&value),
        "lost_slots" => status.lost_slots = parse_names(&value),
        "logical_slots" => status.logical_slots = parse_names(&value),
        "undeclared_slots" => status.undeclared_slots = parse_slots(&value),
        "timeline" => status.timeline = read(&value),
        "origin" => status.fingerprint = parse_fingerprint(&value),
        "archived_timeline" => status.archived_timeline = read(&value),
        "ended" => status.ended = value == Value::Bool(true),
        "recovered" => status.recovered = value == Value::Bool(true),
        "current_site" => status.current_site = read(&value),
        "switchback" => status.switchback = read(&value),
        _ => {}
    }
}

pub fn status_json(status: &Status) -> String {
    ObjectWriter::object(|object| {
        object.put("optime", status.optime);
        object.put_some("slots", (!status.slots.is_empty()).then_some(&status.slots));
        let mut retained = status.retain_slots.clone();
        retained.sort();
        object.put_some("retain_slots", (!retained.is_empty()).then_some(retained));
        object.put_some("lost_slots", (!status.lost_slots.is_empty()).then_some(&status.lost_slots));
        object.put_some("logical_slots", (!status.logical_slots.is_empty()).then_some(&status.logical_slots));
        let undeclared = &status.undeclared_slots;
        object.put_some("undeclared_slots", (!undeclared.is_empty()).then(|| slots_object(undeclared)));
        object.put_some("timeline", status.timeline);
        object.put_some("origin", status.fingerprint.map(fingerprint_object));
        object.put_some("archived_timeline", status.archived_timeline);
        object.put_flag("ended", status.ended);
        object.put_flag("recovered", status.recovered);
        object.put_some("current_site", status.current_site.as_ref());
        object.put_some("switchback", status.switchback.as_ref());
    })
}

/// The value that `store recover` gives a key, if that is a cluster's `status`.
pub fn recovered_status(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let mut status: Value = serde_json::from_slice(value).ok().filter(|_| key.ends_with(b"/status"))?;
    status.as_object_mut().filter(|status| status.contains_key("optime"))?.insert("recovered".into(), true.into());
    Some(status.to_string().into_bytes())
}

/// The timeline fingerprint, in the field `origin`. Patroni ignores it.
pub(crate) fn fingerprint_object(TimelineFingerprint { timeline, checksum }: TimelineFingerprint) -> Value {
    json!({"timeline": timeline, "checksum": format!("{checksum:08x}")})
}

/// `[[timeline, switchpoint], …]`, a field that only Tamada has.
pub(crate) fn history_array(history: &[WalPoint]) -> Value {
    history.iter().map(|point| json!([point.timeline, point.lsn])).collect()
}

pub(crate) fn parse_history_array(value: &Value) -> Vec<WalPoint> {
    let line = |line: &Value| Some(WalPoint { timeline: read(line.get(0)?)?, lsn: read(line.get(1)?)? });
    value.as_array().into_iter().flatten().filter_map(line).collect()
}

pub(crate) fn parse_fingerprint(value: &Value) -> Option<TimelineFingerprint> {
    let timeline = read(value.get("timeline")?)?;
    let checksum = u32::from_str_radix(value.get("checksum")?.as_str()?, 16).ok()?;
    Some(TimelineFingerprint { timeline, checksum })
}

/// Slots by name, in the form that they have in the configuration.
fn slots_object(slots: &BTreeMap<String, PermanentSlot>) -> Value {
    let entry = |slot: &PermanentSlot| match slot {
        PermanentSlot::Logical { database, plugin } => json!({"database": database, "plugin": plugin}),
        PermanentSlot::Physical { .. } => json!({}),
    };
    slots.iter().map(|(name, slot)| (name.clone(), entry(slot))).collect()
}

fn parse_slots(value: &Value) -> BTreeMap<String, PermanentSlot> {
    let slot = |entry: &Value| match read(&entry["database"]).zip(read(&entry["plugin"])) {
        Some((database, plugin)) => PermanentSlot::Logical { database, plugin },
        None => PermanentSlot::Physical { cluster_type: None },
    };
    value.as_object().into_iter().flatten().map(|(name, entry)| (name.clone(), slot(entry))).collect()
}

fn parse_names(value: &Value) -> Vec<String> {
    unwrapped(value).as_array().into_iter().flatten().filter_map(read).collect()
}

/// The value itself, or the JSON inside it if it is a string.
fn unwrapped(value: &Value) -> Cow<'_, Value> {
    value.as_str().map_or(Cow::Borrowed(value), |text| Cow::Owned(serde_json::from_str(text).unwrap_or_default()))
}

/// `None` unless the value names a leader or a candidate. Also accepts the legacy form `leader:candidate`.
pub fn parse_failover(value: &[u8]) -> Option<FailoverRequest> {
    let request = match serde_json::from_slice::<Value>(value) {
        Ok(Value::Object(object)) => FailoverRequest {
            leader: name(&object, "leader"),
            candidate: name(&object, "member"),
            site: text(&object, "site").filter(|_| text(&object, "member").is_none()).and_then(Site::new),
            scheduled_at: text(&object, "scheduled_at").map(time::schedule),
            cancel_for: text(&object, "cancel_for").map(tamada_model::HarmName::parse_list).unwrap_or_default(),
        },
        Ok(_) => FailoverRequest::default(),
        Err(_) => legacy_failover(value)?,
    };
    (request.leader.is_some() || request.candidate.is_some()).then_some(request)
}

fn legacy_failover(value: &[u8]) -> Option<FailoverRequest> {
    let (leader, candidate) = std::str::from_utf8(value).ok()?.split_once(':')?;
    let is_name = |name: &&str| !name.is_empty() && !name.contains(['{', '}', '"', ':']);
    let name = |text: &str| Some(text.trim()).filter(is_name).map(MemberName::from);
    Some(FailoverRequest { leader: name(leader), candidate: name(candidate), ..FailoverRequest::default() })
}

/// An empty request becomes `{}`, which means no request.
pub fn failover_json(request: &FailoverRequest) -> String {
    ObjectWriter::object(|object| {
        object.put_some("leader", request.leader.as_ref());
        object.put_some("member", request.candidate.as_ref());
        object.put_some("site", request.site.as_ref());
        object.put_some("scheduled_at", request.scheduled_at.as_ref().map(|schedule| &schedule.text));
        object.put_some("cancel_for", tamada_model::HarmName::list(request.cancel_for.iter().copied()).as_ref());
    })
}

fn text<'a>(object: &'a Document, key: &str) -> Option<&'a str> {
    object.get(key).and_then(Value::as_str).filter(|text| !text.is_empty())
}

fn name(object: &Document, key: &str) -> Option<MemberName> {
    text(object, key).map(MemberName::from)
}

/// A value that is malformed or names no leader means that synchronous replication is not active.
pub fn parse_sync(value: &[u8]) -> SyncState {
    let Some(object) = json::object(value) else { return SyncState::default() };
    let Some(leader) = name(&object, "leader") else { return SyncState::default() };
    let standbys = text(&object, "sync_standby").unwrap_or_default();
    let aliases = object.get(ALIASES).and_then(Value::as_object);
    let member = |listed: &str| aliases.and_then(|names| name(names, listed)).unwrap_or_else(|| listed.into());
    let quorum = object.get("quorum").and_then(read::<Lsn>).unwrap_or_default().bytes();
    SyncState {
        leader: Some(leader),
        quorum: u32::try_from(quorum).unwrap_or(u32::MAX),
        standbys: standbys.split(',').map(str::trim).filter(|name| !name.is_empty()).map(member).collect(),
        binds_voters: text(&object, FAILSAFE).is_some_and(|mode| mode == BY_QUORUM),
        leader_timeline: object
            .get(TIMELINE)
            .and_then(read)
            .map(|timeline| LeaderTimeline { timeline, promoted_from: object.get(PROMOTED_FROM).and_then(read) }),
        fast_failover: FastFailover {
            config: text(&object, FAST_FAILOVER).map(KeyVersion::new),
            revoking: object.get(REVOKING) == Some(&Value::Bool(true)),
            revoked: object.get(REVOKED).into_iter().flat_map(parse_names).map(MemberName::new).collect(),
        },
    }
}

/// Fields that only Tamada writes and Patroni ignores. `failsafe` is present only with the value `quorum`.
const FAILSAFE: &str = "failsafe";
const BY_QUORUM: &str = "quorum";
const TIMELINE: &str = "timeline";
const PROMOTED_FROM: &str = "promoted_from";
const FAST_FAILOVER: &str = "fast_failover";
const REVOKING: &str = "revoking";
const REVOKED: &str = "revoked";
/// Alias → member name, for names that the comma-separated `sync_standby` cannot hold. A reader that ignores this field
/// sees an unknown standby, and never mistakes a part of the name for another member.
const ALIASES: &str = "aliases";

pub fn sync_json(sync: &SyncState) -> String {
    let mut aliases = Document::new();
    let mut listed = |name: &MemberName| {
        let text = name.as_str();
        if text.contains(',') || text.trim() != text {
            aliases.insert(name.alias(), text.into());
            return name.alias();
        }
        text.to_owned()
    };
    let mut standbys: Vec<String> = sync.standbys.iter().map(&mut listed).collect();
    standbys.sort_unstable();
    let standbys = (!standbys.is_empty()).then(|| standbys.join(","));
    let FastFailover { config, revoking, revoked } = &sync.fast_failover;
    ObjectWriter::object(|object| {
        object.put("leader", &sync.leader);
        object.put("quorum", sync.quorum);
        object.put("sync_standby", standbys);
        object.put_some(ALIASES, (!aliases.is_empty()).then_some(aliases));
        object.put_some(FAILSAFE, sync.binds_voters.then_some(BY_QUORUM));
        object.put_some(TIMELINE, sync.leader_timeline.map(|leader| leader.timeline));
        object.put_some(PROMOTED_FROM, sync.leader_timeline.and_then(|leader| leader.promoted_from));
        object.put_some(FAST_FAILOVER, config.as_ref().map(KeyVersion::as_str));
        object.put_flag(REVOKING, *revoking);
        object.put_some(REVOKED, (!revoked.is_empty()).then_some(revoked));
    })
}

/// Malformed entries are skipped. If the last entry is malformed the whole history counts as absent, because the
/// cluster's timeline would otherwise be taken too low.
pub fn parse_history(value: &[u8]) -> Option<Vec<HistoryEntry>> {
    let Ok(Value::Array(lines)) = serde_json::from_slice(value) else { return None };
    let last_is_readable = lines.last().is_none_or(|line| parse_history_entry(line).is_some());
    last_is_readable.then(|| lines.iter().filter_map(parse_history_entry).collect())
}

fn parse_history_entry(line: &Value) -> Option<HistoryEntry> {
    let line = line.as_array()?;
    let timeline = u32::try_from(line.first()?.as_u64()?).ok()?;
    let text = line.get(2).and_then(Value::as_str).unwrap_or_default();
    let (reason, loss) = crate::rest::split_loss(text, timeline).unzip();
    Some(HistoryEntry {
        timeline,
        lsn: read(line.get(1)?)?,
        reason: reason.unwrap_or(text).to_owned(),
        loss,
        at: line.get(3).and_then(Value::as_str).map(str::to_owned),
        new_leader: line.get(4).and_then(Value::as_str).map(MemberName::from),
    })
}

pub fn history_json(history: &[HistoryEntry]) -> String {
    json::compact(&crate::rest::history_document(history))
}

pub fn config_json(config: &Document) -> String {
    json::compact(&Value::Object(config.clone()))
}

/// `{"a":"http://…/patroni"}`
pub fn failsafe_document(members: &BTreeMap<MemberName, String>) -> Document {
    members.iter().map(|(name, url)| (name.to_string(), url.as_str().into())).collect()
}

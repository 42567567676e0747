//! How the value of each key is stored in annotations.
//!
//! Patroni spreads `status`, `sync` and `failover` over one annotation per field, and patches only the fields that it
//! knows. Tamada's own fields would outlive such a write. They are therefore kept in one annotation together with a
//! copy of Patroni's fields, and count only while that copy is current.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;
use tamada_dcs::AuxiliaryKey;
use tamada_dcs::kv::Item;
use tamada_model::document::scalar_text;
use tamada_model::{Document, KeyVersion};
use tamada_wire::json;
use tamada_wire::keys::{
    CLUSTER_KEYS, CONFIG, FAILOVER, FAILSAFE, HISTORY, INITIALIZE, LEADER, LEADER_OPTIME, RENEWAL, STATUS, SYNC,
    parse_status, status_json,
};

use crate::kubernetes::names::Place;
use crate::kubernetes::object::Object;

/// All keys except the lock and the member keys.
pub fn keys() -> impl Iterator<Item = &'static str> {
    let annotated = CLUSTER_KEYS.into_iter().filter(|key| ![LEADER, LEADER_OPTIME].contains(key));
    annotated.chain([AuxiliaryKey::PgBouncer.name()])
}

const OWN_STATUS: &str = "tamada-status";
const OWN_SYNC: &str = "tamada-sync";
/// A random ID of Tamada's last write to each key of the object. It makes rewriting a value a new version, and shows
/// whether a write without a response was applied.
const WRITE_IDS: &str = "tamada-writes";

const STATUS_FIELDS: [&str; 3] = ["optime", "slots", "retain_slots"];
const SYNC_FIELDS: [&str; 3] = ["leader", "quorum", "sync_standby"];
const FAILOVER_FIELDS: [&str; 5] = ["leader", "member", "site", "scheduled_at", "cancel_for"];

/// Annotations to set, and with `null` those to remove.
pub type Patch = Document;

pub fn place(key: &str) -> Place {
    match key {
        STATUS | FAILSAFE | RENEWAL => Place::Leader,
        FAILOVER => Place::Failover,
        SYNC => Place::Sync,
        _ => Place::Config,
    }
}

/// The annotation of a key that is stored in one piece.
fn annotation_name(key: &str) -> String {
    match key {
        INITIALIZE | CONFIG | HISTORY | FAILSAFE => key.to_owned(),
        own => format!("tamada-{own}"),
    }
}

/// The key, if the object has it.
pub fn read(key: &str, object: &Object) -> Option<Item> {
    let value = match key {
        STATUS => read_status(object)?,
        SYNC => read_sync(object)?,
        FAILOVER => json::compact(&fields(object, FAILOVER_FIELDS).into()),
        _ => object.annotation(&annotation_name(key))?.to_owned(),
    };
    let version = match place(key) {
        Place::Failover | Place::Sync => version_of((&object.uid, object.revision)),
        // A write to another key of the same object must not change this key's version.
        Place::Leader | Place::Config => version_of((&object.uid, &value, write_id(key, object))),
    };
    Some(Item { key: key.to_owned(), value: value.into_bytes(), version, session: None })
}

/// The patch that stores the value. `None` deletes the key.
pub fn write(key: &str, value: Option<&str>) -> Patch {
    let document = || value.and_then(|value| json::object(value.as_bytes())).unwrap_or_default();
    match key {
        STATUS => {
            let mut status = document();
            let mut patch = spread(&status, STATUS_FIELDS);
            status.retain(|field, _| field == "optime" || !STATUS_FIELDS.contains(&field.as_str()));
            patch.insert(OWN_STATUS.to_owned(), own_fields(status, STATUS_FIELDS));
            patch
        }
        SYNC => {
            let mut patch = spread(&document(), SYNC_FIELDS);
            patch.insert(OWN_SYNC.to_owned(), own_fields(document(), SYNC_FIELDS));
            patch
        }
        FAILOVER => spread(&document(), FAILOVER_FIELDS),
        _ => Patch::from_iter([(annotation_name(key), value.into())]),
    }
}

pub fn write_id(key: &str, object: &Object) -> Option<String> {
    Some(own_document(object, WRITE_IDS)?.get(key)?.as_str()?.to_owned())
}

/// Adds the ID of this write to a patch of `object`.
pub fn with_write_id(mut patch: Patch, key: &str, id: &str, object: Option<&Object>) -> Patch {
    let mut ids = object.and_then(|object| own_document(object, WRITE_IDS)).unwrap_or_default();
    ids.insert(key.to_owned(), id.into());
    patch.insert(WRITE_IDS.to_owned(), json::compact(&ids.into()).into());
    patch
}

pub fn version_of(content: impl Hash) -> KeyVersion {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    KeyVersion::new(format!("{:016x}", hasher.finish()))
}

fn read_status(object: &Object) -> Option<String> {
    let mut status = Some(fields(object, STATUS_FIELDS)).filter(|status| !status.is_empty())?;
    let is_current = |own: &Document| own.get("optime").and_then(to_text).as_deref() == object.annotation("optime");
    status.extend(own_document(object, OWN_STATUS).filter(is_current).unwrap_or_default());
    Some(status_json(&parse_status(json::compact(&status.into()).as_bytes())))
}

fn read_sync(object: &Object) -> Option<String> {
    let sync = Some(fields(object, SYNC_FIELDS)).filter(|sync| !sync.is_empty())?;
    // The times reveal a field that Patroni has changed and then changed back.
    let is_current = |own: &Document, field: &str| {
        own.get(field).and_then(to_text).as_deref() == object.annotation(field)
            && object.written_at.get(field) <= object.written_at.get(OWN_SYNC)
    };
    let own = own_document(object, OWN_SYNC).filter(|own| SYNC_FIELDS.iter().all(|field| is_current(own, field)));
    Some(json::compact(&own.unwrap_or(sync).into()))
}

fn fields<const N: usize>(object: &Object, names: [&str; N]) -> Document {
    names.iter().filter_map(|name| Some(((*name).to_owned(), object.annotation(name)?.into()))).collect()
}

fn spread<const N: usize>(document: &Document, names: [&str; N]) -> Patch {
    names.iter().map(|name| ((*name).to_owned(), document.get(*name).and_then(to_text).into())).collect()
}

/// The document as an annotation, or `null` if it has only Patroni's fields.
fn own_fields(document: Document, patronis: [&str; 3]) -> Value {
    let has_own = document.keys().any(|field| !patronis.contains(&field.as_str()));
    has_own.then(|| json::compact(&document.into())).into()
}

fn own_document(object: &Object, annotation: &str) -> Option<Document> {
    json::object(object.annotation(annotation)?.as_bytes())
}

/// Patroni writes `slots` without spaces, and `retain_slots` with them.
fn to_text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::Object(_) => Some(json::compact(value)),
        Value::Array(_) => Some(json::spaced(value)),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(scalar_text(value)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_model::Wall;

    use super::*;

    const STATUS_VALUE: &str = r#"{"optime":7,"slots":{"b":5},"retain_slots":["a","b"],"timeline":2,"ended":true}"#;
    const SYNC_VALUE: &str = r#"{"leader":"a","quorum":0,"sync_standby":null,"timeline":3}"#;

    fn stored(key: &str, value: &str) -> Object {
        let metadata = json!({"name": "db", "resourceVersion": "1", "annotations": write(key, Some(value))});
        Object::parse(&json!({"metadata": metadata})).unwrap()
    }

    fn value(key: &str, object: &Object) -> String {
        String::from_utf8(read(key, object).unwrap().value).unwrap()
    }

    #[test]
    fn fields_are_stored_as_patroni_stores_them() {
        let status = json!({
            "optime": "7",
            "slots": r#"{"b":5}"#,
            "retain_slots": r#"["a", "b"]"#,
            "tamada-status": r#"{"optime":7,"timeline":2,"ended":true}"#,
        });
        assert_eq!(Value::from(write(STATUS, Some(STATUS_VALUE))), status);
        let sync = json!({"leader": "a", "quorum": "1", "sync_standby": "b,c", "tamada-sync": null});
        assert_eq!(Value::from(write(SYNC, Some(r#"{"leader":"a","quorum":1,"sync_standby":"b,c"}"#))), sync);
        let failover = json!({"leader": null, "member": "b", "site": null, "scheduled_at": null, "cancel_for": null});
        assert_eq!(Value::from(write(FAILOVER, Some(r#"{"member":"b"}"#))), failover);
    }

    #[test]
    fn own_status_fields_end_with_patronis_next_position() {
        let mut object = stored(STATUS, STATUS_VALUE);
        assert_eq!(value(STATUS, &object), STATUS_VALUE);
        object.annotations.insert("optime".into(), "9".into());
        assert_eq!(value(STATUS, &object), r#"{"optime":9,"slots":{"b":5},"retain_slots":["a","b"]}"#);
    }

    #[test]
    fn own_sync_fields_end_with_patronis_next_write() {
        let mut object = stored(SYNC, SYNC_VALUE);
        assert_eq!(value(SYNC, &object), SYNC_VALUE);
        object.annotations.insert("leader".into(), "b".into());
        assert_eq!(value(SYNC, &object), r#"{"leader":"b","quorum":"0"}"#);

        let mut changed_back = stored(SYNC, SYNC_VALUE);
        changed_back.written_at =
            [(OWN_SYNC.into(), Wall::from_micros(1)), ("leader".into(), Wall::from_micros(2))].into();
        assert_eq!(value(SYNC, &changed_back), r#"{"leader":"a","quorum":"0"}"#);
    }
}

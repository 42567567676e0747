//! The parts of a pod, a ConfigMap or an Endpoints object that this backend uses.

use std::collections::BTreeMap;

use serde_json::Value;
use tamada_model::Wall;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Object {
    pub name: String,
    pub uid: String,
    /// The `resourceVersion`.
    pub revision: u64,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// For each annotation, when the program that set it last changed the object, in whole seconds of the server's
    /// clock.
    pub written_at: BTreeMap<String, Wall>,
    /// The addresses and ports of an Endpoints object.
    pub subsets: Vec<Value>,
}

impl Object {
    /// `None` without a name or a numeric `resourceVersion`.
    pub fn parse(object: &Value) -> Option<Self> {
        let metadata = &object["metadata"];
        Some(Self {
            name: metadata["name"].as_str()?.to_owned(),
            uid: metadata["uid"].as_str().unwrap_or_default().to_owned(),
            revision: revision(object)?,
            labels: strings(&metadata["labels"]),
            annotations: strings(&metadata["annotations"]),
            written_at: written_at(&metadata["managedFields"]),
            subsets: object["subsets"].as_array().cloned().unwrap_or_default(),
        })
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str)
    }

    pub fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.iter().all(|(name, value)| self.labels.get(name) == Some(value))
    }
}

/// The `resourceVersion` of an object or a list. Within one kind of object, a later change has a higher one.
pub fn revision(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn strings(map: &Value) -> BTreeMap<String, String> {
    let entries = map.as_object().into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
}

fn written_at(managed_fields: &Value) -> BTreeMap<String, Wall> {
    let mut times = BTreeMap::new();
    for manager in managed_fields.as_array().into_iter().flatten() {
        let Some(time) = manager["time"].as_str().and_then(tamada_wire::time::instant) else { continue };
        let fields = manager["fieldsV1"]["f:metadata"]["f:annotations"].as_object().into_iter().flatten();
        times.extend(fields.filter_map(|(field, _)| Some((field.strip_prefix("f:")?.to_owned(), time))));
    }
    times
}

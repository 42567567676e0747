//! Replaces each part of a JSON value in turn, and tabulates what a reader makes of it.

use serde_json::{Value, json};

/// Every type of JSON, numbers at the limits of the integer types, and texts that are valid for some fields.
const PROBES: &str = r#"[null, true, false, -1, 0, 7, 7.0, 256, 65536, 4294967296, "", " 7", "7", "0/7", "x\u0001",
    "2030-01-31 12:00", "2030-01-31T12:00+01", [], [7, "x"], {}]"#;

pub fn table(sample: &str, rewrite: &impl Fn(&str) -> Option<String>) -> String {
    let whole: Value = serde_json::from_str(sample).unwrap();
    let mut table = format!("{sample}\n");
    for pointer in pointers(&whole, String::new()) {
        let mut outcomes: Vec<(String, Vec<String>)> = Vec::new();
        for (label, text) in variants(&whole, &pointer) {
            let outcome = outcome(&whole, &text, rewrite(&text));
            match outcomes.iter_mut().find(|(known, _)| *known == outcome) {
                Some((_, labels)) => labels.push(label),
                None => outcomes.push((outcome, vec![label])),
            }
        }
        let usual = (0..outcomes.len()).max_by_key(|index| outcomes[*index].1.len()).unwrap();
        let (usual, _) = outcomes.remove(usual);
        table += &format!("\n{}: {usual}, except\n", if pointer.is_empty() { "/" } else { &pointer });
        table.extend(outcomes.iter().map(|(outcome, labels)| format!("  {} => {outcome}\n", labels.join(" | "))));
    }
    table.replace(", except\n\n", "\n\n")
}

fn pointers(value: &Value, pointer: String) -> Vec<String> {
    let inner = children(value).into_iter().flat_map(|(key, child)| pointers(child, format!("{pointer}/{key}")));
    [pointer.clone()].into_iter().chain(inner).collect()
}

fn children(value: &Value) -> Vec<(String, &Value)> {
    let fields = value.as_object().into_iter().flatten().map(|(key, field)| (key.clone(), field));
    let items = value.as_array().into_iter().flatten().enumerate().map(|(index, item)| (index.to_string(), item));
    fields.chain(items).collect()
}

/// The whole value's text with the part at `pointer` changed, each with a label.
fn variants(whole: &Value, pointer: &str) -> Vec<(String, String)> {
    let probes: Vec<Value> = serde_json::from_str(PROBES).unwrap();
    let mut parts: Vec<(String, String)> = probes.iter().map(|probe| (probe.to_string(), probe.to_string())).collect();
    let part = whole.pointer(pointer).unwrap();
    // A derived reader also takes an array for a struct and an object for an enum, and refuses a repeated field.
    if let Some(fields) = part.as_object() {
        parts.push(("as an array".into(), fields.values().cloned().collect::<Value>().to_string()));
        if let Some(first) = fields.keys().next() {
            parts.push(("a field twice".into(), part.to_string().replacen('{', &format!(r#"{{"{first}":null,"#), 1)));
            parts.push(("an unknown field".into(), part.to_string().replacen('{', r#"{"later":"x","#, 1)));
        }
    } else if let Some(text) = part.as_str() {
        parts.push(("as a key".into(), json!({text: null}).to_string()));
    }
    let mut marked = whole.clone();
    *marked.pointer_mut(pointer).unwrap() = "PROBE".into();
    let in_whole = |(label, part): (String, String)| (label, marked.to_string().replace(r#""PROBE""#, &part));
    parts.into_iter().map(in_whole).chain(without(whole, pointer).map(|text| ("missing".into(), text))).collect()
}

fn without(whole: &Value, pointer: &str) -> Option<String> {
    let (parent, key) = pointer.rsplit_once('/')?;
    let mut whole = whole.clone();
    whole.pointer_mut(parent)?.as_object_mut()?.shift_remove(key);
    Some(whole.to_string())
}

fn outcome(sample: &Value, read: &str, written: Option<String>) -> String {
    match written {
        None => "rejected".into(),
        Some(written) if written == read => "kept".into(),
        Some(written) => {
            let changes = changes(sample, &serde_json::from_str(&written).unwrap(), "");
            if changes.is_empty() { "as the sample".into() } else { changes.join(", ") }
        }
    }
}

fn changes(before: &Value, after: &Value, pointer: &str) -> Vec<String> {
    if before == after {
        return Vec::new();
    }
    let (old, new) = (children(before), children(after));
    let is_comparable = before.is_object() && after.is_object() || before.is_array() && old.len() == new.len();
    if !is_comparable || new.is_empty() {
        return vec![format!("{} is {after}", if pointer.is_empty() { "/" } else { pointer })];
    }
    let changed = old.iter().flat_map(|(key, child)| match after.pointer(&format!("/{key}")) {
        Some(now) => changes(child, now, &format!("{pointer}/{key}")),
        None => vec![format!("no {pointer}/{key}")],
    });
    let added = new.iter().filter(|(key, _)| before.pointer(&format!("/{key}")).is_none());
    changed.chain(added.map(|(key, child)| format!("{pointer}/{key} is {child}"))).collect()
}

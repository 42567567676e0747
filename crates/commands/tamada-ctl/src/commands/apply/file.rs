//! The text of a declared cluster: how it is printed without secrets, and how it is read.

use serde_json::{Value, json};
use tamada_config::schema::{OF_OPERATIONS, SLOT_SECTIONS};
use tamada_config::{MASK, masked_entry, printable_key, yaml};
use tamada_model::Document;
use tamada_model::document::boolean;
use tamada_model::secret_names::names_secret;
use tamada_pg_client::hba::line;

/// YAML that is cut off between two lines is still valid, and would remove the rest.
const FIRST_LINE: &str = "# A cluster's declared state. Keep the comment at the end";
const LAST_LINE: &str = "# End of the declared state";

pub struct Declared {
    pub settings: Document,
    pub is_complete: bool,
    pub has_webhook: bool,
}

pub fn export(config: &Document, has_webhook: bool) -> String {
    let mut config = config.clone();
    config.retain(|key, _| key != "notify" && OF_OPERATIONS.iter().all(|(owned, _)| owned != key));
    config.extend(has_webhook.then(|| ("notify".to_owned(), json!({"webhook": MASK}))));
    let settings = if config.is_empty() { String::new() } else { text(&config) };
    format!("{FIRST_LINE}: it shows that nothing was cut off.\ncomplete: true\n{settings}{LAST_LINE}")
}

pub fn text(config: &Document) -> String {
    yaml::dump(&masked(&[], &config.clone().into()))
}

pub fn parse(text: &str) -> Result<Declared, String> {
    let loaded = yaml::load(text).map_err(|error| error.to_string())?;
    if text.contains(FIRST_LINE) && !text.contains(LAST_LINE) {
        return Err(format!("it seems truncated: it lacks the line '{LAST_LINE}'"));
    }
    if let Some((path, line)) = loaded.duplicates.first_key_value() {
        return Err(format!("line {line}: {} is set again further down", printable_key(path)));
    }
    // A stray key of this kind may be stored, and so be in an export.
    let has = |key: &str| loaded.value.get(key).is_some();
    if !has("complete") && ["scope", "restapi", "bootstrap"].into_iter().any(has) {
        return Err("it is a member's own configuration; `tamadactl export` prints a file for `apply`".to_owned());
    }
    let lines: Vec<_> = text.lines().flat_map(|line| line.split('\r')).collect();
    for path in nulls(&[], &loaded.value) {
        let number = loaded.lines.get(&path).copied().unwrap_or(1);
        let line = lines.get(number.saturating_sub(1)).and_then(|line| line.split('#').next());
        if line.is_some_and(|line| line.trim_end().ends_with(':')) {
            return Err(format!("line {number}: {} has no value; write null to remove it", printable_key(&path)));
        }
    }
    let mut settings = loaded.value.as_object().cloned().unwrap_or_default();
    let is_complete = settings.shift_remove("complete").map_or(Some(false), |value| boolean(&value));
    let is_complete = is_complete.ok_or("complete is not a boolean (true or false)")?;
    let notify = settings.shift_remove("notify");
    if notify.as_ref().is_some_and(|notify| *notify != json!({"webhook": MASK})) {
        return Err(format!("notify can only have webhook: '{MASK}'; `tamadactl notify webhook -` stores the URL"));
    }
    if settings.is_empty() && !text.contains(LAST_LINE) {
        return Err("it has no settings (`key: value`)".to_owned());
    }
    Ok(Declared { settings, is_complete, has_webhook: notify.is_some() })
}

/// The dotted paths of the keys to remove.
fn nulls(path: &[&str], value: &Value) -> Vec<String> {
    if value.is_null() && !is_slot(path) {
        return vec![path.join(".")];
    }
    value.as_object().into_iter().flatten().flat_map(|(key, value)| nulls(&below(path, key), value)).collect()
}

/// A path is a list, because a parameter's name can have dots.
pub fn below<'a>(path: &[&'a str], key: &'a str) -> Vec<&'a str> {
    [path, &[key]].concat()
}

/// A slot whose value is `null` is a physical one.
pub fn is_slot(path: &[&str]) -> bool {
    matches!(path, [section, _] if SLOT_SECTIONS.contains(section))
}

pub fn is_rules(path: &[&str]) -> bool {
    matches!(path, ["postgresql", key] if key.starts_with("pg_hba"))
}

pub fn is_maps(path: &[&str]) -> bool {
    matches!(path, ["postgresql", key] if key.starts_with("pg_ident"))
}

/// The lower-case name, if the path is a PostgreSQL parameter's.
pub fn parameter(path: &[&str]) -> Option<String> {
    let ["postgresql", section, name] = path else { return None };
    section.starts_with("parameters").then(|| name.to_lowercase())
}

/// The lines of a list of rules, or of one text.
pub fn lines(value: &Value) -> Option<Vec<String>> {
    let entries = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let entries: Option<Vec<_>> = entries.iter().map(|entry| entry.as_str().map(str::to_owned)).collect();
    Some(line::split(&entries?))
}

pub fn masked(path: &[&str], value: &Value) -> Value {
    if let Some(lines) = lines(value).filter(|_| is_rules(path)) {
        return lines.iter().map(|text| line::masked(text)).collect();
    }
    // These look like secrets at times, as `%r:%u@%d` in `log_line_prefix` does, and are none.
    let is_plain = parameter(path).is_some_and(|name| {
        !name.contains('.') && !name.ends_with("_command") && !name.ends_with("conninfo") && !names_secret(&name)
    });
    if is_plain || is_slot(path) || is_maps(path) || path == ["backup", "repository"] {
        return value.clone();
    }
    let is_secret = path.iter().any(|key| names_secret(key) || *key == "ssl_passphrase_command");
    match value {
        Value::Object(entries) => {
            entries.iter().map(|(key, value)| (key.clone(), masked(&below(path, key), value))).collect()
        }
        Value::Array(items) => items.iter().map(|item| masked(path, item)).collect(),
        Value::String(_) | Value::Number(_) if is_secret && boolean(value).is_none() => MASK.into(),
        Value::String(text) => masked_entry("", &cut_after_host(text).map_or_else(|| value.clone(), Value::from)),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// The path of a webhook's URL is its credential. `None` if there is nothing to hide.
fn cut_after_host(text: &str) -> Option<String> {
    let start = ["http://", "https://"].iter().filter_map(|scheme| Some(text.find(scheme)? + scheme.len())).min()?;
    let rest = &text[start..];
    let end = if rest.contains('@') { start } else { start + rest.find(['/', '?', '#', ' ', '\t', '\n'])? + 1 };
    (end < text.len()).then(|| format!("{}{MASK}", &text[..end]))
}

//! Decides what a message may quote from a configuration, so that no error or warning prints a password.

use serde_json::Value;
use tamada_model::secret_names::{mentions_secret, names_secret};

use crate::rows::Kind;
use crate::{python, schedule};

const HIDDEN: &str = "…";
const MAX_QUOTED_LENGTH: usize = 200;

/// A value for a message. Misplaced text may hold a password, such as a connection string where a section belongs or a
/// line that YAML joined to the one before, so only single words are quoted.
pub fn shown(kind: Kind, value: &Value) -> String {
    let is_safe = match value {
        _ if kind == Kind::Secret => false,
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
        Value::String(text) if kind == Kind::Cron && schedule::may_be_quoted(text) => text.len() <= MAX_QUOTED_LENGTH,
        Value::String(text) => !kind.is_collection() && is_single_word(text),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
    };
    if is_safe { python::text(value) } else { HIDDEN.to_owned() }
}

fn is_single_word(text: &str) -> bool {
    let may_precede_password = |c: char| c.is_whitespace() || c.is_control() || c == '@' || c == '=';
    text.len() <= MAX_QUOTED_LENGTH && !text.contains(may_precede_password)
}

/// An address or URL without the user name and password in it.
pub fn address(text: &str) -> String {
    text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("{HIDDEN}@{host}"))
}

/// A key for a message, cut at the first character that is not valid in a key. YAML parses `{password:secret}`, which
/// lacks a space after the colon, as one key that includes the password.
pub fn key(key: &str) -> String {
    let is_in_key = |c: &char| c.is_alphanumeric() || ['_', '-', '.'].contains(c);
    let name: String = key.chars().take_while(is_in_key).take(MAX_QUOTED_LENGTH).collect();
    if name.len() == key.len() { name } else { name + HIDDEN }
}

/// Stands for a secret in a list of settings.
pub const MASK: &str = "********";

/// The value of a key that the operator chose, masked if the name suggests a secret.
pub fn masked_entry(name: &str, value: &Value) -> Value {
    if names_secret(name) { MASK.into() } else { masked(value) }
}

/// A value without the secrets that commands, connection strings and URLs may hold.
pub fn masked(value: &Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        Value::String(text) => masked_text(text).into(),
        Value::Array(items) => items.iter().map(masked).collect(),
        Value::Object(entries) => entries.iter().map(|(name, value)| (key(name), masked_entry(name, value))).collect(),
    }
}

/// Quoting differs between shells, libpq and `pg_hba.conf`, so the end of a secret is not searched for: the text is cut
/// at the first word that may hold one or introduce one.
fn masked_text(text: &str) -> String {
    let is_suspect = |word: &str| {
        let has_credentials = word.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
        has_credentials || mentions_secret(word) && (word.contains(['=', ':']) || !is_single_word(text))
    };
    let words = text.split_inclusive(char::is_whitespace);
    let kept: String = words.take_while(|word| !is_suspect(word)).collect();
    if kept.len() == text.len() { kept } else { kept + MASK }
}

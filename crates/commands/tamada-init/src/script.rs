//! What a script needs of a command: `--strict`, and whether anything has changed, as JSON.

use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};
use tamada_model::{Document, printable};
use tamada_net::tls::Certificate;

use crate::files::{Batch, read_regular};

/// A certificate that is older is from an earlier task, and not from an earlier attempt at this one.
const RECENT_DAYS: i32 = 30;

#[derive(Default)]
pub struct Script {
    /// A command that finds its work done succeeds, and does not repeat it.
    pub is_strict: bool,
    pub is_json: bool,
    /// Set as soon as something has changed, because the command can still fail.
    pub has_changed: bool,
    pub messages: Vec<String>,
    /// The command's own fields of the JSON object.
    pub fields: Document,
}

impl Script {
    pub fn report(&mut self, text: &str) {
        match self.is_json {
            true => self.messages.extend(text.lines().filter(|line| !line.is_empty()).map(str::to_owned)),
            false => print(&printable(text)),
        }
    }

    pub fn finish(self, error: Option<&str>) {
        if self.is_json {
            let mut object = json!({"changed": self.has_changed, "ok": error.is_none(), "messages": self.messages});
            for (key, value) in error.map(|text| ("error".to_owned(), Value::from(text))).into_iter().chain(self.fields)
            {
                object[key] = value;
            }
            print(&object.to_string());
        }
    }

    /// Whether `--strict` is given, and the planned files exist apart from what is random in them.
    pub fn finds_written(&self, batch: &Batch, authority: &str) -> bool {
        let is_written = |(path, planned): (&Path, &str)| {
            let Ok(found) = read_regular(path) else { return false };
            match path.extension().and_then(|extension| extension.to_str()) {
                _ if found == planned => true,
                // It is checked with its certificate.
                Some("key") => true,
                Some("crt") => is_recent_certificate(path, [found.as_str(), planned, authority]),
                _ => without_join_id(&found).eq(without_join_id(planned)),
            }
        };
        self.is_strict && batch.planned().all(is_written)
    }
}

fn is_recent_certificate(path: &Path, texts: [&str; 3]) -> bool {
    let [Some(found), Some(planned), Some(authority)] = texts.map(|text| Certificate::all_in(text).pop()) else {
        return false;
    };
    found.is_signed_by(&authority)
        && found.days_older_than(&planned).is_some_and(|days| days < RECENT_DAYS)
        && read_regular(&path.with_extension("key")).is_ok_and(|key| found.has_private_key(&key))
}

fn without_join_id(text: &str) -> impl Iterator<Item = &str> {
    const JOIN: &str = "  join: ";
    text.lines().map(|line| if line.starts_with(JOIN) { JOIN } else { line })
}

pub fn up_to_date(directory: &Path) -> String {
    format!("{} is already as wanted; nothing was written.", directory.display())
}

/// The files exist even if the reader of the report has gone.
fn print(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

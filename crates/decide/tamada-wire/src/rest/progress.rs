//! The body of `GET /tamada/progress`.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::Progress;

/// `progress` is null while no program copies or restores data.
pub fn progress_document(progress: Option<&Progress>) -> Value {
    let progress = progress.map(|Progress { program, bytes, percent, elapsed }| {
        json!({"program": program, "bytes": bytes, "percent": percent, "elapsed_seconds": elapsed.as_secs()})
    });
    json!({"progress": progress})
}

/// `None` also for the status document, with which Patroni answers an unknown path.
pub fn parse_progress(document: &Value) -> Option<Progress> {
    let progress = document.get("progress")?;
    let number = |name: &str| progress.get(name)?.as_u64();
    Some(Progress {
        program: progress.get("program")?.as_str()?.to_owned(),
        bytes: number("bytes"),
        percent: number("percent").map(|percent| percent.min(100) as u8),
        elapsed: Duration::from_secs(number("elapsed_seconds")?),
    })
}

//! Adds what a step waits for to the diagnosis, and makes it a warning when the step makes no progress.

use std::time::Duration;

use tamada_model::{Code, Diagnosis, Severity, Wait, Waiting, rough_duration};

use crate::types::view::View;

/// Every step waits for a moment.
const WORTH_MENTIONING: Duration = Duration::from_secs(2);

pub(super) fn add_to(diagnosis: &mut Diagnosis, view: &View<'_>) {
    let waits = view.postgres().waits.iter();
    // These run in the background of whatever the member does, and matter only if they stall.
    let is_background = |waiting: &Waiting| matches!(waiting.wait, Wait::KeptWal | Wait::Callback);
    let shown =
        waits.filter(|waiting| waiting.is_stalled() || waiting.elapsed >= WORTH_MENTIONING && !is_background(waiting));
    let Some(waiting) = shown.min_by_key(|waiting| (!waiting.is_stalled(), is_background(waiting))) else { return };
    let severity = diagnosis.code.severity();
    let is_the_cause = diagnosis.code == Code::NotStreaming && waiting.wait == Wait::Replay;
    if waiting.is_stalled() && (severity < Severity::Warning || is_the_cause) {
        (diagnosis.code, diagnosis.hint) = (Code::StepStalled, Some(hint(waiting, view)));
        diagnosis.since = view.now - waiting.idle;
    } else if severity == Severity::Ok {
        return;
    }
    let before = diagnosis.cause.take().map(|cause| cause + "; ").unwrap_or_default();
    diagnosis.cause = Some(format!("{before}{waiting}"));
}

fn hint(waiting: &Waiting, view: &View<'_>) -> String {
    let then = waiting.wait.rule().then.replace('`', "");
    let next = match waiting.limit {
        _ if waiting.wait == Wait::KeptWal => {
            let removal = waiting.kept_in.as_ref().map_or(String::new(), |directory| {
                format!(". If the archive already has all WAL under {}, remove that directory", directory.display())
            });
            return format!(
                "check archive_command and the archive; this may be the only copy, so the agent retries within a \
                 minute of each failure or timeout (postgresql.progress_timeout){removal}"
            );
        }
        _ if waiting.wait == Wait::Callback => then,
        _ if view.settings.pause
            && matches!(waiting.wait, Wait::Start | Wait::Replay | Wait::RecoveryCommand | Wait::Promotion) =>
        {
            "the cluster is paused, so the agent does not restart PostgreSQL".to_owned()
        }
        Some(limit) => format!("after {} without progress, {then}", rough_duration(limit)),
        None => "this wait has no limit".to_owned(),
    };
    format!("check that process, and the disk or host that it uses; {next}")
}

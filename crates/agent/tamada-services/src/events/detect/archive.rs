//! A promotion that has abandoned archived commits, or could not ask the backup repository.

use tamada_model::Timeline;
use tamada_wire::events::{Event, Kind};

use super::Input;

/// `recorded` is the timeline of the last such event.
pub fn event(input: &Input<'_>, recorded: &mut Option<Timeline>) -> Option<Event> {
    let report = input.report;
    let ((timeline, answer), name) = (report.archive_answer.as_ref()?, &report.name);
    let (kind, text) = match (&answer.lacks, &answer.unread) {
        (Some(commits), _) => (
            Kind::HistoryAbandoned,
            format!(
                "{name} has begun timeline {timeline} without {commits}; they stay in the repository. Hint: to go \
                 back to them, in place of the present data: {}",
                commits.recovery(report.ctl(), name)
            ),
        ),
        (None, Some(why)) => (
            Kind::ArchiveUnread,
            format!(
                "{name} has begun timeline {timeline} without a comparison with the backup repository, which may have \
                 later commits. Hint: mount or repair it, and read `{}`. The error was: {why}",
                report.ctl().command("backups")
            ),
        ),
        (None, None) => return None,
    };
    let is_new = input.rank.is_some() && recorded.replace(*timeline) != Some(*timeline);
    is_new.then(|| input.event(kind, Some(name.as_str()), text))
}

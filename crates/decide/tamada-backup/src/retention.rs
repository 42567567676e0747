//! How many backups to keep, so that those outside the schedule shorten no restorable time. pgBackRest counts them all.

use tamada_model::Wall;

/// A backup that began within this many seconds after a due time is the scheduled one. All its retries fit in.
const PUNCTUAL: i64 = 3600;
/// What is kept without a schedule. The default retention reaches as far back on the default schedule.
const WEEK: f64 = 7.0 * 24.0 * 3600.0;

/// The number of the newest backups that reach as far back as `retention` scheduled ones do. `starts` has the oldest
/// first. `next_due` gives the schedule's first time after a time, and `None` if there is no schedule.
///
/// Only the first backup after each due time counts. A late one may be an operator's, so it counts only from the second
/// on: the repository then stays bounded even if every backup is late.
pub fn backups_to_keep(retention: usize, starts: &[Wall], next_due: impl Fn(Wall) -> Option<Wall>) -> usize {
    let Some(&newest) = starts.last() else { return retention };
    let oldest_kept = if next_due(newest).is_some() {
        let is_due_between = |after: Wall, until: Wall| next_due(after).is_some_and(|due| due <= until);
        let is_punctual = |start: Wall| is_due_between(Wall::from_micros(start.micros() - PUNCTUAL * 1_000_000), start);
        let firsts = (1..starts.len()).rev().filter(|at| is_due_between(starts[at - 1], starts[*at]));
        let by_punctual = firsts.clone().filter(|at| is_punctual(starts[*at])).nth(retention.saturating_sub(1));
        by_punctual.max(firsts.clone().nth(retention))
    } else {
        // A retention of one promises no time.
        starts.iter().rposition(|start| retention == 1 || newest.seconds_from(*start) >= WEEK)
    };
    retention.max(starts.len() - oldest_kept.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000;

    /// The days of the backups that are kept. The schedule is due on each day that is a multiple of 7.
    fn kept(retention: usize, days: &[f64], is_scheduled: bool) -> Vec<f64> {
        let starts: Vec<_> = days.iter().map(|day| Wall::from_micros((day * DAY as f64) as i64)).collect();
        let next_due = |at: Wall| is_scheduled.then(|| Wall::from_micros((at.micros() / (7 * DAY) + 1) * 7 * DAY));
        days[days.len().saturating_sub(backups_to_keep(retention, &starts, next_due))..].to_vec()
    }

    #[test]
    fn only_scheduled_backups_count() {
        for (retention, days, oldest) in [
            (2, &[7.0, 14.0, 21.0][..], 14.0),
            (2, &[3.0, 7.0, 14.0], 7.0),
            (2, &[3.0, 3.1, 3.2], 3.0),
            (2, &[7.0, 14.0, 14.01, 15.0, 16.0], 7.0),
            (2, &[7.0, 8.0, 14.0, 15.0, 16.0, 21.0], 14.0),
            (1, &[7.0, 14.0, 15.0], 14.0),
            (3, &[7.0, 14.0, 15.0, 21.0, 22.0, 28.0], 14.0),
            // The backup of day 21 has failed.
            (2, &[7.0, 14.0, 27.0], 7.0),
            (2, &[7.0, 14.0, 27.0, 28.0], 14.0),
            // Every backup is late.
            (2, &[8.0, 15.0, 22.0, 29.0, 36.0], 22.0),
        ] {
            assert_eq!(kept(retention, days, true)[0], oldest, "{retention} of {days:?}");
        }
    }

    #[test]
    fn without_a_schedule_the_number_and_a_week_are_kept() {
        assert_eq!(kept(2, &[1.0, 2.0, 3.0, 9.0, 9.5], false), [2.0, 3.0, 9.0, 9.5]);
        assert_eq!(kept(3, &[1.0, 31.0, 61.0, 91.0], false), [31.0, 61.0, 91.0]);
        assert_eq!(kept(1, &[1.0, 2.0], false), [2.0]);
    }
}

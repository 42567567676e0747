//! Reads timeline history files.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use tamada_model::{HistoryFile, Lsn, StaleHistoryFile, Timeline};

/// `%08X.history`
pub(crate) fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.number())
}

/// The timeline in the name of a history file.
pub(crate) fn timeline_of(file: &Path) -> Option<Timeline> {
    u32::from_str_radix(file.file_stem()?.to_str()?, 16).ok().and_then(Timeline::new)
}

/// An entry has exactly three tab-separated fields: timeline, position and reason. Other lines are comments.
pub(crate) fn lines(text: &str) -> Vec<(u32, Lsn, String)> {
    text.lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.split('\t').collect();
            let [timeline, lsn, reason] = fields.as_slice() else { return None };
            Some((timeline.trim().parse().ok()?, Lsn::parse(lsn)?, (*reason).to_owned()))
        })
        .collect()
}

/// The entries around the end of timeline `local`, for the log. The whole history grows with every failover and would
/// be logged with every check.
pub(crate) fn excerpt(text: &str, local: Timeline) -> String {
    let lines = lines(text);
    let left = lines.iter().position(|(timeline, _, _)| *timeline >= local.number()).unwrap_or(lines.len());
    let (from, to) = (left.saturating_sub(2), (left + 2).min(lines.len()));
    let mut shown: Vec<String> =
        lines[from..to].iter().map(|(timeline, lsn, why)| format!("{timeline}\t{lsn}\t{why}")).collect();
    if from > 0 {
        shown.insert(0, "...".to_owned());
    }
    if to < lines.len() {
        shown.push("...".to_owned());
    }
    shown.join("\n")
}

/// The ancestors of a timeline, each with the position at which it ended.
pub(crate) fn parents(text: &str) -> Vec<(Timeline, Lsn)> {
    parents_in(&lines(text))
}

pub(crate) fn parents_in(lines: &[(u32, Lsn, String)]) -> Vec<(Timeline, Lsn)> {
    lines.iter().filter_map(|(timeline, lsn, _)| Some((Timeline::new(*timeline)?, *lsn))).collect()
}

/// The local file; `None` if there is none or it cannot be read.
pub(crate) fn read(data_dir: &Path, timeline: Timeline) -> Option<HistoryFile> {
    let path = data_dir.join("pg_wal").join(file_name(timeline));
    let text = fs::read_to_string(&path).ok()?;
    let modified = fs::metadata(&path).ok()?.modified().ok()?;
    let since = modified.duration_since(UNIX_EPOCH).ok()?;
    Some(HistoryFile {
        timeline,
        lines: lines(&text),
        modified: local_time(since.as_secs() as i64, since.subsec_micros()),
    })
}

/// PostgreSQL tries consecutive timeline IDs and takes the last one before a gap (`findNewestTimeLine` in timeline.c).
pub(crate) fn newest(data_dir: &Path, from: Timeline) -> Timeline {
    let exists = |timeline: &Timeline| data_dir.join("pg_wal").join(file_name(*timeline)).exists();
    std::iter::successors(Some(from), |timeline| Some(timeline.next()).filter(exists)).last().unwrap_or(from)
}

/// The newest history file and its effect on recovery, if a server whose WAL ends at `end` cannot reach that timeline.
pub(crate) fn stale_file(data_dir: &Path, end: (Timeline, Lsn)) -> Option<(HistoryFile, StaleHistoryFile)> {
    let newest = Some(newest(data_dir, end.0)).filter(|newest| *newest > end.0)?;
    let file = read(data_dir, newest)?;
    let parents = parents_in(&file.lines);
    if !contains_position(&parents, newest, end) {
        return Some((file, StaleHistoryFile::Blocks));
    }
    // PostgreSQL compares only timeline IDs. The local timeline may have forked elsewhere than the one with the same ID
    // in that history.
    let own = read(data_dir, end.0).map(|own| parents_in(&own.lines));
    own.is_some_and(|own| !parents.starts_with(&own)).then_some((file, StaleHistoryFile::Followed))
}

/// Whether the position lies in the history of timeline `last`. Both ends of a timeline belong to it
/// (`tliOfPointInHistory` in PostgreSQL's timeline.c).
pub(crate) fn contains_position(history: &[(Timeline, Lsn)], last: Timeline, (timeline, lsn): (Timeline, Lsn)) -> bool {
    let at = history.iter().position(|(parent, _)| *parent == timeline).or((last == timeline).then_some(history.len()));
    at.is_some_and(|at| {
        let start = at.checked_sub(1).map_or(Lsn::ZERO, |before| history[before].1);
        start <= lsn && history.get(at).is_none_or(|(_, left)| lsn <= *left)
    })
}

/// ISO 8601 with microseconds and the local zone's offset: `2026-11-23T09:00:00.123456+01:00`.
fn local_time(seconds: i64, micros: u32) -> String {
    // SAFETY: localtime_r writes only into the structure we give it.
    let parts = unsafe {
        let mut parts: libc::tm = std::mem::zeroed();
        libc::localtime_r(&seconds, &mut parts);
        parts
    };
    let offset = parts.tm_gmtoff / 60;
    let sign = if offset < 0 { '-' } else { '+' };
    // Consumers of the `/history` key expect Python's `isoformat`, which omits a zero fraction.
    let fraction = if micros == 0 { String::new() } else { format!(".{micros:06}") };
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}{fraction}{sign}{:02}:{:02}",
        parts.tm_year + 1900,
        parts.tm_mon + 1,
        parts.tm_mday,
        parts.tm_hour,
        parts.tm_min,
        parts.tm_sec,
        offset.abs() / 60,
        offset.abs() % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_with_three_fields_are_entries() {
        let text =
            "1\t0/3000060\tno recovery target specified\n\n# comment\n2\t0/4000000\treason\textra\n3\t0/50000A0\tx\n";
        let read = lines(text);
        assert_eq!(read.len(), 2);
        assert_eq!(read[0], (1, Lsn::parse("0/3000060").unwrap(), "no recovery target specified".to_owned()));
        assert_eq!(parents(text)[1], (Timeline::new(3).unwrap(), Lsn::parse("0/50000A0").unwrap()));
        assert_eq!(file_name(Timeline::new(26).unwrap()), "0000001A.history");
    }

    #[test]
    fn position_must_lie_within_its_timeline() {
        let timeline = |number| Timeline::new(number).unwrap();
        let history = [(timeline(1), Lsn::new(0x100)), (timeline(2), Lsn::new(0x200))];
        let contains = |number, lsn| contains_position(&history, timeline(3), (timeline(number), Lsn::new(lsn)));
        assert!(contains(1, 0x80) && contains(1, 0x100) && !contains(1, 0x101));
        assert!(!contains(2, 0x80) && contains(2, 0x100) && contains(2, 0x200) && !contains(2, 0x201));
        assert!(!contains(3, 0x180) && contains(3, 0x300) && !contains(4, 0x300));
    }

    #[test]
    fn excerpt_shows_the_entries_near_the_fork() {
        let text: String = (1..=9).map(|at| format!("{at}\t0/{at}000060\tx\n")).collect();
        let shown = |local| excerpt(&text, Timeline::new(local).unwrap()).replace('\n', " ").replace('\t', ":");
        assert_eq!(shown(5), "... 3:0/3000060:x 4:0/4000060:x 5:0/5000060:x 6:0/6000060:x ...");
        assert_eq!(shown(1), "1:0/1000060:x 2:0/2000060:x ...");
        assert_eq!(shown(9), "... 7:0/7000060:x 8:0/8000060:x 9:0/9000060:x");
    }

    #[test]
    fn time_has_the_local_offset() {
        let text = local_time(1_700_000_000, 5);
        assert!(text.starts_with("2023-11-1") && text.contains(".000005"), "{text}");
        assert_eq!(local_time(1_700_000_000, 0).len(), "2023-11-14T22:13:20+00:00".len());
    }
}

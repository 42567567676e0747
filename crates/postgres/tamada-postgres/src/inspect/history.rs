//! Reads timeline history files, and writes placeholders for them.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use tamada_model::{HistoryFile, Lineage, Lsn, StaleHistoryFile, Timeline, WalPoint};

/// `%08X.history`
pub(crate) fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.number())
}

pub(crate) fn path(data_dir: &Path, timeline: Timeline) -> PathBuf {
    data_dir.join("pg_wal").join(file_name(timeline))
}

/// Writes a history file without entries, which no standby follows, unless the timeline has a file.
pub(crate) fn reserve(data_dir: &Path, timeline: Timeline, why: &str) -> io::Result<()> {
    match fs::File::create_new(path(data_dir, timeline)) {
        Ok(mut file) => writeln!(file, "# Timeline {timeline} {why}.").and_then(|()| file.sync_all()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// The timeline in the name of a history file.
pub(crate) fn timeline_of(file: &Path) -> Option<Timeline> {
    u32::from_str_radix(file.file_stem()?.to_str()?, 16).ok().and_then(Timeline::new)
}

/// An entry has exactly three tab-separated fields: timeline, position and reason. Other lines are comments.
pub fn lines(text: &str) -> Vec<(u32, Lsn, String)> {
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
pub fn excerpt(text: &str, local: Timeline) -> String {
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

/// Parses the history file of `timeline`.
pub fn parse(text: &str, timeline: Timeline) -> Lineage {
    HistoryFile { timeline, lines: lines(text), modified: String::new() }.lineage()
}

/// The local history of `timeline`; `None` if its file cannot be read. Timeline 1 needs none.
pub(crate) fn lineage(data_dir: &Path, timeline: Timeline) -> Option<Lineage> {
    match timeline == Timeline::FIRST {
        true => Some(Lineage::new([], timeline)),
        false => read(data_dir, timeline).map(|file| file.lineage()),
    }
}

/// The local histories of the timelines after `from`, up to `last`.
pub(crate) fn after(data_dir: &Path, from: Timeline, last: Timeline) -> Vec<Lineage> {
    from.successors(last).filter_map(|timeline| lineage(data_dir, timeline)).collect()
}

/// The local file; `None` if there is none or it cannot be read.
pub(crate) fn read(data_dir: &Path, timeline: Timeline) -> Option<HistoryFile> {
    let path = path(data_dir, timeline);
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
    let exists = |timeline: &Timeline| path(data_dir, *timeline).exists();
    from.successors(Timeline::LAST).take_while(exists).last().unwrap_or(from)
}

/// The newest history after the timeline of `end`. If a server whose WAL ends there cannot reach it, also its effect on
/// recovery.
pub(crate) fn newest_after(data_dir: &Path, end: WalPoint) -> Option<(Lineage, Option<StaleHistoryFile>)> {
    let newest = Some(newest(data_dir, end.timeline)).filter(|newest| *newest > end.timeline)?;
    let newest = lineage(data_dir, newest)?;
    // PostgreSQL compares only timeline IDs, and would follow a history that has another timeline with the local ID.
    let collides = lineage(data_dir, end.timeline).is_some_and(|own| own.collision_with(&newest).is_some());
    let stale = match newest.passes_through(end) {
        true => collides.then_some(StaleHistoryFile::Followed),
        false => Some(StaleHistoryFile::Blocks),
    };
    Some((newest, stale))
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
        assert_eq!(
            parse(text, Timeline::new(4).unwrap()).switch_points()[1],
            (Timeline::new(3).unwrap(), Lsn::parse("0/50000A0").unwrap()).into()
        );
        assert_eq!(file_name(Timeline::new(26).unwrap()), "0000001A.history");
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

//! Reads the progress of pg_basebackup, pg_rewind and pgBackRest from the lines that they print.

/// What one line of a program's output is.
#[derive(PartialEq, Debug)]
pub enum Line<'a> {
    /// pg_basebackup or pg_rewind has copied this much in all.
    CopiedInAll {
        bytes: u64,
        percent: u8,
    },
    /// pgBackRest has restored or backed up one more file.
    CopiedFile {
        bytes: u64,
        percent: u8,
    },
    /// Any other line of pgBackRest's level `detail`.
    Detail(&'a str),
    Message(&'a str),
}

pub fn classify(line: &str) -> Line<'_> {
    let line = without_pgbackrest_prefix(line.trim());
    match line.strip_prefix("DETAIL: ") {
        Some(detail) => copied_file(detail).unwrap_or(Line::Detail(detail)),
        None => basebackup_progress(line).unwrap_or(Line::Message(line)),
    }
}

/// Removes the time and the process number from `2025-09-24 12:00:00.123 P01   INFO: …`.
fn without_pgbackrest_prefix(line: &str) -> &str {
    let is_process = |word: &str| word.strip_prefix('P').is_some_and(|number| number.parse::<u16>().is_ok());
    match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        [_, _, process, rest] if is_process(process) => rest.trim_start(),
        _ => line,
    }
}

/// `22954/45908 kB (50%), 0/1 tablespace`
fn basebackup_progress(line: &str) -> Option<Line<'static>> {
    let (kilobytes, rest) = line.split_once('/')?;
    let (percent, _) = rest.split_once(" kB (")?.1.split_once("%)")?;
    Some(Line::CopiedInAll { bytes: kilobytes.parse::<u64>().ok()?.checked_mul(1024)?, percent: percent.parse().ok()? })
}

/// `restore file base/5/1255 (768KB, 3.42%) checksum …`. The parentheses may begin with `bundle 1/0, `.
fn copied_file(detail: &str) -> Option<Line<'static>> {
    let file = ["restore ", "backup ", "match ", "checksum resumed "].iter().find_map(|verb| detail.strip_prefix(verb));
    let (numbers, _) = file?.rsplit_once("%)")?;
    let (rest, percent) = numbers.rsplit_once(", ")?;
    let size = rest.rsplit(['(', ' ', '/']).next()?;
    let (number, unit) = size.split_at(size.find(char::is_alphabetic)?);
    let power = ["B", "KB", "MB", "GB", "TB"].iter().position(|known| *known == unit)?;
    let bytes = number.parse::<f64>().ok()? * 1024_f64.powi(power as i32);
    Some(Line::CopiedFile { bytes: bytes as u64, percent: percent.parse::<f64>().ok()? as u8 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_told_from_messages() {
        let prefixed = |text: &str| format!("2026-12-26 03:12:06.562 P01 {text}");
        for (line, expected) in [
            (" 1024/22954 kB (4%), 0/1 tablespace".to_owned(), Line::CopiedInAll { bytes: 1 << 20, percent: 4 }),
            (
                prefixed("DETAIL: restore file /d/base/5/1255 (1.5MB, 3.42%) checksum adb7"),
                Line::CopiedFile { bytes: 3 << 19, percent: 3 },
            ),
            (
                prefixed("DETAIL: restore file /d/x - exists and matches backup (bundle 1/16, 8KB, 100.00%)"),
                Line::CopiedFile { bytes: 8192, percent: 100 },
            ),
            (prefixed("DETAIL: sync path '/d'"), Line::Detail("sync path '/d'")),
            (prefixed("  INFO: restore size = 21.9MB"), Line::Message("INFO: restore size = 21.9MB")),
            ("waiting for checkpoint".to_owned(), Line::Message("waiting for checkpoint")),
        ] {
            assert_eq!(classify(&line), expected, "{line}");
        }
    }
}

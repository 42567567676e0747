//! Whether a file system is about to be full, what fills it, and the cure. `doctor` and `why` share these rules.

use std::time::Duration;

use tamada_model::{Code, WalBytes, rough_duration};
use tamada_wire::diagnostics::{Contents, Growth, Server, Volume};

const WARNING_PERCENT: u64 = 90;
const CRITICAL_PERCENT: u64 = 97;
/// With less, PostgreSQL may fail to create its next WAL segment, and no rewind begins.
const MIN_FREE_BYTES: u64 = 64 << 20;
const MIN_FREE_INODES: u64 = 16;
/// Growth that has lasted this long is expected to go on for `LONG_FORECAST`, and shorter growth for `SHORT_FORECAST`.
const LASTING_SECONDS: u64 = 20 * 60;
const LONG_FORECAST: Duration = Duration::from_secs(12 * 3600);
/// On an emptier disk, a load of half an hour says too little about the next twelve.
const LONG_FORECAST_PERCENT: u64 = 70;
const SHORT_FORECAST: Duration = Duration::from_secs(15 * 60);

pub const COMMAND: &str = "sudo -u postgres tamada free-space";

pub struct Shortage {
    pub code: Code,
    pub is_critical: bool,
    /// So little is left that it explains a failure.
    pub is_exhausted: bool,
    /// Follows the name of the file system.
    pub text: String,
    pub hint: String,
}

/// Rounded up, as by `df`.
pub fn percent(used: u64, free: u64) -> u64 {
    used.saturating_mul(100).div_ceil(used.saturating_add(free).max(1))
}

fn size(bytes: u64) -> String {
    WalBytes::new(bytes).pretty()
}

/// `None` unless it is short. Otherwise the words about the time left, which are empty without steady growth.
fn forecast(percent: u64, free: u64, growth: &[Growth], per_hour: fn(&Growth) -> u64) -> Option<String> {
    let is_nearly_full = percent >= WARNING_PERCENT;
    let time_left = |growth: &Growth| {
        let left = Duration::from_secs(free.saturating_mul(3600).checked_div(per_hour(growth))?);
        let is_long = growth.seconds >= LASTING_SECONDS && percent >= LONG_FORECAST_PERCENT;
        let limit = if is_long { LONG_FORECAST } else { SHORT_FORECAST };
        (is_nearly_full || left < limit).then_some(left)
    };
    match growth.iter().filter_map(time_left).min() {
        Some(left) => Some(format!(", with {} left at the present rate", rough_duration(left))),
        None => is_nearly_full.then(String::new),
    }
}

/// `server` is `None` while the member's PostgreSQL cannot be queried.
pub fn shortages(member: &str, volume: &Volume, server: Option<&Server>) -> Vec<Shortage> {
    let (Ok(space), mut found) = (&volume.space, Vec::new()) else { return Vec::new() };
    let used = percent(space.used_bytes, space.free_bytes);
    let has_wal = volume.contents.as_ref().is_some_and(|contents| contents.wal_bytes > 0);
    let is_exhausted = space.used_bytes > 0 && space.free_bytes < MIN_FREE_BYTES;
    let left = forecast(used, space.free_bytes, &volume.growth, |growth| growth.bytes_per_hour);
    if let Some(left) = left.or_else(|| (has_wal && is_exhausted).then(String::new)) {
        let mut text = format!("is {used}% full ({} free){left}", size(space.free_bytes));
        let mut hint = "add space, or remove other files, but never those in pg_wal".to_owned();
        if let Some(contents) = &volume.contents {
            // The agent copies unarchived WAL only if that takes at most half of the free space.
            if contents.unarchived_bytes > space.free_bytes / 2 {
                hint = format!(
                    "if archiving fails, repair the archive first, because a former primary may recycle its unarchived \
                     WAL once it has room to start; then {hint}"
                );
            }
            let server = server.filter(|_| !is_exhausted);
            for (cause, cure) in causes(contents, server, space.used_bytes / 20) {
                text = format!("{text}; {cause}");
                hint.extend(cure.map(|cure| format!("; {cure}")));
            }
        }
        if has_wal {
            let when = if is_exhausted { "To remove old WAL" } else { "Once it is full" };
            hint = format!(
                "{hint}. {when}, run on {member}: {COMMAND}. See /usr/share/doc/tamada/manual/troubleshoot/full-disk.md"
            );
        }
        found.push(Shortage {
            code: Code::DiskSpaceLow,
            is_critical: used >= CRITICAL_PERCENT,
            is_exhausted,
            text,
            hint,
        });
    }
    if let Some(inodes) = &space.inodes
        && let used = percent(inodes.used, inodes.free)
        && let Some(left) = forecast(used, inodes.free, &volume.growth, |growth| growth.inodes_per_hour)
    {
        found.push(Shortage {
            code: Code::DiskInodesLow,
            is_critical: used >= CRITICAL_PERCENT,
            is_exhausted: inodes.free < MIN_FREE_INODES,
            text: format!("has used {used}% of its inodes ({} free){left}", inodes.free),
            hint: "enlarge it, or remove files that are not PostgreSQL's; du --inodes -x shows where they are"
                .to_owned(),
        });
    }
    found
}

/// What takes more than `notable` bytes. A cure that needs a checkpoint is given only with a `server` that can make one.
fn causes(contents: &Contents, server: Option<&Server>, notable: u64) -> Vec<(String, Option<&'static str>)> {
    let mut causes = Vec::new();
    let mut add = |bytes: u64, what: &str, cure| {
        causes.extend((bytes > notable).then(|| (format!("{what} {}", size(bytes)), cure)));
    };
    add(
        contents.log_bytes,
        "PostgreSQL's logs take",
        Some("remove old files in log_directory, or lower postgresql.log_max_size"),
    );
    let cure = "repair the archive, as tamadactl why shows, and the agent removes the WAL that it has kept";
    add(contents.kept_wal_bytes, "the WAL that the agent has kept for the archive takes", Some(cure));
    let cure = server.map(|server| match server.max_wal_bytes >= contents.wal_bytes {
        true => "lower max_wal_size",
        false => "CHECKPOINT removes the WAL that nothing retains",
    });
    add(contents.wal_bytes, "pg_wal takes", cure);
    add(contents.unarchived_bytes, "archiving retains", Some("repair archiving"));
    let kept = server.and_then(|server| server.wal_keep_bytes).unwrap_or(0).min(contents.wal_bytes);
    add(kept, "wal_keep_size retains", Some("lower wal_keep_size"));
    if let Some((slot, bytes)) = contents.slots.iter().max_by_key(|(_, bytes)| **bytes) {
        let cure = server.map(|_| "let the slot's consumer catch up, or else drop the slot");
        add(*bytes, &format!("the slot {slot} retains"), cure);
    }
    causes
}

#[cfg(test)]
mod tests {
    use tamada_wire::diagnostics::{Inodes, Space};

    use super::*;

    #[test]
    fn longer_growth_warns_earlier() {
        let codes = |minutes: u64, gigabytes: u64, inodes_per_hour| {
            let inodes = Some(Inodes { used: 300, free: 100 });
            let space = Ok(Space { used_bytes: 300 << 30, free_bytes: 100 << 30, inodes });
            let growth = vec![Growth { seconds: minutes * 60, bytes_per_hour: gigabytes << 30, inodes_per_hour }];
            let found = shortages("a", &Volume { path: String::new(), space, contents: None, growth }, None);
            assert!(found.iter().all(|shortage| shortage.text.ends_with("left at the present rate")));
            found.iter().map(|shortage| shortage.code.text()).collect::<String>()
        };
        assert_eq!([codes(4, 300, 0), codes(24, 8, 8)], ["", ""]);
        assert_eq!([codes(4, 500, 0), codes(24, 9, 0)], ["disk-space-low"; 2]);
        assert_eq!(codes(24, 0, 9), "disk-inodes-low");
        let load = [Growth { seconds: 24 * 60, bytes_per_hour: 9 << 30, inodes_per_hour: 0 }];
        assert_eq!(forecast(69, 100 << 30, &load, |growth| growth.bytes_per_hour), None);
    }
}

//! Parses numbers with units as PostgreSQL does: `16MB`, `0x10`, `1.5min`.
//!
//! A number without a unit is taken as it is. A number with a unit can be parsed only if the parameter has a base unit.

const MEMORY: Table = &[
    ("TB", 1024.0 * 1024.0 * 1024.0 * 1024.0),
    ("GB", 1_073_741_824.0),
    ("MB", 1_048_576.0),
    ("kB", 1024.0),
    ("B", 1.0),
];
const TIME: Table = &[("d", 86_400e6), ("h", 3600e6), ("min", 60e6), ("s", 1e6), ("ms", 1e3), ("us", 1.0)];

/// Units from large to small, each with its size in the smallest.
type Table = &'static [(&'static str, f64)];

/// An integer, perhaps with a unit of `base_unit`'s kind (`B`, `kB`, `MB`, `ms`, `s`, `min`, with an optional
/// multiplier such as `8kB`). Fractions are rounded half to even; `None` is "not an integer".
pub fn integer(text: &str, base_unit: Option<&str>) -> Option<i64> {
    let text = text.trim();
    let (whole, rest) = match leading_integer(text) {
        Some((_, rest)) if rest.starts_with(['.', 'e', 'E']) => leading_real(text)?,
        Some((whole, rest)) => (whole as f64, rest),
        None if text.starts_with('.') => leading_real(text)?,
        None => return None,
    };
    let unit = rest.trim();
    if !unit.is_empty() {
        return as_integer(convert(whole, unit, base_unit?)?);
    }
    match leading_integer(text) {
        Some((exact, "")) => i64::try_from(exact).ok(),
        Some(_) | None => as_integer(whole),
    }
}

/// A real number, perhaps with a unit.
pub fn real(text: &str, base_unit: Option<&str>) -> Option<f64> {
    let text = text.trim();
    let (value, rest) = match leading_integer(text) {
        Some((whole, rest)) if hex_digits(text.trim_start_matches(['-', '+'])).is_some() => (whole as f64, rest),
        Some(_) | None => leading_real(text)?,
    };
    match rest.trim() {
        "" => Some(value),
        unit => convert(value, unit, base_unit?),
    }
}

/// A boolean: `on`, `off`, `true`, `false`, `yes`, `no`, `1` or `0` in any case, or an unambiguous prefix of one.
pub fn boolean(text: &str) -> Option<bool> {
    let text = text.to_ascii_lowercase();
    let abbreviates = |words: [&str; 4]| words.iter().any(|word| word.starts_with(&text));
    let (on, off) = (abbreviates(["on", "true", "yes", "1"]), abbreviates(["off", "false", "no", "0"]));
    (on != off).then_some(on)
}

/// A positive number of `base_unit` in the largest unit that loses nothing: 16384 of `8kB` is `128MB`.
pub fn with_unit(number: i64, base_unit: &str) -> Option<String> {
    let (table, base_size) = base_of(base_unit)?;
    let total = u128::try_from(number).ok().filter(|number| *number > 0)? * base_size as u128;
    let (name, size) = table.iter().find(|(_, size)| total.is_multiple_of(*size as u128))?;
    Some(format!("{}{name}", total / *size as u128))
}

fn as_integer(value: f64) -> Option<i64> {
    let rounded = value.round_ties_even();
    (rounded.abs() < 9.2e18).then_some(rounded as i64)
}

/// The number converted to the base unit, rounded to a multiple of the next smaller unit as PostgreSQL does.
fn convert(value: f64, unit: &str, base: &str) -> Option<f64> {
    let (table, base_size) = base_of(base)?;
    let at = table.iter().position(|(name, _)| *name == unit)?;
    let converted = value * (table[at].1 / base_size);
    Some(match table.get(at + 1) {
        Some((_, smaller)) => {
            let step = smaller / base_size;
            (converted / step).round_ties_even() * step
        }
        None => converted,
    })
}

/// The units that convert to `base`, and the size of `base` in the smallest of them.
fn base_of(base: &str) -> Option<(Table, f64)> {
    let (multiplier, base_unit) = leading_integer(base).map_or((1.0, base), |(n, rest)| (n as f64, rest));
    let table = table_of(base_unit)?;
    Some((table, multiplier * size_in(table, base_unit)?))
}

fn table_of(base_unit: &str) -> Option<Table> {
    match base_unit {
        "B" | "kB" | "MB" => Some(MEMORY),
        "ms" | "s" | "min" => Some(TIME),
        _ => None,
    }
}

fn size_in(table: Table, unit: &str) -> Option<f64> {
    table.iter().find(|(name, _)| *name == unit).map(|(_, size)| *size)
}

/// The integer at the beginning (hexadecimal, octal with a leading zero, decimal) and what follows it.
fn leading_integer(text: &str) -> Option<(i128, &str)> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let (digits, radix) = match hex_digits(unsigned) {
        Some(rest) => (rest, 16),
        None if unsigned.starts_with('0') => (unsigned, 8),
        None => (unsigned, 10),
    };
    let end = digits.find(|c: char| !c.is_digit(radix)).unwrap_or(digits.len());
    let number = i128::from_str_radix(&digits[..end], radix).ok()?;
    Some((sign * number, &digits[end..]))
}

fn hex_digits(unsigned: &str) -> Option<&str> {
    let digits = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"))?;
    digits.starts_with(|c: char| c.is_ascii_hexdigit()).then_some(digits)
}

/// The decimal or scientific number at the beginning and what follows it.
fn leading_real(text: &str) -> Option<(f64, &str)> {
    let bytes = text.as_bytes();
    let digits_from = |mut at: usize| {
        while bytes.get(at).is_some_and(u8::is_ascii_digit) {
            at += 1;
        }
        at
    };
    let begin = usize::from(text.starts_with(['-', '+']));
    let mut end = digits_from(begin);
    if bytes.get(end) == Some(&b'.') {
        end = digits_from(end + 1);
    }
    if end == begin {
        return None;
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'-' | b'+')));
        let exponent = digits_from(end + 1 + sign);
        if exponent > end + 1 + sign {
            end = exponent;
        }
    }
    text[..end].parse().ok().map(|value| (value, &text[end..]))
}

/// An integer in the largest unit that loses nothing: 16384 of `8kB` is `128MB`. Other text is returned unchanged.
pub fn pretty(value: &str, unit: Option<&str>) -> String {
    let Some(number) = integer(value, unit) else { return value.to_owned() };
    unit.and_then(|unit| with_unit(number, unit)).unwrap_or_else(|| number.to_string())
}

/// The unit of each parameter, which `postgres --describe-config` does not print. An out-of-range value with a unit is
/// clamped for the parameters listed here, and rejected for any other.
const PARAMETERS: [(&str, &[&str]); 7] = [
    (
        "8kB",
        &[
            "backend_flush_after",
            "bgwriter_flush_after",
            "checkpoint_flush_after",
            "effective_cache_size",
            "min_parallel_index_scan_size",
            "min_parallel_table_scan_size",
            "shared_buffers",
            "temp_buffers",
            "wal_buffers",
            "wal_writer_flush_after",
            "commit_timestamp_buffers",
            "multixact_member_buffers",
            "multixact_offset_buffers",
            "notify_buffers",
            "serializable_buffers",
            "subtransaction_buffers",
            "transaction_buffers",
            "io_combine_limit",
            "io_max_combine_limit",
        ],
    ),
    (
        "B",
        &[
            "log_parameter_max_length",
            "log_parameter_max_length_on_error",
            "track_activity_query_size",
            "wal_decode_buffer_size",
        ],
    ),
    ("MB", &["max_slot_wal_keep_size", "max_wal_size", "min_dynamic_shared_memory", "min_wal_size", "wal_keep_size"]),
    (
        "kB",
        &[
            "autovacuum_work_mem",
            "gin_pending_list_limit",
            "huge_page_size",
            "log_rotation_size",
            "log_temp_files",
            "logical_decoding_work_mem",
            "maintenance_work_mem",
            "max_stack_depth",
            "temp_file_limit",
            "wal_skip_threshold",
            "work_mem",
            "vacuum_buffer_usage_limit",
        ],
    ),
    ("min", &["log_rotation_age", "old_snapshot_threshold", "wal_summary_keep_time"]),
    (
        "ms",
        &[
            "autovacuum_vacuum_cost_delay",
            "bgwriter_delay",
            "client_connection_check_interval",
            "deadlock_timeout",
            "idle_in_transaction_session_timeout",
            "idle_session_timeout",
            "lock_timeout",
            "log_autovacuum_min_duration",
            "log_autoanalyze_min_duration",
            "log_min_duration_sample",
            "log_min_duration_statement",
            "log_startup_progress_interval",
            "max_standby_archive_delay",
            "max_standby_streaming_delay",
            "recovery_min_apply_delay",
            "statement_timeout",
            "tcp_user_timeout",
            "transaction_timeout",
            "vacuum_cost_delay",
            "wal_receiver_timeout",
            "wal_retrieve_retry_interval",
            "wal_sender_timeout",
            "wal_writer_delay",
        ],
    ),
    (
        "s",
        &[
            "archive_timeout",
            "authentication_timeout",
            "autovacuum_naptime",
            "checkpoint_timeout",
            "checkpoint_warning",
            "idle_replication_slot_timeout",
            "post_auth_delay",
            "pre_auth_delay",
            "tcp_keepalives_idle",
            "tcp_keepalives_interval",
            "wal_receiver_status_interval",
        ],
    ),
];

pub fn of_parameter(name: &str) -> Option<&'static str> {
    PARAMETERS.iter().find(|(_, names)| names.contains(&name)).map(|(unit, _)| *unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_as_postgresql_reads_them() {
        let table: &[(&str, Option<&str>, Option<i64>)] = &[
            ("1", None, Some(1)),
            (" -0x7f ", None, Some(-127)),
            ("0644", None, Some(420)),
            ("09", None, None),
            ("0X1F", None, Some(31)),
            ("0x10MB", Some("kB"), Some(16384)),
            ("010s", Some("ms"), Some(8000)),
            ("010.", None, Some(10)),
            (".", None, None),
            ("12kB", Some("8kB"), Some(2)),
            ("1.5", None, Some(2)),
            ("2.5", None, Some(2)),
            (".9", None, Some(1)),
            ("1e3", None, Some(1000)),
            ("9223372036854775807", None, Some(i64::MAX)),
            ("1MB", None, None),
            ("1 MB", Some("kB"), Some(1024)),
            ("1TB", Some("GB"), None),
            ("1mb", Some("kB"), None),
            ("16MB", Some("8kB"), Some(2048)),
            ("512MB", Some("16MB"), Some(32)),
            ("1.5min", Some("s"), Some(90)),
            ("1s", Some("min"), Some(0)),
            ("10500us", Some("ms"), Some(10)),
            ("30min", Some("s"), Some(1800)),
            ("on", None, None),
            ("", None, None),
        ];
        for (text, base, expected) in table {
            assert_eq!(integer(text, *base), *expected, "{text:?} in {base:?}");
        }
    }

    #[test]
    fn reals_with_units() {
        assert_eq!(real("1.5", None), Some(1.5));
        assert_eq!(real("2ms", Some("ms")), Some(2.0));
        assert_eq!(real("2.5s", Some("ms")), Some(2500.0));
        assert_eq!(real("x", None), None);
        assert_eq!(real("010", None), Some(10.0));
        assert_eq!(real("0x10", None), Some(16.0));
    }

    #[test]
    fn booleans_may_be_abbreviated_unless_that_is_ambiguous() {
        for (texts, expected) in [
            (["ON", "t", "Ye", "1"], Some(true)),
            (["of", "F", "n", "0"], Some(false)),
            (["o", "", "onn", " on"], None),
        ] {
            assert_eq!(texts.map(boolean), [expected; 4], "{texts:?}");
        }
    }

    #[test]
    fn numbers_are_printed_in_the_largest_exact_unit() {
        assert_eq!(with_unit(16384, "8kB").as_deref(), Some("128MB"));
        assert_eq!(with_unit(300, "s").as_deref(), Some("5min"));
        assert_eq!(with_unit(1025, "kB").as_deref(), Some("1025kB"));
        assert_eq!(with_unit(-1, "ms"), None);
        assert_eq!(with_unit(100, ""), None);
    }
}

//! Reads `ttl`, `loop_wait` and `retry_timeout`, and enforces `loop_wait + 2*retry_timeout <= ttl`.
//!
//! The rule is Patroni's: its leader renews the lock every `loop_wait`, and may spend `retry_timeout` on the DCS and
//! again on PostgreSQL. If that takes longer than `ttl`, the lock expires while the leader is still retrying.
//! `loop_wait` is shortened first, and `retry_timeout` only if that is not enough. Whole seconds give the same result
//! as in Patroni. Unlike Patroni, Tamada also accepts fractions and smaller values, down to the minimum of the DCS.

use std::fmt;
use std::time::Duration;

use serde_json::Value;
use tamada_model::Document;
use tamada_model::document::scalar_text;

use crate::error::{Location, ValidationError};
use crate::rows::{Row, Timer, row};

/// The values in force.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    pub ttl: Duration,
    pub loop_wait: Duration,
    pub retry_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        let default = |row: Row| row.whole_seconds(&Document::new());
        Self {
            ttl: default(row!("ttl")),
            loop_wait: default(row!("loop_wait")),
            retry_timeout: default(row!("retry_timeout")),
        }
    }
}

/// Longer times would overflow the arithmetic on deadlines.
pub const MAX_SECONDS: f64 = 1e9;

/// Milliseconds, printed as seconds: `5`, `0.5`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Millis(u64);

impl Millis {
    fn of_seconds(seconds: f64) -> Self {
        Self((seconds * 1000.0).round() as u64)
    }

    fn is_whole(self) -> bool {
        self.0.is_multiple_of(1000)
    }

    fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0 as f64 / 1000.0)
    }
}

/// Reads the three settings from a dynamic configuration and adjusts them, with a warning for each adjustment. A value
/// that is not a number is an error.
pub fn timing(dynamic: &Document, dcs: Option<&str>) -> Result<(Timing, Vec<String>), Vec<ValidationError>> {
    let mut warnings = Vec::new();
    let mut errors = Vec::new();
    let mut read = |row: Row, timer: Timer| match seconds(dynamic, row) {
        Some(value) => at_least(row.path, value, timer.min(dcs), &mut warnings),
        None => {
            errors.push(not_a_number(row.path));
            Millis(0)
        }
    };
    let loop_wait = read(row!("loop_wait"), Timer::LoopWait);
    let retry_timeout = read(row!("retry_timeout"), Timer::RetryTimeout);
    let ttl = read(row!("ttl"), Timer::Ttl);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok((fit_into_ttl(ttl, loop_wait, retry_timeout, &mut warnings), warnings))
}

fn not_a_number(key: &str) -> ValidationError {
    let problem = "is not a number of seconds".to_owned();
    ValidationError { path: key.to_owned(), location: Some(Location::Dynamic), problem }
}

fn seconds(dynamic: &Document, row: Row) -> Option<f64> {
    let value = match dynamic.get(row.path) {
        None | Some(Value::Null) => return row.default_text().parse().ok(),
        Some(Value::Bool(flag)) => return Some(f64::from(u8::from(*flag))),
        Some(value) => scalar_text(value).trim().parse::<f64>().ok()?,
    };
    (value.is_finite() && value < MAX_SECONDS).then_some(value.max(0.0))
}

fn at_least(key: &str, value: f64, min: f64, warnings: &mut Vec<String>) -> Millis {
    let (value, min) = (Millis::of_seconds(value), Millis::of_seconds(min));
    if value < min {
        warnings.push(format!("{key}={value} can't be smaller than {min}, adjusting..."));
        return min;
    }
    value
}

fn fit_into_ttl(ttl: Millis, loop_wait: Millis, retry_timeout: Millis, warnings: &mut Vec<String>) -> Timing {
    let timing = |loop_wait: Millis, retry_timeout: Millis| Timing {
        ttl: ttl.duration(),
        loop_wait: loop_wait.duration(),
        retry_timeout: retry_timeout.duration(),
    };
    if loop_wait.0 + 2 * retry_timeout.0 <= ttl.0 {
        return timing(loop_wait, retry_timeout);
    }
    let rule = format!("Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl={ttl}");
    // `loop_wait` is not shortened below 1 s, unless `ttl` is under 2 s.
    let shortest = loop_wait.min(Millis(1000)).min(Millis(ttl.0 / 2));
    if shortest.0 + 2 * retry_timeout.0 > ttl.0 {
        let shorter = half_of_rest(ttl, shortest);
        warnings.push(format!(
            "{rule}. Adjusting loop_wait from {loop_wait} to {shortest} and retry_timeout from {retry_timeout} to {shorter}"
        ));
        return timing(shortest, shorter);
    }
    let rest = Millis(ttl.0 - 2 * retry_timeout.0);
    warnings.push(format!("{rule} and retry_timeout={retry_timeout}. Adjusting loop_wait from {loop_wait} to {rest}"));
    timing(rest, retry_timeout)
}

/// Half of `ttl - loop_wait`. If both are whole seconds, the result is rounded down to whole seconds, unless that gives
/// 0.
fn half_of_rest(ttl: Millis, loop_wait: Millis) -> Millis {
    let rest = ttl.0 - loop_wait.0;
    match rest / 2000 * 1000 {
        whole if whole > 0 && ttl.is_whole() && loop_wait.is_whole() => Millis(whole),
        _ => Millis(rest / 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(document: Value) -> Result<(f64, f64, f64, Vec<String>), Vec<ValidationError>> {
        read_for("etcd3", document)
    }

    fn read_for(dcs: &str, document: Value) -> Result<(f64, f64, f64, Vec<String>), Vec<ValidationError>> {
        let Value::Object(document) = document else { panic!("not an object") };
        let (t, warnings) = timing(&document, Some(dcs))?;
        Ok((t.ttl.as_secs_f64(), t.loop_wait.as_secs_f64(), t.retry_timeout.as_secs_f64(), warnings))
    }

    #[test]
    fn whole_seconds_match_patroni() {
        // ttl, loop_wait, retry_timeout → loop_wait, retry_timeout
        let table = [
            ((30, 10, 10), (10.0, 10.0)),
            ((20, 10, 10), (1.0, 9.0)),
            ((21, 10, 10), (1.0, 10.0)),
            ((30, 20, 10), (10.0, 10.0)),
            ((30, 10, 20), (1.0, 14.0)),
            ((5, 1, 2), (1.0, 2.0)),
            ((5, 10, 10), (1.0, 2.0)),
            ((2, 10, 10), (1.0, 0.5)),
        ];
        for ((ttl, loop_wait, retry), expected) in table {
            let (_, l, r, _) = read(json!({"ttl": ttl, "loop_wait": loop_wait, "retry_timeout": retry})).unwrap();
            assert_eq!((l, r), expected, "{ttl} {loop_wait} {retry}");
        }
    }

    #[test]
    fn whole_seconds_match_patroni_for_all_combinations() {
        for (ttl, loop_wait, retry) in (20..45).flat_map(|t| (1..32).flat_map(move |l| (3..24).map(move |r| (t, l, r))))
        {
            let expected = match () {
                () if 1 + 2 * retry > ttl => (1, (ttl - 1) / 2),
                () if loop_wait + 2 * retry > ttl => (ttl - 2 * retry, retry),
                () => (loop_wait, retry),
            };
            let (_, l, r, _) = read(json!({"ttl": ttl, "loop_wait": loop_wait, "retry_timeout": retry})).unwrap();
            assert_eq!((l, r), (f64::from(expected.0), f64::from(expected.1)), "{ttl} {loop_wait} {retry}");
        }
    }

    #[test]
    fn fractions_are_adjusted_too() {
        assert_eq!(read(json!({"ttl": 2, "loop_wait": 0.2, "retry_timeout": 0.8})).unwrap(), (2.0, 0.2, 0.8, vec![]));
        let (_, l, r, warnings) = read(json!({"ttl": "2.5", "loop_wait": 0.5, "retry_timeout": 3})).unwrap();
        assert_eq!((l, r), (0.5, 1.0));
        assert_eq!(
            warnings,
            ["Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl=2.5. \
              Adjusting loop_wait from 0.5 to 0.5 and retry_timeout from 3 to 1"]
        );
    }

    #[test]
    fn the_embedded_store_allows_shorter_timeouts() {
        let brief = || json!({"ttl": 0.5, "loop_wait": 0.1, "retry_timeout": 0.2});
        assert_eq!(read_for("raft", brief()).unwrap(), (0.5, 0.1, 0.2, vec![]));
        let (ttl, l, r, warnings) = read_for("etcd3", brief()).unwrap();
        assert_eq!((ttl, l, r, warnings.len()), (2.0, 0.1, 0.3, 2));
        let (ttl, l, r, warnings) = read_for("raft", json!({"ttl": 0.3, "loop_wait": 1, "retry_timeout": 1})).unwrap();
        assert_eq!((ttl, l, r), (0.5, 0.25, 0.125));
        assert_eq!(
            warnings,
            [
                "ttl=0.3 can't be smaller than 0.5, adjusting...",
                "Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl=0.5. \
                 Adjusting loop_wait from 1 to 0.25 and retry_timeout from 1 to 0.125",
            ]
        );
    }

    #[test]
    fn adjustments_use_patronis_warnings() {
        let (ttl, l, r, warnings) = read(json!({"ttl": 1, "loop_wait": 0, "retry_timeout": 0.1})).unwrap();
        assert_eq!((ttl, l, r), (2.0, 0.1, 0.3));
        assert_eq!(
            warnings,
            [
                "loop_wait=0 can't be smaller than 0.1, adjusting...",
                "retry_timeout=0.1 can't be smaller than 0.3, adjusting...",
                "ttl=1 can't be smaller than 2, adjusting...",
            ]
        );
        let (.., warnings) = read(json!({"ttl": 30, "loop_wait": 15})).unwrap();
        assert_eq!(
            warnings,
            ["Violated the rule \"loop_wait + 2*retry_timeout <= ttl\", where ttl=30 and retry_timeout=10. \
              Adjusting loop_wait from 15 to 10"]
        );
    }

    #[test]
    fn a_value_that_is_not_a_number_is_an_error() {
        assert_eq!(read(json!({"ttl": "soon", "loop_wait": "1s"})).unwrap_err().len(), 2);
        assert_eq!(read(json!({"ttl": [30]})).unwrap_err()[0].path, "ttl");
        assert_eq!(read(json!({"ttl": " 30 "})).unwrap().0, 30.0);
    }
}

//! The options of the random mode, which `scripts/chaos.sh` passes as `TAMADA_CHAOS_*` variables.

use std::fmt;
use std::time::Duration;

/// Each client has a million row numbers, and writes at most 200 rows per second.
const MAX_MINUTES: f64 = 80.0;

#[derive(PartialEq, Debug)]
pub struct Options {
    pub seed: u64,
    pub duration: Duration,
    pub mode: &'static str,
    pub is_strict: bool,
    pub fast_failover: bool,
}

impl Options {
    pub fn from_environment() -> Result<Self, String> {
        Self::parse(|name| std::env::var(format!("TAMADA_CHAOS_{name}")).unwrap_or_default())
    }

    /// An empty value stands for the default.
    fn parse(variable: impl Fn(&str) -> String) -> Result<Self, String> {
        let invalid = |name: &str, expected: &str| format!("{name}={} is invalid: expected {expected}", variable(name));
        let seed = match variable("SEED").as_str() {
            "" => fastrand::u64(..1_000_000),
            text => text.parse().map_err(|_| invalid("SEED", "a whole number"))?,
        };
        let minutes = match variable("MINUTES").as_str() {
            "" => 5.0,
            text => (text.parse().ok().filter(|minutes| *minutes > 0.0 && *minutes <= MAX_MINUTES))
                .ok_or_else(|| invalid("MINUTES", &format!("a number above 0 and up to {MAX_MINUTES}")))?,
        };
        let mode = match variable("SYNC").as_str() {
            "off" => "off",
            "on" => "on",
            "" | "quorum" => "quorum",
            _ => return Err(invalid("SYNC", "off, on or quorum")),
        };
        let switch = |name: &str| match variable(name).as_str() {
            "" | "0" => Ok(false),
            "1" if mode != "off" => Ok(true),
            _ => Err(invalid(name, "0, or 1 with a synchronous mode")),
        };
        let (is_strict, fast_failover) = (switch("STRICT")?, switch("FAST")?);
        Ok(Self { seed, duration: Duration::from_secs_f64(minutes * 60.0), mode, is_strict, fast_failover })
    }

    pub fn is_synchronous(&self) -> bool {
        self.mode != "off"
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (minutes, strict) = (self.duration.as_secs_f64() / 60.0, u8::from(self.is_strict));
        let fast = if self.fast_failover { " FAST=1" } else { "" };
        write!(f, "SEED={} MINUTES={minutes} SYNC={} STRICT={strict}{fast}", self.seed, self.mode)
    }
}

#[test]
fn variables_are_read_and_checked() {
    let parse = |line: &str| {
        let value = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        Options::parse(|name| value(name).unwrap_or_default().to_owned()).map(|options| options.to_string())
    };
    assert_eq!(parse("SEED=7").as_deref(), Ok("SEED=7 MINUTES=5 SYNC=quorum STRICT=0"));
    let line = "SEED=1 MINUTES=0.5 SYNC=on STRICT=1 FAST=1";
    assert_eq!(parse(line).as_deref(), Ok(line));
    for bad in ["SEED=-1", "MINUTES=0", "MINUTES=NaN", "MINUTES=81", "SYNC=yes", "STRICT=yes"] {
        assert!(parse(bad).expect_err(bad).starts_with(&format!("{bad} is invalid")), "{bad}");
    }
    assert!(parse("SYNC=off STRICT=1").is_err());
}

//! Compares parameter values by meaning, not by spelling: `128MB` equals `16384` blocks.

use std::path::{Component, Path, PathBuf};

use tamada_model::units::{self, boolean, integer, real};

/// One row of `pg_settings`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Setting {
    pub name: String,
    pub value: String,
    pub unit: Option<String>,
    pub kind: String,
    pub context: String,
    pub source: String,
    pub boot_value: String,
    pub range: Option<(f64, f64)>,
}

impl Setting {
    pub fn has_value(&self, other: &str) -> bool {
        self.equal(&self.value, other)
    }

    pub fn equal(&self, a: &str, b: &str) -> bool {
        let unit = self.unit.as_deref();
        match self.kind.as_str() {
            "bool" => both_equal(boolean(a), boolean(b)),
            "integer" => both_equal(integer(a, unit), integer(b, unit)),
            "real" => both_equal(real(a, unit), real(b, unit)),
            "enum" => a.eq_ignore_ascii_case(b) || both_equal(boolean(a), boolean(b)),
            _ if PATHS.contains(&self.name.as_str()) => normal_path(a) == normal_path(b),
            _ => a == b,
        }
    }

    /// Whether a number or boolean is valid. The rules of an extension's parameter are known only to the running server.
    pub fn accepts(&self, value: &str) -> bool {
        let in_range = |number: f64| self.range.is_none_or(|(min, max)| (min..=max).contains(&number));
        match self.kind.as_str() {
            "bool" => boolean(value).is_some(),
            "integer" => integer(value, self.unit.as_deref()).is_some_and(|number| in_range(number as f64)),
            "real" => real(value, self.unit.as_deref()).is_some_and(in_range),
            _ => true,
        }
    }

    /// As `SHOW` would print it.
    pub fn pretty(&self, value: &str) -> String {
        let unit = self.unit.as_deref();
        let shown = match self.kind.as_str() {
            "integer" if is_file_mode(&self.name) => integer(value, None).map(|mode| format!("{mode:04o}")),
            "integer" => Some(units::pretty(value, unit)),
            "bool" | "enum" => boolean(value).map(|on| if on { "on" } else { "off" }.to_owned()),
            _ => None,
        };
        shown.unwrap_or_else(|| value.to_owned())
    }

    pub fn needs_restart(&self) -> bool {
        self.context == "postmaster"
    }
}

/// The server shows these in a normal form, not as they were written.
const PATHS: [&str; 3] = ["hba_file", "ident_file", "external_pid_file"];

fn normal_path(text: &str) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in std::path::absolute(text).as_deref().unwrap_or(Path::new(text)).components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

pub(crate) fn is_file_mode(name: &str) -> bool {
    ["unix_socket_permissions", "log_file_mode"].contains(&name)
}

fn both_equal<T: PartialEq>(a: Option<T>, b: Option<T>) -> bool {
    a.is_some() && a == b
}

/// `wal_buffers = -1` means 1/32 of `shared_buffers`, at least 8 blocks and at most one segment. All values are in
/// blocks.
pub(crate) fn automatic_wal_buffers(shared_buffers: i64, segment_blocks: i64) -> i64 {
    (shared_buffers / 32).max(8).min(segment_blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(kind: &str, value: &str, unit: Option<&str>) -> Setting {
        Setting { value: value.into(), unit: unit.map(str::to_owned), kind: kind.into(), ..Setting::default() }
    }

    #[test]
    fn different_spellings_of_a_value_are_equal() {
        assert!(setting("integer", "16384", Some("8kB")).has_value("128MB"));
        assert!(setting("integer", "0700", None).has_value("448"));
        assert!(setting("bool", "on", None).has_value("True"));
        assert!(setting("bool", "off", None).has_value("of"));
        assert!(setting("enum", "on", None).has_value("true"));
        assert!(setting("enum", "replica", None).has_value("REPLICA"));
        assert!(setting("real", "0.5", None).has_value("0.50"));
        assert!(Setting { name: "hba_file".into(), ..setting("string", "/a/hba", None) }.has_value("/a/b/..//hba"));
        assert!(!setting("integer", "100", None).has_value("many"));
        assert!(!setting("string", "a", None).has_value("A"));
        assert_eq!(setting("integer", "16384", Some("8kB")).pretty("16384"), "128MB");
    }

    #[test]
    fn automatic_wal_buffers_have_bounds() {
        assert_eq!(automatic_wal_buffers(16384, 2048), 512);
        assert_eq!(automatic_wal_buffers(64, 2048), 8);
        assert_eq!(automatic_wal_buffers(1 << 20, 2048), 2048);
    }
}

//! `{major}` in `postgresql.bin_dir`.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crate::PgMajor;

const PLACEHOLDER: &str = "{major}";
const MAJORS: RangeInclusive<u32> = 13..=99;

pub fn has_placeholder(bin_dir: &Path) -> bool {
    bin_dir.to_str().is_some_and(|text| text.contains(PLACEHOLDER))
}

pub fn fill(bin_dir: &Path, major: PgMajor) -> PathBuf {
    bin_dir.to_str().map_or_else(|| bin_dir.to_owned(), |text| text.replace(PLACEHOLDER, &major.to_string()).into())
}

/// The version for a host without data: the preferred one if it is installed, or else the newest tested one, or else
/// the oldest untested one.
pub fn installed(bin_dir: &Path, preferred: Option<PgMajor>, has_server: impl Fn(&Path) -> bool) -> Option<PgMajor> {
    let (untested, tested): (Vec<_>, Vec<_>) = MAJORS.map(PgMajor::of).partition(|major| major.is_untested());
    let mut majors = preferred.into_iter().chain(tested.into_iter().rev()).chain(untested);
    majors.find(|major| has_server(&fill(bin_dir, *major)))
}

/// Puts the placeholder into a directory that is named as packages name it, and returns the version that it replaces.
pub fn generalize(bin_dir: &str) -> Option<(String, u32)> {
    let home = bin_dir.trim_end_matches('/').strip_suffix("/bin")?;
    let stem = home.trim_end_matches(|c: char| c.is_ascii_digit());
    let major = MAJORS.into_iter().find(|major| major.to_string() == home[stem.len()..])?;
    let name = stem.rsplit('/').next()?.trim_end_matches(['-', '_']);
    ["", "pg", "pgsql", "postgres", "postgresql"].contains(&name).then(|| (format!("{stem}{PLACEHOLDER}/bin"), major))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untested_version_is_the_last_choice() {
        let choice = |preferred, versions: &[&str]| {
            installed("{major}".as_ref(), preferred, |directory| versions.iter().any(|it| directory == Path::new(it)))
        };
        let [tested, untested] = [17, 98].map(|major| Some(PgMajor::of(major)));
        assert_eq!(choice(None, &["15", "17", "98"]), tested);
        assert_eq!(choice(untested, &["15", "17", "98"]), untested);
        assert_eq!(choice(None, &["98", "99"]), untested);
    }

    #[test]
    fn only_a_major_version_becomes_the_placeholder() {
        for directory in ["/usr/lib/postgresql/15/bin", "/usr/pgsql-15/bin/", "/usr/lib/postgresql15/bin"] {
            let (general, major) = generalize(directory).unwrap();
            assert!(has_placeholder(general.as_ref()) && major == 15);
            assert_eq!(fill(general.as_ref(), PgMajor::of(15)), Path::new(directory));
        }
        for directory in ["/usr/bin", "/opt/pg-15.18/bin", "/srv/host42/bin", "/opt/015/bin", "/opt/{major}/bin", ""] {
            assert_eq!(generalize(directory), None, "{directory}");
        }
    }
}

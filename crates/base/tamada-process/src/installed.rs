//! Finds the directories of this host that have PostgreSQL's server programs.

use std::fs;
use std::path::{Path, PathBuf};

use tamada_model::PgMajor;

/// Where packages put each major version: a directory, and what precedes the number in the name of its entry.
const PACKAGED: [(&str, &str); 3] = [("/usr/lib/postgresql", ""), ("/usr", "pgsql-"), ("/usr/lib", "postgresql")];

/// The first of [`bin_dirs`].
pub fn newest_bin_dir() -> Option<PathBuf> {
    bin_dirs().into_iter().next()
}

/// The tested packaged versions, newest first, then those in `PATH`, and then the untested packaged ones.
pub fn bin_dirs() -> Vec<PathBuf> {
    let mut packaged: Vec<_> =
        PACKAGED.iter().flat_map(|(parent, prefix)| versions(Path::new(parent), prefix)).collect();
    packaged.sort();
    let untested = packaged.split_off(packaged.partition_point(|(major, _)| !major.is_untested()));
    let directory = |(_, directory)| directory;
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&search_path).filter(|path| path.is_absolute() && has_server(path));
    packaged.into_iter().rev().map(directory).chain(in_path).chain(untested.into_iter().map(directory)).collect()
}

fn versions(parent: &Path, prefix: &str) -> Vec<(PgMajor, PathBuf)> {
    let version = |entry: fs::DirEntry| {
        let major: u16 = entry.file_name().to_str()?.strip_prefix(prefix)?.parse().ok()?;
        Some((PgMajor::of(major.into()), entry.path().join("bin"))).filter(|(_, directory)| has_server(directory))
    };
    fs::read_dir(parent).into_iter().flatten().flatten().filter_map(version).collect()
}

/// A client package has the same directory, without these two.
pub fn has_server(directory: &Path) -> bool {
    ["postgres", "initdb"].iter().all(|program| directory.join(program).is_file())
}

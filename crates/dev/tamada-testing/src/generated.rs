//! Compares a file of the repository with the text that the code generates for it.

use std::path::{Path, PathBuf};

/// The file with this path, which is relative to the repository's root.
pub fn repository_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(name)
}

/// Fails unless the [`repository_file`] has this text. If `UPDATE_DOCS` is set, it writes the file instead.
#[track_caller]
pub fn assert_generated(name: &str, text: &str) {
    let path = repository_file(name);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(path, text).expect("the file is writable");
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|stored| stored == text);
    let package = std::env::var("CARGO_PKG_NAME").map_or("--workspace".to_owned(), |name| format!("-p {name}"));
    assert!(is_current, "{name} is stale; regenerate it with: UPDATE_DOCS=1 cargo test {package}");
}

//! What the clusters of one run share, because each would take a second to make it: a copy of the binary, and the
//! result of initdb. The scripts name a directory for that. Without it, each cluster makes its own.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::pg_bin;

fn directory() -> Option<PathBuf> {
    std::env::var_os("TAMADA_TEST_SHARED").map(PathBuf::from)
}

pub fn provide_binary(base: &Path) {
    if directory().is_none_or(|shared| fs::hard_link(shared.join("tamada"), base.join("tamada")).is_err()) {
        copy_binary(base);
    }
}

/// Gives a cluster a binary of its own, which the test may change.
pub fn copy_binary(base: &Path) {
    // Copied by `cp`: a child forked by another test could inherit a descriptor open for writing, and exec would fail
    // with ETXTBSY.
    let mut copy = Command::new("cp");
    copy.args(["--remove-destination", env!("CARGO_BIN_EXE_tamada")]).arg(base.join("tamada"));
    assert!(copy.status().expect("cp is installed").success(), "the binary was built");
}

/// Installs `initdb-once.sh`, and returns its path. The clusters of a test have different numbers, and so get
/// different system identifiers.
pub fn provide_initdb(base: &Path, number: u32) -> Option<PathBuf> {
    let template = directory()?.join(format!("initdb-{number}"));
    symlink(template, base.join("initdb.template")).expect("the test directory is writable");
    symlink(pg_bin().join("initdb"), base.join("initdb.real")).expect("the test directory is writable");
    tamada_testing::write_script(&base.join("initdb"), include_str!("initdb-once.sh"));
    Some(base.join("initdb"))
}

//! A private installation of PostgreSQL with a stand-in for the Citus extension.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::pg_bin;

/// The programs in `TAMADA_TEST_CITUS_BIN`, which have real Citus, or else those of a new installation below `root`.
pub fn bin_dir(root: &Path) -> PathBuf {
    std::env::var_os("TAMADA_TEST_CITUS_BIN").map_or_else(|| install(root), PathBuf::from)
}

/// PostgreSQL finds its directories relative to its programs. So those are copied, and all other files are links.
fn install(root: &Path) -> PathBuf {
    let mirror = |directory: &str, how: &str| {
        let output = Command::new(pg_bin().join("pg_config")).arg(directory).output().expect("pg_config is installed");
        let source = String::from_utf8(output.stdout).unwrap().trim().to_owned();
        let target = root.join(source.trim_start_matches('/'));
        fs::create_dir_all(&target).unwrap();
        assert!(Command::new("cp").args([how, "-T", &source]).arg(&target).status().unwrap().success());
        target
    };
    // A write through a link would change a real Citus on this machine.
    let unlinked = |path: PathBuf| {
        let _ = fs::remove_file(&path);
        path
    };
    let (libraries, extensions) = (mirror("--pkglibdir", "-RsL"), mirror("--sharedir", "-RsL").join("extension"));
    // Any library that does nothing when it is preloaded will do.
    std::os::unix::fs::symlink("dblink.so", unlinked(libraries.join("citus.so"))).unwrap();
    fs::write(unlinked(extensions.join("citus.control")), "default_version = '0'\nschema = pg_catalog\n").unwrap();
    fs::write(extensions.join("citus--0.sql"), include_str!("stand_in.sql")).unwrap();
    mirror("--bindir", "-RL")
}

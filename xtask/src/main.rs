//! Development commands for this repository, run as `cargo xtask`.

mod tidy;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a directory of the workspace");
    match std::env::args().nth(1).as_deref() {
        Some("tidy") => tidy::run(root),
        Some(_) | None => {
            eprintln!("usage: cargo xtask tidy    check crate dependencies, documentation links and file sizes");
            ExitCode::from(2)
        }
    }
}

//! Development commands for this repository, run as `cargo xtask`.

mod cpu_time;
mod tidy;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a directory of the workspace");
    let mut arguments = std::env::args_os().skip(1);
    match (arguments.next(), arguments.next()) {
        (Some(command), None) if command == "tidy" => tidy::run(root),
        (Some(command), Some(program)) if command == "cpu-time" => cpu_time::run(program, arguments),
        (_, _) => {
            eprintln!("usage: cargo xtask tidy                check crate dependencies, links and file sizes");
            eprintln!("       cargo xtask cpu-time PROGRAM …  print the CPU time of a test and all that it starts");
            ExitCode::from(2)
        }
    }
}

//! The `tamada-sim` program: simulates clusters under random faults, and replays any run from its seed.

use std::process::ExitCode;

mod command;

/// A run allocates many short-lived values. With the system allocator it takes a sixth longer.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match command::Command::read(&words) {
        Ok(command) => command.run(),
        Err(wrong) => {
            eprintln!("{wrong}\n\n{}", command::HELP);
            ExitCode::from(2)
        }
    }
}

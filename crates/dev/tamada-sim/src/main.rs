//! The `tamada-sim` program: simulates clusters under random faults, and replays any run from its seed.

use std::process::ExitCode;

mod command;

/// A run allocates many short-lived values. With the system allocator it takes a sixth longer.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    command::main()
}

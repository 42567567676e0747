//! Gives PostgreSQL and scripts the limit on open files that the agent was started with.
//!
//! The router raises the agent's soft limit. A program that uses `select` fails on descriptors above 1023, and relies
//! on the usual limit to never get one.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

static ORIGINAL: OnceLock<Rlimit> = OnceLock::new();

/// Records the current limit on open files as the one for child programs. Call it before anything raises the limit.
pub fn remember_file_limit() {
    ORIGINAL.get_or_init(|| getrlimit(Resource::Nofile));
}

pub fn restore_in(command: &mut Command) {
    let now = getrlimit(Resource::Nofile);
    // Another hard limit means that an operator has set both with prlimit.
    let raised = |original: &&Rlimit| original.maximum == now.maximum && original.current != now.current;
    if let Some(&original) = ORIGINAL.get().filter(raised) {
        // SAFETY: setrlimit between fork and exec is a plain system call.
        unsafe { command.pre_exec(move || Ok(setrlimit(Resource::Nofile, original)?)) };
    }
}

//! The operator's commands: `tamadactl`, `tamada ctl`, and `patronictl` by link (ctl.md).
//!
//! Reads clusters straight from the store, acts through the members' REST APIs, and writes to the store only where no
//! member could do it. Decides nothing about clusters: whatever is wanted is a request that members check themselves.

mod cli;
mod clock;
mod commands;
mod console;
mod context;
mod env;
mod failure;
mod format;
mod log;
mod members;
mod outcome;
mod password;
mod roles;
mod selection;
mod setup;
mod store;
mod table;
mod topology;

use std::ffi::OsString;
use std::process::ExitCode;

pub use console::Console;
pub use env::Env;
pub use password::HiddenInput;

use cli::Heard;
use context::{ChildHasTerminal, Context};
use failure::Failure;
use setup::Setup;

/// Does what the command line says. `args` are the words behind the program's name, `prog` is that name as usage lines
/// shall show it: `tamadactl`, `patronictl`, `tamada ctl`.
pub fn main(args: Vec<OsString>, prog: &str) -> ExitCode {
    let words: Vec<String> = args.into_iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let env = Env::of_this_process();
    log::install(&env);
    let code = run(&words, prog, env, Console::of_this_process());
    ExitCode::from(code)
}

/// As [`main`], in surroundings and on a console of the caller's choice. Returns the exit code.
pub fn run(words: &[String], prog: &str, env: Env, mut console: Console) -> u8 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            console.print_error(&format!("Error: {error}"));
            return 1;
        }
    };
    let code = runtime.block_on(execute(words, prog, env, console));
    // A thread may still wait for an answer that nobody will give.
    runtime.shutdown_background();
    code
}

async fn execute(words: &[String], prog: &str, env: Env, mut console: Console) -> u8 {
    let (ctx, command, args) = match prepare(words, prog, &env) {
        Ok(Heard::Said(said)) => said,
        Ok(Heard::Help(page)) => {
            console.print(page);
            return finish(&mut console, Ok(()));
        }
        Err(failure) => return finish(&mut console, Err(failure)),
    };
    let child_has_terminal = ChildHasTerminal::default();
    let mut ctx = Context::new(prog, console, env, ctx, child_has_terminal.clone());
    let outcome = tokio::select! {
        outcome = commands::run(&mut ctx, command, &args) => outcome,
        () = interrupted(&child_has_terminal) => Err(Failure::Aborted),
    };
    finish(&mut ctx.console, outcome)
}

/// Ends when the operator interrupts us, and not some program that we have given the terminal to.
async fn interrupted(child_has_terminal: &ChildHasTerminal) {
    // Without a way to hear of interrupts they end this process as they end any other.
    while tokio::signal::ctrl_c().await.is_ok() {
        if !child_has_terminal.get() {
            return;
        }
    }
    std::future::pending().await
}

type Said = (Setup, &'static cli::CommandSpec, cli::Args);

/// The command line and the configuration, in the order in which their mistakes are told.
fn prepare(words: &[String], prog: &str, env: &Env) -> Result<Heard<Said>, Failure> {
    let (global, command, rest) = match cli::global(prog, words)? {
        Heard::Said(said) => said,
        Heard::Help(page) => return Ok(Heard::Help(page)),
    };
    let setup = Setup::load(&global, env)?;
    match cli::subcommand(prog, command, &rest)? {
        Heard::Said(args) => Ok(Heard::Said((setup, command, args))),
        Heard::Help(page) => Ok(Heard::Help(page)),
    }
}

fn finish(console: &mut Console, outcome: Result<(), Failure>) -> u8 {
    console.flush();
    match outcome {
        Ok(()) => u8::from(console.is_broken()),
        Err(failure) => {
            failure.show(console);
            failure.exit_code()
        }
    }
}

//! The command-line tool: `tamadactl`, `tamada ctl`, or `patronictl` through a symbolic link.
//!
//! It reads cluster state directly from the DCS and acts through the members' REST APIs. It writes to the DCS only for
//! `edit-config`, `remove`, its claim, and when no member responds. Members validate every request themselves.

mod accept;
mod claim;
mod cli;
mod clock;
mod commands;
mod console;
mod context;
mod env;
mod failure;
mod first_line;
mod first_word;
mod follower;
mod format;
mod formation;
mod log;
mod members;
mod outcome;
mod report;
mod roles;
mod secrets;
mod selection;
mod setup;
mod store;
mod table;
mod topology;
mod watch;
mod wrap;

use std::ffi::OsString;
use std::process::ExitCode;

pub use cli::{definition, parse};
pub use commands::hba::migrate::MigratedCluster;
pub use console::Console;
pub use env::Env;

use cli::Invocation;
use context::{ChildHasTerminal, Context};
use failure::Failure;
use setup::Setup;

/// Runs the command line. `args` excludes the program name; `prog` is the name for usage lines: `tamadactl`,
/// `patronictl` or `tamada ctl`.
pub fn main(args: Vec<OsString>, prog: &str) -> ExitCode {
    let words: Vec<String> = args.into_iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let env = Env::of_this_process();
    log::install(&env);
    let code = run(&words, prog, env, Console::of_this_process());
    ExitCode::from(code)
}

/// Like [`main`], with the caller's environment and console. Returns the exit code.
pub fn run(words: &[String], prog: &str, env: Env, mut console: Console) -> u8 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            console.print_error(&format!("Error: {error}"));
            return 1;
        }
    };
    let code = runtime.block_on(execute(words, prog, env, console));
    // A thread may still be blocked reading standard input.
    runtime.shutdown_background();
    code
}

async fn execute(words: &[String], prog: &str, env: Env, mut console: Console) -> u8 {
    let width = tamada_config::help::Width(env.get("COLUMNS").and_then(|columns| columns.parse().ok()));
    let mut invocation = match cli::parse_for_screen(prog, words, width) {
        Ok(invocation) => invocation,
        Err(error) if error.use_stderr() => {
            console.report.is_json = cli::asks_for_report(prog, words);
            return finish(&mut console, Err(Failure::Usage(error.to_string().trim_end().to_owned())));
        }
        Err(help) => {
            console.print(help.to_string().trim_end());
            return finish(&mut console, Ok(()));
        }
    };
    console.report.needs_every_check = invocation.args.flag(cli::STRICT);
    if prog != cli::PATRONICTL {
        invocation.args = invocation.args.with_flag(cli::STRICT);
    }
    console.report.is_json = invocation.prints_report();
    console.report.is_strict = invocation.args.flag(cli::STRICT);
    let setup = match Setup::load(&invocation.args, &env) {
        Ok(setup) => setup,
        Err(failure) => return finish(&mut console, Err(failure)),
    };
    let child_has_terminal = ChildHasTerminal::default();
    let mut ctx = Context::new(prog, console, env, setup, child_has_terminal.clone());
    ctx.words = words.to_vec();
    let run = async {
        let Invocation { command, args } = first_word::resolve(&mut ctx, invocation).await?;
        // The future holds the state of the largest command, which is too much to move about on the stack.
        Box::pin(commands::run(&mut ctx, &command, &args)).await
    };
    let outcome = tokio::select! {
        outcome = run => outcome,
        () = interrupted(&child_has_terminal) => Err(Failure::Aborted),
    };
    let outcome = outcome.map_err(|failure| match failure {
        Failure::Aborted => ctx.if_interrupted.take().unwrap_or(failure),
        other => other,
    });
    let has_failed = outcome.is_err();
    let code = finish(&mut ctx.console, outcome);
    tokio::select! {
        () = claim::release(&mut ctx) => {}
        () = interrupted(&child_has_terminal) => {}
    }
    ctx.print_dcs_advice();
    // A secret of the DCS is an error of its own. Any other may be why the command has failed.
    let is_of_dcs = |path: &str| tamada_config::rows::DCS_SECTIONS.iter().any(|section| path.starts_with(section));
    ctx.console.print_warnings(ctx.setup.local().unread_secrets(|path| has_failed && !is_of_dcs(path)));
    code
}

/// Completes on Ctrl-C, unless an editor or pager has the terminal.
async fn interrupted(child_has_terminal: &ChildHasTerminal) {
    // If the signal handler cannot be installed, SIGINT keeps its default action.
    while tokio::signal::ctrl_c().await.is_ok() {
        if !child_has_terminal.get() {
            return;
        }
    }
    std::future::pending().await
}

fn finish(console: &mut Console, outcome: Result<(), Failure>) -> u8 {
    let verdict = console.report.verdict(&outcome);
    if let (Err(Failure::Already(state)), Ok(()), true) = (&outcome, &verdict, console.report.is_strict) {
        console.print(state);
    }
    console.print_report(&verdict);
    console.flush();
    match if console.report.is_strict { verdict } else { outcome } {
        Ok(()) if console.is_broken() => 1,
        Ok(()) => console.report.success_code,
        Err(failure) => {
            show(&failure, console);
            failure.exit_code()
        }
    }
}

fn show(failure: &Failure, console: &mut Console) {
    match failure {
        Failure::Usage(text) => console.print_error(text),
        Failure::Command(message) | Failure::Already(message) => console.print_wrapped(&format!("Error: {message}")),
        Failure::Reported | Failure::Critical => {}
        Failure::Aborted => console.print_error("Aborted!"),
    }
}

/// The reader and the writer of the declared state, for the properties in `tamada-fuzz`.
pub mod readers {
    pub use crate::commands::apply::file::{export, parse};
    pub use crate::commands::apply::merge::Merge;
}

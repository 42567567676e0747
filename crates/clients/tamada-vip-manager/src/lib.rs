//! `tamada vip`, also called `vip-manager`: keeps a virtual IP address on the host that a DCS key or a REST endpoint
//! names. It accepts the flags, variables and files of vip-manager's releases, and logs its well-known lines.
//!
//! ```text
//! settings ──► trigger ──► ownership ──► manager
//!              reads and   decides       changes an interface (tamada-vip),
//!              watches                   or a route at Hetzner
//! ```

mod check;
mod daemon;
mod http;
mod manager;
mod own_address;
mod ownership;
pub mod settings;
mod startup;
mod trigger;

use std::error::Error;
use std::ffi::OsString;
use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;

use daemon::{Daemon, Signals};
pub use settings::keys;
use settings::{Flags, Report, Settings};
use startup::Purpose;

/// As in vip-manager, every failure has exit code 1.
pub fn main(arguments: &[OsString], program: &str) -> ExitCode {
    let flags = match Flags::parse(arguments) {
        Ok(flags) => flags,
        Err(error) => {
            eprintln!("error parsing flags: {error}\n`{program} --help` lists the flags.");
            return ExitCode::FAILURE;
        }
    };
    if flags.is_on(keys::HELP) {
        print(settings::usage(program));
        return ExitCode::SUCCESS;
    }
    if flags.is_on(keys::VERSION) {
        print(concat!("version: ", env!("CARGO_PKG_VERSION"), " (Tamada)\ncommit:  none\ndate:    unknown"));
        return ExitCode::SUCCESS;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(4).build();
    let outcome = runtime.map_err(Box::from).and_then(|runtime| {
        let outcome = runtime.block_on(run(flags));
        runtime.shutdown_background();
        outcome
    });
    outcome.unwrap_or_else(|error| {
        eprintln!("could not start: {error}");
        ExitCode::FAILURE
    })
}

async fn run(flags: Flags) -> Result<ExitCode, Box<dyn Error>> {
    let exit_code = |is_success| if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if flags.is_on(keys::CHECK) {
        let (Some(settings), report) = load_and_print(&flags, Purpose::Check).await else {
            return Ok(ExitCode::FAILURE);
        };
        report.warnings.iter().for_each(|warning| print(format_args!("WARNING: {warning}")));
        return Ok(exit_code(check::run(&settings).await));
    }
    // From here on, a signal no longer kills the process and leaves an address behind.
    let signals = Signals::new()?;
    let (settings, report) = load_and_print(&flags, Purpose::Run).await;
    let Some(settings) = settings else {
        startup::release_leftovers(&report).await;
        return Ok(ExitCode::FAILURE);
    };
    let log = tamada_log::install_console(settings.is_verbose)?;
    report.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let outcome = Daemon::new(flags, log.clone()).run(settings, signals).await;
    if let Err(error) = &outcome {
        tracing::error!(critical = true, "{error}");
    }
    log.drain();
    Ok(exit_code(outcome.is_ok()))
}

/// Prints the settings, or why there are none. With settings, the warnings are left to the caller.
async fn load_and_print(flags: &Flags, purpose: Purpose) -> (Option<Settings>, Report) {
    let (settings, report) = startup::load(flags, purpose).await;
    report.notes.iter().for_each(print);
    if let Some(settings) = settings {
        print(settings.echo.trim_end());
        return (Some(settings), report);
    }
    report.warnings.iter().for_each(|warning| print(format_args!("WARNING: {warning}")));
    report.missing.iter().for_each(print);
    report.errors.iter().for_each(|error| eprintln!("{error}"));
    if !report.missing.is_empty() {
        eprintln!("one or more mandatory settings were not set");
    }
    (None, report)
}

/// Unlike `println!`, this does not panic if standard output is closed.
fn print(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

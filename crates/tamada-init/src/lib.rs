//! `tamada init`: generates the configuration, secrets and certificates of a new cluster, and installs them on a host.
//!
//! ```text
//! command line ──► Cluster ──► one directory per host ──copy──► install ──► /etc/tamada
//!                  checked     and `ca`, which stays            adds what only the host knows
//! ```
//!
//! Every command first plans all its files and then creates them together. A file that is replaced is kept as `NAME.old.N`.

mod adopt;
mod application;
mod authority;
mod backups;
mod change;
mod citus;
mod cli;
mod cluster;
mod error;
mod files;
mod generate;
pub mod generate_config;
mod host;
mod install;
mod migrate;
mod packages;
mod record;
mod render;
mod secrets_key;
mod sites;
mod successor;
mod system;
mod yaml_text;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use tamada_model::printable;

pub use adopt::Takeover;
pub use adopt::debian::debian_clusters;
pub use application::Application;
pub use cli::definition;
pub use error::Error;

/// Runs the command. `arguments` are those after `tamada init`.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    let matches = definition().no_binary_name(true).bin_name("tamada init").get_matches_from(arguments);
    let outcome = match matches.subcommand() {
        Some((cli::INSTALL, matches)) => install::run(&cli::install_options(matches)),
        Some((cli::UNINSTALL, matches)) => install::uninstall(&cli::config_dir(matches)),
        Some((cli::CLIENT, matches)) => change::client(&cli::directory(matches), &cli::clients(matches)),
        Some((cli::ADD, matches)) => change::add(&cli::directory(matches), &cli::addition(matches)),
        Some((cli::REPLACE, matches)) => change::replace(&cli::directory(matches), &cli::replacement(matches)),
        Some((cli::MIGRATE, matches)) => migrate::run(&cli::migrate_options(matches)),
        Some((cli::RENEW, matches)) => generate::renew(&cli::directory(matches), cli::output(matches)),
        None if let Some(adopt) = cli::adopt_options(&matches) => {
            adopt::run(cli::options(&matches), &adopt, cli::output(&matches))
        }
        Some(_) | None => generate::create(cli::options(&matches), cli::is_port_given(&matches), cli::output(&matches)),
    };
    match outcome {
        Ok(report) => {
            // The files exist even if the reader of the report has gone.
            let _ = writeln!(std::io::stdout(), "{}", printable(&report));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("Error: {}", printable(&error.to_string()));
            ExitCode::from(error.exit_code())
        }
    }
}

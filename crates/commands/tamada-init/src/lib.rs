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
mod recover;
mod render;
mod renew;
mod script;
mod secrets_key;
mod show;
mod sites;
mod successor;
mod yaml_text;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::ArgMatches;
use tamada_config::migration::RunningCluster;
use tamada_model::printable;

pub use adopt::Takeover;
pub use adopt::debian::debian_clusters;
pub use application::Application;
pub use cli::definition;
pub use error::Error;
pub use install::{interface_addresses, interface_networks};
use script::Script;

/// Runs the command. `arguments` are those after `tamada init`.
pub fn main(arguments: Vec<OsString>, cluster: &dyn RunningCluster) -> ExitCode {
    let mut script = Script { is_json: cli::asks_for_json(&arguments), ..Script::default() };
    let matches = match definition().no_binary_name(true).bin_name("tamada init").try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => {
            if error.use_stderr() {
                script.finish(Some(error.to_string().trim_end()));
            }
            error.exit()
        }
    };
    script.is_strict = cli::is_strict(&matches);
    match run(&matches, cluster, &mut script) {
        Ok(report) => {
            script.report(&report);
            script.finish(None);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("Error: {}", printable(&error.to_string()));
            script.finish(Some(&error.to_string()));
            ExitCode::from(error.exit_code())
        }
    }
}

/// Returns the report for the operator.
fn run(matches: &ArgMatches, cluster: &dyn RunningCluster, script: &mut Script) -> Result<String, Error> {
    match matches.subcommand() {
        Some((cli::INSTALL, matches)) => install::run(&cli::install_options(matches), script),
        Some((cli::UNINSTALL, matches)) => install::uninstall(&cli::config_dir(matches), script),
        Some((cli::CLIENT, matches)) => change::client(&cli::directory(matches), cli::clients(matches), script),
        Some((cli::ADD, matches)) => change::add(&cli::directory(matches), cli::addition(matches), script),
        Some((cli::REPLACE, matches)) => change::replace(&cli::directory(matches), cli::replacement(matches), script),
        Some((cli::FORGET, matches)) => change::forget(&cli::directory(matches), cli::forgotten(matches), script),
        Some((cli::SHOW, matches)) => show::run(&cli::directory(matches), script),
        Some((cli::MIGRATE, matches)) => migrate::run(&cli::migrate_options(matches), cluster, script),
        Some((cli::RENEW, matches)) => {
            renew::run(&cli::directory(matches), cli::renewal(matches), cli::output(matches), script)
        }
        Some((cli::RECOVER, matches)) => {
            recover::run(&cli::directory(matches), cli::config_dir(matches).as_ref(), cli::is_stolen(matches), script)
        }
        None if let Some(adopt) = cli::adopt_options(matches) => {
            adopt::run(cli::options(matches), &adopt, cli::output(matches), script)
        }
        Some(_) | None => {
            generate::create(cli::options(matches), cli::is_port_given(matches), cli::output(matches), script)
        }
    }
}

/// The readers of files, with their writers, for the properties in `tamada-fuzz`.
pub mod readers {
    pub use crate::adopt::debian::conf::setting;
    pub use crate::cluster::Cluster;
    pub use crate::record::{describe, describe_hosts, parse, parse_applications, parse_hosts};
    pub use crate::render::configuration;
}

//! `--validate-config`: runs the checks of a start, and changes nothing.
//!
//! The exit code is 1 if the agent would refuse to start, and 0 otherwise. Standard error gets the errors, the warnings
//! that the agent would log, and as notes what only Patroni's stricter schema objects to.

use std::path::Path;
use std::process::ExitCode;

use tamada_api::server::Listener;
use tamada_config::{CheckedConfig, Environment, ListenPorts, Problem};
use tamada_log as log;
use tamada_model::{DcsConfig, printable};
use tamada_postgres::Postgres;
use tamada_services::vip;

use crate::configuration::Configuration;
use crate::{runtime, tls_files};

pub fn run(path: Option<&Path>, ports: ListenPorts, print: bool) -> ExitCode {
    let (environment, _) = Environment::take_from_process();
    let local = match tamada_config::load(path, environment) {
        Ok(local) => local,
        Err(failure) => return runtime::fail(failure),
    };
    let (fatal, notes): (Vec<_>, Vec<_>) =
        tamada_config::validate(&local, ports).into_iter().partition(|problem| problem.is_fatal);
    let mut errors: Vec<_> = fatal.into_iter().map(|problem| problem.line).collect();
    let warnings = match Configuration::from_local(local.clone()) {
        Ok(configuration) => {
            // A port that was just reported as taken need not be reported again.
            let ports = if errors.is_empty() { ports } else { ListenPorts::MayBeTaken };
            let mut warnings = configuration.checked().warnings.clone();
            warnings.extend(tls_files::warnings(configuration.checked()));
            errors.extend(host_errors(configuration.checked(), ports, &mut warnings));
            warnings
        }
        Err(error) => {
            errors.push(error.to_string());
            Vec::new()
        }
    };
    errors.iter().for_each(|error| eprintln!("{}", printable(error)));
    warnings.iter().for_each(|warning| eprintln!("WARNING: {}", printable(warning)));
    notes.iter().for_each(|Problem { line, .. }| eprintln!("NOTE: {}", printable(line)));
    if !errors.is_empty() {
        return ExitCode::FAILURE;
    }
    if print {
        print!("{}", local.to_yaml());
    }
    ExitCode::SUCCESS
}

/// What a start would refuse on this host: the log, PostgreSQL's programs and data, the DCS client, the REST API.
/// Parameters that PostgreSQL refuses do not stop a start, and are added to `warnings`. So are missing Kubernetes
/// credentials outside a pod.
fn host_errors(checked: &CheckedConfig, ports: ListenPorts, warnings: &mut Vec<String>) -> Vec<String> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return vec![error.to_string()],
    };
    let errors = runtime.block_on(async {
        warnings.extend(tamada_postgres::Configurator::check_parameters(&checked.postgres).await);
        warnings.extend(vip::host_warnings(&checked.vip).await);
        let mut dcs_error = dcs_error(checked);
        // The file is often checked outside the pod whose credentials the agent will use.
        if matches!(&checked.dcs, DcsConfig::Kubernetes(kubernetes) if kubernetes.access.service.is_none()) {
            warnings.extend(dcs_error.take());
        }
        [
            log::check(&checked.log).err().map(|error| error.to_string()),
            Postgres::check_setup(&checked.postgres).await.err().map(|error| error.to_string()),
            dcs_error,
            restapi_error(checked, ports),
        ]
    });
    runtime.shutdown_background();
    errors.into_iter().flatten().collect()
}

fn dcs_error(checked: &CheckedConfig) -> Option<String> {
    // Opening the embedded store would write to its directory.
    let Some(raft) = checked.dcs.raft() else {
        return tamada_dcs_backends::open(&checked.dcs, checked.dcs_scope.clone()).err().map(|error| error.to_string());
    };
    let files = [("raft.cacert", &raft.tls.ca), ("raft.cert", &raft.tls.cert), ("raft.key", &raft.tls.key)];
    files.into_iter().find_map(|(key, file)| {
        let file = file.as_ref()?;
        std::fs::File::open(file).err().map(|error| format!("{key}: cannot read {}: {error}", file.display()))
    })
}

fn restapi_error(checked: &CheckedConfig, ports: ListenPorts) -> Option<String> {
    let mut restapi = checked.restapi.clone();
    if ports == ListenPorts::MayBeTaken {
        // Any free port shows whether the address and the certificates can be used.
        restapi.listen.1 = 0;
    }
    Listener::bind(&restapi).err().map(|error| error.to_string())
}

//! `tamada voter`: a voter of the embedded store without PostgreSQL. Two members and such a witness survive the loss of
//! any one of the three; two members alone do not.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use tamada_config::{Environment, LocalConfig, VoterSettings, check_for_voter, format_errors};
use tamada_core::Exit;
use tamada_log as log;
use tamada_process::runner::Runner;
use tamada_process::systemd;
use tamada_raft::VoterFailure;
use tamada_services::certificates;
use tamada_services::dcs::EmbeddedNode;

use crate::own_address::{self, Advertised, Gate};
use crate::runtime::{self, FatalError};
use crate::signals::{Signal, Signals};

/// `EX_CONFIG` of sysexits.h. The packaged unit does not restart the witness after this exit code.
const EXIT_SUPERSEDED: u8 = 78;

/// The voter's configuration, as read and as validated.
struct VoterConfig {
    local: LocalConfig,
    checked: VoterSettings,
}

pub fn run(path: Option<PathBuf>) -> ExitCode {
    match VoterConfig::load(path.as_deref()) {
        Ok(config_files) if let Some(directory) = config_files.directory_of_postgres() => runtime::fail(format!(
            "the voter must not run as root in {}, which the user postgres controls\nHint: run it with sudo -u postgres.",
            directory.display()
        )),
        Ok(config_files) => {
            let config = config_files.checked.log.clone();
            runtime::run_with_log(&config, |log| async { vote(config_files, log).await.map_err(fatal) })
        }
        Err(errors) => runtime::fail(errors),
    }
}

fn fatal(failure: VoterFailure) -> FatalError {
    match failure {
        VoterFailure::Superseded(reason) => FatalError::new(reason).with_exit_code(EXIT_SUPERSEDED),
        VoterFailure::Other(reason) => FatalError::new(reason),
    }
}

async fn vote(mut config_files: VoterConfig, log: log::Handle) -> Result<Exit, VoterFailure> {
    for line in &config_files.checked.warnings {
        tracing::warn!("{line}");
    }
    let mut signals = Signals::new().map_err(|error| VoterFailure::Other(error.to_string()))?;
    let (mut gate, runner) = (Gate::new(), Runner::default());
    while gate.is_closed(Advertised::of_witness(&config_files.checked.voter), own_address::TIMEOUT).await {
        // systemd would otherwise end the wait, and show a timeout instead of its reason.
        systemd::notify_ready();
        match tokio::time::timeout(Duration::from_secs(1), signals.next()).await {
            Err(_) => {}
            Ok(Signal::Reload) => config_files.reload(&log),
            Ok(Signal::Stop) => return Ok(Exit::Requested),
        }
    }
    let node = EmbeddedNode::start(&config_files.checked.raft).await?;
    Advertised::of_witness(&config_files.checked.voter).record_soon(&runner);
    tracing::info!("started the DCS node {}", config_files.checked.voter.self_addr);
    systemd::notify_ready();
    let settings = tokio::sync::watch::Sender::new(config_files.checked.clone());
    tamada_services::events::witness::start(&runner, node.client(), settings.subscribe());
    let data_dir = config_files.checked.voter.data_dir.clone();
    let mut removed = std::pin::pin!(tamada_services::roster::witness::removed(node.client(), &data_dir));
    let mut records = std::pin::pin!(certificates::record_witness(node.client(), config_files.checked.clone()));
    loop {
        tokio::select! {
            () = &mut removed => break,
            () = &mut records => {}
            signal = signals.next() => match signal {
                Signal::Stop => break,
                Signal::Reload => { config_files.reload(&log); settings.send_replace(config_files.checked.clone()); }
            },
            reason = node.failure() => return Err(reason),
        }
    }
    systemd::notify_stopping();
    node.stop().await;
    Ok(Exit::Requested)
}

impl VoterConfig {
    /// Root would follow that user's links, and leave files that the agent cannot open.
    fn directory_of_postgres(&self) -> Option<PathBuf> {
        let mut directories = self.checked.log.dir.iter().chain([&self.checked.voter.data_dir]);
        directories.find(|directory| tamada_os::privilege::postgres_in_control_of(directory).is_some()).cloned()
    }

    fn load(path: Option<&Path>) -> Result<Self, String> {
        let (environment, _) = Environment::take_from_process();
        Self::of(tamada_config::load(path, environment).map_err(|failure| failure.to_string())?)
    }

    fn of(local: LocalConfig) -> Result<Self, String> {
        let checked = check_for_voter(&local).map_err(|errors| format_errors(&errors))?;
        Ok(Self { local, checked })
    }

    /// Only `log`, `notify` and `secrets` can change while the voter runs. An invalid file changes nothing.
    fn reload(&mut self, log: &log::Handle) {
        systemd::notify_reloading();
        let read = self.local.reload().unwrap_or_else(|| Ok(self.local.clone()));
        match read.map_err(|failure| failure.to_string()).and_then(Self::of) {
            Ok(new) => self.apply(new, log),
            Err(reason) => {
                tracing::error!("the configuration cannot be used, so the previous one stays in force: {reason}")
            }
        }
        systemd::notify_ready();
    }

    fn apply(&mut self, new: Self, log: &log::Handle) {
        new.checked.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        if new.checked.raft != self.checked.raft {
            tracing::warn!("the `raft` section has changed; the change takes effect when this voter is restarted");
        }
        // The log file is reopened even if nothing has changed, for logrotate.
        if let Err(error) = log.apply(&new.checked.log) {
            tracing::error!("the log configuration could not be applied: {error}");
        }
        *self = new;
    }
}

//! Starts and stops the upgrade's own servers, which no application can reach, and says how to connect to them.

use std::path::Path;

use tamada_model::PgMajor;
use tamada_pg_client::{Host, Target};

use super::inventory::QUERY_TIMEOUT;
use super::marker::Marker;
use super::pg_upgrade::with_reports;
use super::programs::PORT;
use super::{Step, refused};
use crate::{PgError, session_settings};

/// A server on a directory from the upgrade's initdb. If it is not stopped, the removal of the upgrade ends it.
pub(super) struct PrivateServer<'s> {
    pub step: Step<'s>,
    pub marker: &'s Marker,
    pub major: PgMajor,
    pub directory: &'s Path,
}

impl PrivateServer<'_> {
    /// `-b` is the mode of `pg_upgrade`: it keeps OIDs, and runs no autovacuum.
    pub async fn start(&self) -> Result<(), PgError> {
        self.start_with("--options=-b").await
    }

    /// Outside that mode, roles can be created, and can log in.
    pub async fn start_for_clients(&self) -> Result<(), PgError> {
        self.start_with("--options=").await
    }

    async fn start_with(&self, options: &str) -> Result<(), PgError> {
        let log = format!("--log={}", self.directory.join("server.log").display());
        let Err(error) = self.pg_ctl(&["start", options, &log]).await else { return Ok(()) };
        let (major, directory) = (self.major, self.directory.to_owned());
        Err(match self.step.files.run(move |_| Ok(with_reports(error, &[directory]))).await? {
            PgError::Exited { detail, .. } => refused(format!("PostgreSQL {major} does not start here: {detail}")),
            other => other,
        })
    }

    pub async fn stop(&self) -> Result<(), PgError> {
        self.pg_ctl(&["stop"]).await
    }

    /// The install user in `template1`. No login trigger fires, because it could write to a file that standbys link.
    pub fn target(&self) -> Target {
        let ssl = [("channel_binding", "disable"), ("client_encoding", session_settings::CLIENT_ENCODING)];
        let no_login_triggers = if self.major >= PgMajor::of(17) { " -c event_triggers=off" } else { "" };
        Target {
            host: Host::Socket(self.marker.socket_dir.clone()),
            port: PORT,
            user: self.marker.install_user.clone().unwrap_or_default(),
            password: None,
            database: "template1".to_owned(),
            application_name: "Patroni upgrade".to_owned(),
            options: session_settings::options(self.major, 0) + no_login_triggers,
            replication: tamada_pg_client::Replication::Off,
            timeout: Some(QUERY_TIMEOUT),
            ssl: ssl.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            local: true,
        }
    }

    async fn pg_ctl(&self, args: &[&str]) -> Result<(), PgError> {
        let program = self.step.program(self.marker, self.major, "pg_ctl");
        let program = program.args(args).path("--pgdata", self.directory);
        self.step.run_program(program, Some(self.marker)).await
    }
}

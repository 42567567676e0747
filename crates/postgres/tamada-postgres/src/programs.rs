//! Chooses the major version for a `postgresql.bin_dir` with `{major}`.
//!
//! The programs follow `PG_VERSION`, which every probe and every start reads. A job that fills an empty data directory
//! chooses the version of what it is about to write.

use tamada_model::{CloneSource, PgMajor, Upstream};

use crate::{PgError, Postgres, setup};

impl Postgres {
    /// Records what `PG_VERSION` says.
    pub(crate) fn set_data_major(&self, major: Option<PgMajor>) {
        self.0.data.with(|data| data.major = major);
        self.use_programs(major);
    }

    pub(crate) fn use_programs(&self, major: Option<PgMajor>) {
        if major.is_some_and(|major| self.tools().select(major)) {
            tracing::info!("using PostgreSQL's programs in {}", self.tools().location());
            setup::warn_if_untested(self.tools().major());
        }
    }

    /// A custom method restores whatever version its backup has, so only initdb insists on the configured one.
    pub(crate) async fn use_bootstrap_programs(&self) -> Result<(), PgError> {
        let tools = self.tools().clone();
        if tools.follows_data() {
            let installed = self.files(move |config| Ok(tools.installed(config))).await?;
            let major = self.config().bootstrap.major.or(installed).unwrap_or(self.tools().major());
            self.require_programs(major, "bootstrap.major_version is").await?;
            self.use_programs(Some(major));
        }
        Ok(())
    }

    /// The version of the server to clone. `None` if it does not answer, or if `bin_dir` leaves no choice.
    ///
    /// # Errors
    /// That version is not installed.
    pub(crate) async fn source_major(&self, source: &CloneSource) -> Result<Option<PgMajor>, PgError> {
        let server = match source {
            _ if !self.tools().follows_data() => None,
            CloneSource::Member { member, .. } => Some((member.host.clone(), member.port)),
            CloneSource::Remote(remote) => self.0.histories.resolve_host(&Upstream::Remote(remote.clone())).await,
            CloneSource::WithoutLeader => None,
        };
        let Some((host, port)) = server else { return Ok(None) };
        let Ok(client) = self.0.connector.connect_replication_to(&host, port).await else { return Ok(None) };
        let major = client.version.major();
        self.require_programs(major, "the source runs PostgreSQL").await.map(|()| Some(major))
    }

    pub(crate) async fn require_programs(&self, major: PgMajor, reason: &'static str) -> Result<(), PgError> {
        let tools = self.tools().of(major);
        let missing = move |error| PgError::Misconfigured(format!("{reason} {major}, but {error}"));
        self.files(move |_| setup::check_programs(&tools).map_err(missing)).await
    }
}

//! Creates or reinitializes a replica: tries the replica methods in order, then starts the server as a standby.

use std::path::{Path, PathBuf};

use tamada_model::{CloneSource, Ctl, Discarded, JobEnd, OldData, POSTGRES_PORT, Replaced, Role, State, Upstream};
use tamada_pg_client::dsn;
use tamada_pg_client::dsn::Dsn;

use super::remove::immediately;
use super::stop::RunCallback;
use super::{JobHandle, Outcome};
use crate::configure::files;
use crate::inspect::data_dir;
use crate::markers::Marker;
use crate::storage::{Replaces, aside, fstab};
use crate::{PgError, Postgres, pgpass};

/// The server to copy from, in the form that replica methods need.
pub(super) struct Source {
    /// Has no password. Empty for a method that needs no running server.
    pub dsn: String,
    /// The file that holds the password, if there is one.
    pub passfile: Option<PathBuf>,
    pub server: Upstream,
    /// The local data that the copy may remove.
    pub replaces: Replaces,
}

/// Whether `backup.repository` may be tried before the replica methods.
#[derive(Clone, Copy)]
enum UseRepository {
    Yes,
    No,
}

/// The end of a reinitialization that has failed before it changed the data.
fn unchanged(error: PgError) -> Outcome {
    match error {
        PgError::Cancelled => Err(error),
        _ => Ok(JobEnd::Deferred(format!("not reinitialized, and the data is unchanged: {}", error.with_causes()))),
    }
}

impl Postgres {
    pub(super) async fn clone_and_follow(
        &self,
        source: &CloneSource,
        upstream: &Upstream,
        handle: &JobHandle,
    ) -> Outcome {
        self.check_empty(handle).await?;
        let methods = match self.with_markers(move |_, markers| Ok(markers.find(Marker::UnfinishedRestore))).await? {
            Some(marker) => self.methods_after_restore(source, &marker)?,
            None => self.methods(source),
        };
        if let CloneSource::Member { member, .. } = source {
            self.hba().await_admission(&member.host, member.port, &handle.cancel).await;
        }
        self.use_programs(self.source_major(source).await?);
        self.clone_by(UseRepository::Yes, &methods, source, Replaces::Nothing, handle).await?;
        self.start_copy(source, upstream, handle).await
    }

    /// A point-in-time restore that was killed or has failed leaves data that counts as none. A replica method would
    /// restore the latest backup, which may belong to the history that the recovery has abandoned.
    fn methods_after_restore(&self, source: &CloneSource, marker: &Path) -> Result<Vec<String>, PgError> {
        let risk = "a restore was interrupted, and a replica method may choose a backup of the \
                    abandoned history";
        match source {
            CloneSource::Member { .. } => {
                tracing::info!("using pg_basebackup: {risk}");
                Ok(vec!["basebackup".to_owned()])
            }
            CloneSource::Remote(_) => Ok(self.methods(source)),
            CloneSource::WithoutLeader => Err(PgError::Misconfigured(format!(
                "not restored without a leader: {risk}. Start the primary, or run {}; to use the method anyway, delete \
                 {}",
                Ctl::in_group(self.config().group(), "pitr"),
                marker.display()
            ))),
        }
    }

    /// Replaces the data with a new copy.
    pub(super) async fn reinitialize(
        &self,
        source: &CloneSource,
        upstream: &Upstream,
        only_basebackup: bool,
        old_data: OldData,
        handle: &JobHandle,
    ) -> Outcome {
        let replaces =
            self.with_markers(move |config, markers| Ok(Replaces::current(&config.data_dir, markers))).await?;
        let methods = if only_basebackup { vec!["basebackup".to_owned()] } else { self.methods(source) };
        let repository = if only_basebackup { UseRepository::No } else { UseRepository::Yes };
        if let Err(error) = self.check_source_reachable(source, &methods).await {
            let why = error.with_causes();
            return Ok(JobEnd::Deferred(format!(
                "not reinitialized, and nothing removed: cannot open a replication connection to the source: {why}"
            )));
        }
        let checks = async {
            // The copy checks this too, but only after the server has been stopped.
            self.files(|config| fstab::check_mounted(&config.data_dir)).await?;
            match old_data {
                OldData::Remove => drop(self.0.archiver.has_unarchived_wal().await?),
                OldData::SetAside => self.check_room_beside_data(source).await?,
            }
            self.source_major(source).await
        };
        let other_major = match checks.await {
            Ok(major) => major.filter(|major| *major != self.major()),
            Err(error) => {
                let why = error.with_causes();
                return Ok(JobEnd::Deferred(format!("not reinitialized, and nothing removed: {why}")));
            }
        };
        // The WAL of another major version cannot be compared.
        let discarded = match other_major {
            Some(_) => None,
            None => handle.cancel.unless_cancelled(async { Ok(self.discarded_for(source).await) }).await?,
        };
        if other_major.is_some() || old_data == OldData::SetAside {
            // No method can reuse the data, and the newest backup may be of the same version or history as it.
            match old_data {
                OldData::Remove => self.remove_data(handle).await?,
                OldData::SetAside => match self.set_data_aside(handle).await {
                    Err(error) if self.has_complete_data().await? => return unchanged(error),
                    ended => ended?,
                },
            };
            self.use_programs(other_major);
            let end = async {
                self.clone_by(UseRepository::No, &["basebackup".to_owned()], source, Replaces::Nothing, handle).await?;
                self.start_copy(source, upstream, handle).await
            };
            let end = Box::pin(end).await;
            self.0.histories.report_discarded_wal(discarded);
            return end;
        }
        self.stop(&immediately(Some(self.config().retry_timeout)), RunCallback::Yes, handle).await?;
        if let Err(error) = self.save_unarchived_wal(handle).await {
            return unchanged(error);
        }
        let role = self.role();
        let end = match self.clone_by(repository, &methods, source, replaces, handle).await {
            Ok(()) => self.start_copy(source, upstream, handle).await,
            Err(error) if self.has_complete_data().await? && !self.has_unfinished_restore().await? => {
                self.reread_version().await?;
                self.set_role(role);
                return unchanged(error);
            }
            Err(error) => Err(error),
        };
        self.0.histories.report_discarded_wal(discarded);
        end
    }

    async fn check_room_beside_data(&self, source: &CloneSource) -> Result<(), PgError> {
        let source_bytes = self.size_of_source(source).await;
        self.with_markers(move |config, markers| aside::check(config, source_bytes, markers)).await
    }

    /// `None` also if the rewind user may not connect to every database.
    async fn size_of_source(&self, source: &CloneSource) -> Option<u64> {
        let CloneSource::Member { member, .. } = source else { return None };
        let mut client = self.0.connector.connect_to(&member.host, member.port).await.ok()?;
        let sql = "SELECT pg_catalog.sum(pg_catalog.pg_database_size(oid)) FROM pg_catalog.pg_database";
        client.query_row(sql).await.ok()?.text(0).parse().ok()
    }

    /// Measures the WAL that this member has and the cluster lacks, before the data is removed.
    async fn discarded_for(&self, source: &CloneSource) -> Option<Discarded> {
        let CloneSource::Member { member, is_leader } = source else { return None };
        let history = self.history_of(&Upstream::Member(member.clone())).await.ok()?;
        let wal = self.0.histories.measure_discarded_wal(&history).await?;
        // A replica that is still on that timeline may only lag.
        (*is_leader || history.switch_point(wal.timeline).is_some()).then_some(wal)
    }

    /// Checks that the source accepts a replication connection before any data is removed, unless a method can restore
    /// from a backup. Patroni removes the data first.
    ///
    /// Otherwise, reinitializing the last replica while the keys of a destroyed leader are still in the DCS would
    /// remove the only copy.
    async fn check_source_reachable(&self, source: &CloneSource, methods: &[String]) -> Result<(), PgError> {
        let CloneSource::Member { member, .. } = source else { return Ok(()) };
        if methods.iter().any(|method| self.config().works_without_leader(method)) {
            return Ok(());
        }
        self.0.connector.connect_replication_to(&member.host, member.port).await.map(drop)
    }

    async fn has_complete_data(&self) -> Result<bool, PgError> {
        self.with_markers(move |config, markers| Ok(data_dir::is_complete(&config.data_dir, markers))).await
    }

    pub(super) async fn has_unfinished_restore(&self) -> Result<bool, PgError> {
        self.has_marker(Marker::UnfinishedRestore).await
    }

    async fn clone_by(
        &self,
        repository: UseRepository,
        methods: &[String],
        source: &CloneSource,
        replaces: Replaces,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        self.enter_state(State::CreatingReplica, handle);
        self.forget_data();
        self.set_role(Role::Uninitialized);
        match source {
            CloneSource::WithoutLeader => {
                // This member may become the leader with the roles of a backup.
                self.mark_restored_roles().await?;
                self.mark_replaced(Replaced::ByBackup).await?;
            }
            CloneSource::Member { .. } => self.mark_replaced(Replaced::ByClone).await?,
            // No member of a standby cluster confirms commits.
            CloneSource::Remote(_) => {}
        }
        let remaining = match repository {
            UseRepository::Yes => Box::pin(self.clone_from_repository(source, replaces, handle)).await,
            UseRepository::No => Ok(Some(replaces)),
        };
        self.set_role(Role::Uninitialized);
        let copied = match remaining {
            Ok(Some(replaces)) => self.copy(methods, source, replaces, handle).await,
            ended => ended.map(drop),
        };
        self.enter_state(State::Stopped, handle);
        copied
    }

    async fn start_copy(&self, source: &CloneSource, upstream: &Upstream, handle: &JobHandle) -> Outcome {
        self.end_restore().await?;
        self.after_copy().await?;
        if *source != CloneSource::WithoutLeader {
            self.unmark_restored_roles().await?;
        }
        let role = match source {
            CloneSource::Remote(_) => Role::StandbyLeader,
            CloneSource::Member { .. } | CloneSource::WithoutLeader => Role::Replica,
        };
        self.follow(upstream, role, None, handle).await
    }

    /// The replica methods to try, in order.
    fn methods(&self, source: &CloneSource) -> Vec<String> {
        let config = self.config();
        let configured = match source {
            CloneSource::Remote(remote) => remote.create_replica_methods.clone(),
            CloneSource::Member { .. } | CloneSource::WithoutLeader => None,
        };
        let methods = configured.unwrap_or_else(|| config.create_replica_methods.clone());
        let methods = if methods.is_empty() { vec!["basebackup".to_owned()] } else { methods };
        match source {
            CloneSource::Remote(remote) if remote.host.is_some() => methods,
            CloneSource::Member { .. } => methods,
            CloneSource::WithoutLeader | CloneSource::Remote(_) => {
                methods.into_iter().filter(|method| config.works_without_leader(method)).collect()
            }
        }
    }

    /// Tries each method until one succeeds.
    async fn copy(
        &self,
        methods: &[String],
        source: &CloneSource,
        replaces: Replaces,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let server = self.source(source, replaces).await?;
        let mut last =
            PgError::Misconfigured("no replica method works without a leader: set no_leader for one".to_owned());
        for method in methods {
            let done = self.try_method(method, source, &server, handle).await;
            match done {
                Ok(()) => {
                    tracing::info!("replica has been created using {method}");
                    if let CloneSource::Member { member, is_leader } = source {
                        let role = if *is_leader { "leader" } else { "replica" };
                        tracing::info!("bootstrapped from {role} '{}'", member.name);
                    }
                    return Ok(());
                }
                Err(PgError::Cancelled) => return Err(PgError::Cancelled),
                Err(error) => {
                    tracing::error!("Error creating replica using method {method}: {}", error.with_causes());
                    last = error;
                }
            }
        }
        Err(last)
    }

    async fn try_method(
        &self,
        method: &str,
        source: &CloneSource,
        server: &Source,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        // An earlier method may have failed without touching the data. The next one must not remove it in vain.
        if self.has_complete_data().await? {
            self.check_source_reachable(source, &[method.to_owned()]).await?;
        }
        let section = self.config().methods.get(method).cloned().unwrap_or_default();
        match method {
            "basebackup" => self.basebackup(server, handle).await,
            name => self.custom_method(name, &section, server, handle).await,
        }
    }

    /// The OID and location of each tablespace of the source. A copy fills those locations before it links to them, so
    /// after a failure nothing else leads to its files.
    pub(super) async fn source_tablespaces(&self, source: &Source) -> Vec<(String, PathBuf)> {
        self.tablespaces_at(self.0.histories.resolve_host(&source.server).await).await
    }

    pub(super) async fn tablespaces_at(&self, server: Option<(String, u16)>) -> Vec<(String, PathBuf)> {
        let Some((host, port)) = server else { return Vec::new() };
        let sql = "SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace";
        match async { self.0.connector.connect_to(&host, port).await?.query(sql).await.map_err(PgError::from) }.await {
            Ok(results) => {
                let tablespaces = results.iter().flatten().map(|row| (row.text(0), PathBuf::from(row.text(1))));
                tablespaces.filter(|(_, location)| location.is_absolute()).collect()
            }
            Err(error) => {
                tracing::info!("could not list the tablespaces of the source: {}", error.with_causes());
                Vec::new()
            }
        }
    }

    /// Builds the connection string and the password file for the source.
    async fn source(&self, source: &CloneSource, replaces: Replaces) -> Result<Source, PgError> {
        let config = self.config();
        let dsn = match source {
            CloneSource::Member { member, .. } => Some((dsn::replication(&config, member), member.port)),
            CloneSource::Remote(remote) => remote.host.as_ref().map(|host| {
                let port = remote.port.unwrap_or(POSTGRES_PORT);
                (dsn::to_server(host, port, &config.replication), port)
            }),
            CloneSource::WithoutLeader => None,
        };
        let server = match source {
            CloneSource::Member { member, .. } => Upstream::Member(member.clone()),
            CloneSource::Remote(remote) => Upstream::Remote(remote.clone()),
            CloneSource::WithoutLeader => Upstream::None,
        };
        let Some((dsn, port)) = dsn else { return Ok(Source { dsn: String::new(), passfile: None, server, replaces }) };
        let lines =
            pgpass::lines(&pgpass::Server { host: dsn.get("host").unwrap_or_default(), port }, &config.replication);
        let has_password = self.files(move |config| pgpass::write(&config.pgpass, &lines));
        let passfile = has_password.await?.then(|| config.pgpass.clone());
        Ok(Source { dsn: self.connection_string(dsn), passfile, server, replaces })
    }

    fn connection_string(&self, mut dsn: Dsn) -> String {
        if dsn.get("dbname").is_none() {
            dsn.set("dbname", self.config().database.as_str());
        }
        dsn.text(self.tools().major())
    }

    /// Restores the configuration files that the copy lacks, and removes a trigger file that it brought along.
    pub(super) async fn after_copy(&self) -> Result<(), PgError> {
        self.files(|config| {
            files::restore_backups(config)?;
            files::remove_trigger(config)
        })
        .await?;
        self.reread_version().await
    }
}

//! Tries the new version on empty clusters beside the data.
//!
//! The leader copies the schema into a cluster of the old version, and upgrades that. This runs the checks of
//! `pg_upgrade`, shows that the schema restores, and measures the time. `pg_upgrade --check` on the running server would
//! need a login by socket as the install user, and would start the data directory if the server had just stopped.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use tamada_model::PgMajor;
use tamada_model::document::scalar_text;
use tamada_net::clock::mono;
use tamada_pg_client::Client;

use super::inventory::{Inventory, names, rows};
use super::marker::Marker;
use super::pg_upgrade::QUIET;
use super::programs::{Program, quote};
use super::servers::PrivateServer;
use super::{Step, refused};
use crate::PgError;
use crate::configure::files;
use crate::configure::parameters::Parameters;
use crate::connect::connect;

/// What the schema and the slots need, and what a standby compares with `pg_control`.
const INHERITED: &str = "shared_preload_libraries dynamic_library_path extension_control_path output_plugin_libraries \
    max_connections max_locks_per_transaction max_prepared_transactions max_wal_senders max_replication_slots \
    max_active_replication_origins max_stack_depth wal_level wal_log_hints";
/// A rule that is only unusable without TLS has a type, and the included files are not copied.
const HBA_ERRORS: &str = "SELECT format('line %s: %s', line_number, \
    CASE WHEN error !~ 'SSL is disabled' THEN error ELSE 'invalid rule' END) \
    FROM pg_hba_file_rules WHERE type IS NULL AND coalesce(error, '') !~ '^could not open'";

pub(super) struct Trial<'t> {
    pub step: Step<'t>,
    pub marker: &'t Marker,
    pub inventory: &'t Inventory,
    pub settings: Parameters,
}

impl Step<'_> {
    /// The parameters of the servers that run on empty clusters.
    pub(super) async fn trial_settings(&self, marker: &Marker, inventory: &Inventory) -> Parameters {
        let mut settings = Parameters::from(QUIET.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for name in INHERITED.split_whitespace() {
            // A parameter of only the new version can be configured in advance.
            let configured = || self.member.config().parameters.get(name).map(scalar_text);
            settings.extend(
                self.member.setting_after_restart(name).await.or_else(configured).map(|it| (name.to_owned(), it)),
            );
        }
        settings.insert("unix_socket_directories".into(), marker.socket_dir.display().to_string());
        // Recycled segments would be sent to the standbys.
        settings.insert("wal_recycle".into(), "off".into());
        settings.insert("max_wal_size".into(), format!("{}MB", 8 * (inventory.segment_bytes >> 20)));
        settings.insert("fsync".into(), "off".into());
        settings.insert("huge_pages".into(), "off".into());
        if inventory.extensions.iter().any(|(name, _)| name == "timescaledb") {
            settings.insert("timescaledb.restoring".into(), "on".into());
        }
        settings
    }
}

impl Trial<'_> {
    pub fn directory(&self, major: PgMajor) -> PathBuf {
        self.marker.trial_dir().join(major.to_string())
    }

    fn program(&self, major: PgMajor, name: &'static str) -> Program {
        self.step.program(self.marker, major, name)
    }

    async fn run(&self, program: Program) -> Result<(), PgError> {
        self.step.run_program(program, Some(self.marker)).await
    }

    pub async fn initdb(&self, major: PgMajor, directory: &Path) -> Result<(), PgError> {
        let initdb = self.program(major, "initdb").args(["--no-sync", "--auth-local=trust", "--auth-host=reject"]);
        self.run(initdb.args(self.inventory.initdb_options(major)).path("--pgdata", directory)).await?;
        let (tools, mut settings, mut text) = (self.step.tools.of(major), self.settings.clone(), String::new());
        tools.validator().remove_invalid(&tools, &mut settings).await;
        settings.iter().for_each(|(name, value)| files::setting(&mut text, name, value));
        let path = directory.join("postgresql.conf");
        let append = move |_: &_| {
            let file = fs::File::options().append(true).open(&path);
            file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(PgError::file("writing", &path))
        };
        self.step.files.run(append).await
    }

    fn server<'s>(&'s self, major: PgMajor, directory: &'s Path) -> PrivateServer<'s> {
        PrivateServer { step: self.step, marker: self.marker, major, directory }
    }

    /// Lets the new version load the cluster's libraries and read its `pg_hba.conf`. Returns the extensions that have
    /// another default version there.
    pub async fn try_new_version(&self) -> Result<Vec<String>, PgError> {
        let (to, directory) = (self.marker.to, self.directory(self.marker.to));
        let server = self.server(to, &directory);
        server.start().await?;
        let target = server.target();
        for (library, database) in &self.inventory.libraries {
            // Two versions of TimescaleDB cannot share a session. The names of its libraries contain the version.
            if let Err(error) = connect(&target).await?.query(&format!("LOAD {}", escape_literal(library))).await {
                return Err(refused(format!(
                    "PostgreSQL {to} cannot load {library}, which the database {database} uses: {error}. Install the \
                     same version of that extension for PostgreSQL {to}, or first update or drop the extension"
                )));
            }
        }
        let client = &mut connect(&target).await?;
        let available = rows(client, "SELECT name, default_version FROM pg_available_extensions").await?;
        let outdated = self.inventory.extensions.iter().filter_map(|(name, version)| {
            let new = available.iter().find(|row| row.text(0) == *name).map_or("none".to_owned(), |row| row.text(1));
            (new != *version).then(|| format!("{name} ({version}, new: {new})"))
        });
        let outdated = outdated.collect();
        self.try_hba(client).await?;
        server.stop().await.map(|()| outdated)
    }

    async fn try_hba(&self, client: &mut Client) -> Result<(), PgError> {
        let (real, own) = (PathBuf::from(&self.inventory.hba_file), self.directory(self.marker.to).join("pg_hba.conf"));
        // The view reads the file without a reload.
        let (source, target) = (real.clone(), own.clone());
        let replace = move |_: &_| {
            let trust = fs::read(&target).map_err(PgError::file("reading", &target))?;
            fs::read(&source).and_then(|rules| fs::write(target, rules)).map_err(PgError::file("copying", &source))?;
            Ok(trust)
        };
        let trust = self.step.files.run(replace).await?;
        let errors = names(client, HBA_ERRORS).await?;
        if !errors.is_empty() {
            let errors = quote(errors.iter().map(String::as_str));
            return Err(refused(format!("PostgreSQL {} refuses {}: {errors}", self.marker.to, real.display())));
        }
        self.step.files.run(move |_| fs::write(&own, trust).map_err(PgError::file("writing", &own))).await
    }

    /// Returns how long `pg_upgrade` took on a copy of the schema.
    pub async fn rehearse(&self) -> Result<Duration, PgError> {
        let (old, new) = (self.directory(self.marker.from), self.directory(self.marker.to));
        let server = self.server(self.marker.from, &old);
        server.start().await?;
        self.copy_schema().await?;
        server.stop().await?;
        let begin = mono();
        self.step.pg_upgrade(self.marker, [&old, &new], "").await?;
        Ok(mono().since(begin))
    }

    /// Without tablespaces, whose locations belong to the running server.
    async fn copy_schema(&self) -> Result<(), PgError> {
        let (from, file) = (self.marker.from, self.marker.trial_dir().join("dump"));
        let dump = |name| {
            let options = ["--binary-upgrade", "--no-tablespaces", "--no-sync", "--lock-wait-timeout=30000"];
            self.step.client_program(name).map(|program| program.args(options).path("--file", &file))
        };
        // The dump creates every role except the current one.
        let roles =
            dump("pg_dumpall")?.args(["--globals-only", "--no-role-passwords", "--role", &self.inventory.install_user]);
        self.step.run_program(roles, None).await?;
        self.run(
            self.program(from, "psql")
                .args(["-Xq", "--set=ON_ERROR_STOP=1", "--dbname=template1"])
                .path("--file", &file),
        )
        .await?;
        for database in &self.inventory.databases {
            let mut schema = dump("pg_dump")?.args(["--schema-only", "--format=custom"]);
            // `--dbname` would take a name with `=` for a connection string.
            schema.1.env("PGDATABASE", database);
            self.step.run_program(schema, None).await?;
            let restore = self
                .program(from, "pg_restore")
                .args(["--create", "--exit-on-error", "--no-tablespaces", "--dbname"])
                .args([if database == "template1" { "postgres" } else { "template1" }])
                .args(["template1", "postgres"].contains(&database.as_str()).then_some("--clean"));
            self.run(restore.args([&file])).await?;
        }
        Ok(())
    }
}

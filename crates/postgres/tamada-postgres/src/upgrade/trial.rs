//! Tries the new version on empty clusters beside the data.
//!
//! The leader copies the schema into a cluster of the old version, and upgrades that. This runs the checks of
//! `pg_upgrade`, shows that the schema restores, and measures the time. `pg_upgrade --check` on the running server would
//! need a login by socket as the install user, and would start the data directory if the server had just stopped.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::PgMajor;
use tamada_model::document::scalar_text;
use tamada_os::clock::mono;

use super::Step;
use super::directories::create_private;
use super::inventory::Inventory;
use super::marker::Marker;
use super::notes::Notes;
use super::pg_upgrade::QUIET;
use super::programs::Program;
use super::servers::PrivateServer;
use crate::PgError;
use crate::configure::files;
use crate::configure::parameters::Parameters;
use crate::storage::tree;

/// What the schema and the slots need, and what a standby compares with `pg_control`.
const INHERITED: &str = "shared_preload_libraries dynamic_library_path extension_control_path output_plugin_libraries \
    max_connections max_locks_per_transaction max_prepared_transactions max_wal_senders max_replication_slots \
    max_active_replication_origins max_stack_depth wal_level wal_log_hints";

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
                self.member
                    .0
                    .configurator
                    .setting_after_restart(name)
                    .await
                    .or_else(configured)
                    .map(|it| (name.to_owned(), it)),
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

    pub fn server<'s>(&'s self, major: PgMajor, directory: &'s Path) -> PrivateServer<'s> {
        PrivateServer { step: self.step, marker: self.marker, major, directory }
    }

    /// Returns how long `pg_upgrade` took on a copy of the schema, and what it has warned of.
    pub async fn rehearse(&self, notes: &Notes) -> Result<(Duration, Option<String>), PgError> {
        let (old, new) = (self.directory(self.marker.from), self.directory(self.marker.to));
        self.step.upgrade.with_marker(self.marker, |marker| tree::remove(&marker.trial_dir())).await?;
        self.step.upgrade.with_marker(self.marker, |marker| create_private(&marker.trial_dir())).await?;
        self.initdb(self.marker.from, &old).await?;
        self.initdb(self.marker.to, &new).await?;
        self.step.save_notes(notes, &new).await?;
        let server = self.server(self.marker.from, &old);
        server.start().await?;
        self.copy_schema().await?;
        server.stop().await?;
        let begin = mono();
        let warning = self.step.pg_upgrade(self.marker, [&old, &new], "").await?;
        Ok((mono().since(begin), warning))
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

//! Reads from the running server what the new version must match or provide.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use tamada_model::PgMajor;
use tamada_pg_client::Client;

use super::Step;
use super::needs::Needs;
use crate::PgError;
use crate::connect::StatementTimeout;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

const CLUSTER: &str = "SELECT to_jsonb(d), pg_encoding_to_char(encoding), pg_get_userbyid(10), \
    current_setting('data_checksums')::bool, pg_size_bytes(current_setting('wal_segment_size')), \
    current_setting('data_directory_mode') = '0750', current_setting('shared_preload_libraries') \
    FROM pg_database d WHERE datname = 'template0'";
const SIZES: &str = "SELECT (SELECT sum(pg_total_relation_size(oid)) FROM pg_class \
    WHERE relkind = 'r' AND oid < 16384 AND relname <> 'pg_largeobject') + 8192 * count(*) FROM pg_class";

#[derive(Default)]
pub(super) struct Inventory {
    /// The role that initdb has created, which need not be the agent's superuser.
    pub install_user: String,
    pub databases: Vec<String>,
    pub needs: Needs,
    /// Names and versions.
    pub extensions: BTreeSet<(String, String)>,
    /// The size of the catalogs, and of the relations when they are empty.
    pub schema_bytes: u64,
    pub segment_bytes: u64,
    /// Where Citus was found.
    pub citus: Option<String>,
    template0: Value,
    encoding: String,
    has_checksums: bool,
    has_group_access: bool,
}

pub(super) async fn names(client: &mut Client, sql: &str) -> Result<Vec<String>, PgError> {
    Ok(client.query_rows(sql).await?.iter().map(|row| row.text(0)).collect())
}

/// An extension's name, or a library's as in `"$libdir/citus.so"`.
fn is_citus(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|file| file.trim_matches([' ', '"']).starts_with("citus"))
}

impl Step<'_> {
    pub(super) async fn session(&self, database: Option<&str>) -> Result<Client, PgError> {
        let mut client = self.connector.connect_to_database("upgrade", StatementTimeout::Unlimited, database).await?;
        client.timeout = Some(QUERY_TIMEOUT);
        Ok(client)
    }

    /// `template1` is first, as in `pg_upgrade`, which also needs to connect to all of them.
    pub(super) async fn databases(&self) -> Result<Vec<String>, PgError> {
        let sql = "SELECT datname FROM pg_database WHERE datname <> 'template0' ORDER BY datname <> 'template1', oid";
        names(&mut self.session(None).await?, sql).await
    }

    pub(super) async fn inventory(&self) -> Result<Inventory, PgError> {
        let row = self.session(None).await?.query_row(CLUSTER).await?;
        let mut inventory = Inventory {
            template0: serde_json::from_str(&row.text(0)).unwrap_or_default(),
            encoding: row.text(1),
            install_user: row.text(2),
            has_checksums: row.boolean(3),
            segment_bytes: row.number(4).unwrap_or_default(),
            has_group_access: row.boolean(5),
            citus: row.text(6).split(',').any(is_citus).then(|| "shared_preload_libraries".to_owned()),
            databases: self.databases().await?,
            ..Inventory::default()
        };
        inventory.needs.add_defaults(&mut self.session(None).await?).await?;
        for database in &inventory.databases {
            let client = &mut self.session(Some(database)).await?;
            let libraries = inventory.needs.add_database(client, database).await?;
            let extensions = client.query_rows("SELECT extname, extversion FROM pg_extension").await?;
            if libraries.iter().any(|name| is_citus(name)) || extensions.iter().any(|row| is_citus(&row.text(0))) {
                inventory.citus = Some(format!("the database {database}"));
            }
            inventory.extensions.extend(extensions.iter().map(|row| (row.text(0), row.text(1))));
            inventory.schema_bytes += client.query_row(SIZES).await?.number(0).unwrap_or(0);
        }
        Ok(inventory)
    }
}

impl Inventory {
    /// The options that give this version's initdb the properties of the running cluster.
    pub fn initdb_options(&self, major: PgMajor) -> Vec<String> {
        let column = |name: &str| self.template0[name].as_str();
        let mut options = vec![
            format!("--username={}", self.install_user),
            format!("--encoding={}", self.encoding),
            format!("--lc-collate={}", column("datcollate").unwrap_or("C")),
            format!("--lc-ctype={}", column("datctype").unwrap_or("C")),
            format!("--wal-segsize={}", self.segment_bytes >> 20),
        ];
        if let Some(locale) = column("datlocale").or(column("daticulocale")) {
            let provider = if column("datlocprovider") == Some("b") { "builtin" } else { "icu" };
            options.extend([format!("--locale-provider={provider}"), format!("--{provider}-locale={locale}")]);
        }
        options.extend(column("daticurules").map(|rules| format!("--icu-rules={rules}")));
        let flags = [
            ("--data-checksums", self.has_checksums),
            ("--no-data-checksums", !self.has_checksums && major >= PgMajor::of(18)),
            ("--allow-group-access", self.has_group_access),
        ];
        options.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()));
        options
    }
}

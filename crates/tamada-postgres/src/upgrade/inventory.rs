//! Reads from the running server what the new version must match or provide.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use tamada_model::PgMajor;
use tamada_pg_client::{Client, Rows};

use super::Step;
use crate::PgError;
use crate::connect::StatementTimeout;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

const CLUSTER: &str = "SELECT to_jsonb(d), pg_encoding_to_char(encoding), pg_get_userbyid(10), \
    current_setting('data_checksums')::bool, pg_size_bytes(current_setting('wal_segment_size')), \
    current_setting('data_directory_mode') = '0750', current_setting('hba_file') \
    FROM pg_database d WHERE datname = 'template0'";
const LIBRARIES: &str =
    "SELECT probin FROM pg_proc WHERE prolang = 13 AND oid >= 16384 AND probin IS NOT NULL GROUP BY 1";
const SIZES: &str = "SELECT (SELECT sum(pg_total_relation_size(oid)) FROM pg_class \
    WHERE relkind = 'r' AND oid < 16384 AND relname <> 'pg_largeobject') + 8192 * count(*) FROM pg_class";

#[derive(Default)]
pub(super) struct Inventory {
    /// The role that initdb has created, which need not be the agent's superuser.
    pub install_user: String,
    pub databases: Vec<String>,
    /// Each with a database that uses it.
    pub libraries: BTreeMap<String, String>,
    /// Names and versions.
    pub extensions: BTreeSet<(String, String)>,
    /// The size of the catalogs, and of the relations when they are empty.
    pub schema_bytes: u64,
    pub segment_bytes: u64,
    pub hba_file: String,
    template0: Value,
    encoding: String,
    has_checksums: bool,
    has_group_access: bool,
}

pub(super) async fn rows(client: &mut Client, sql: &str) -> Result<Rows, PgError> {
    Ok(client.query(sql).await?.pop().unwrap_or_default())
}

pub(super) async fn names(client: &mut Client, sql: &str) -> Result<Vec<String>, PgError> {
    Ok(rows(client, sql).await?.iter().map(|row| row.text(0)).collect())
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
            hba_file: row.text(6),
            databases: self.databases().await?,
            ..Inventory::default()
        };
        for database in &inventory.databases {
            let client = &mut self.session(Some(database)).await?;
            inventory
                .libraries
                .extend(names(client, LIBRARIES).await?.into_iter().map(|name| (name, database.clone())));
            let extensions = rows(client, "SELECT extname, extversion FROM pg_extension").await?;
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

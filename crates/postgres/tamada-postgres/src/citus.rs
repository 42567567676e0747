//! The SQL for Citus: creates its database, and reads and changes `pg_dist_node`.

use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::citus::{COORDINATOR, Node, NodeAddress, NodeChange, NodeRole};
use tamada_model::{PostgresConfig, Slot};
use tamada_pg_client::dsn::Dsn;
use tamada_pg_client::{Client, Row};

use crate::connect::StatementTimeout;
use crate::{PgError, Postgres};

const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The server's limit ends first, because only that releases the statement's locks.
const CLIENT_MARGIN: Duration = Duration::from_secs(2);
/// In its other mode, Citus refuses to change a secondary's row. Old versions lack the parameter.
const SYNC_MODE: &str = "citus.metadata_sync_mode";

impl Postgres {
    /// Creates what the primary lacks of Citus's database, its extension and the superuser's credentials for other nodes.
    pub async fn prepare_citus(&self) -> Result<(), PgError> {
        let config = self.config();
        let Some(citus) = &config.citus else { return Ok(()) };
        let mut client = self.connect_for_citus_setup(None).await?;
        if lacks(&mut client, &format!("pg_database WHERE datname = {}", escape_literal(&citus.database))).await? {
            tracing::info!("creating the database {} for Citus", citus.database);
            client.query(&format!("CREATE DATABASE {}", escape_identifier(&citus.database))).await?;
        }
        let mut client = self.connect_for_citus_setup(Some(&citus.database)).await?;
        if lacks(&mut client, "pg_extension WHERE extname = 'citus'").await? {
            tracing::info!("creating the extension citus in the database {}", citus.database);
            client.query("CREATE EXTENSION citus").await?;
        }
        let authinfo = authinfo(&config).text(self.major());
        if !authinfo.is_empty() && lacks(&mut client, "pg_dist_authinfo WHERE rolename = current_user").await? {
            let authinfo = escape_literal(&authinfo);
            client.query(&format!("INSERT INTO pg_dist_authinfo VALUES (0, current_user, {authinfo})")).await?;
        }
        Ok(())
    }

    async fn connect_for_citus_setup(&self, database: Option<&str>) -> Result<Client, PgError> {
        let mut client =
            self.0.connector.connect_to_database("citus setup", StatementTimeout::Unlimited, database).await?;
        client.timeout = Some(SETUP_TIMEOUT + CLIENT_MARGIN);
        client.disable_logging_and_sync_commit().await?;
        client.query(&format!("SET statement_timeout = {}", SETUP_TIMEOUT.as_millis())).await?;
        Ok(client)
    }

    /// Terminates the earlier session. A backend whose client has gone keeps its locks until its statement ends.
    pub async fn citus_session(&self, database: &str) -> Result<CitusSession, PgError> {
        let mut session =
            CitusSession(self.0.connector.connect_to_database("citus", StatementTimeout::Short, Some(database)).await?);
        // It stays open, so the short sessions must not wait for it.
        session.0.permit = None;
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() \
                   AND usename = current_user AND application_name = current_setting('application_name')";
        session.run(sql, READ_TIMEOUT).await?;
        Ok(session)
    }
}

async fn lacks(client: &mut Client, rows: &str) -> Result<bool, PgError> {
    Ok(client.query_row(&format!("SELECT NOT EXISTS (SELECT FROM {rows})")).await?.boolean(0))
}

/// Citus accepts no other keywords than these.
fn authinfo(config: &PostgresConfig) -> Dsn {
    let mut dsn = Dsn::default();
    if let Some(password) = &config.superuser.password {
        dsn.set("password", password.expose());
    }
    for (key, value) in config.superuser.options.iter().filter(|(key, _)| ["sslcert", "sslkey"].contains(&key.as_str()))
    {
        dsn.set(key, value);
    }
    dsn
}

/// Whether Citus has created the slot to move or split a shard.
pub(crate) fn is_shard_transfer_slot(config: &PostgresConfig, slot: &Slot) -> bool {
    let kinds = [("citus_shard_move_slot_", "pgoutput"), ("citus_shard_split_slot_", "citus")];
    config.citus.as_ref().is_some_and(|citus| slot.database.as_ref() == Some(&citus.database))
        && kinds.iter().any(|(prefix, plugin)| slot.name.starts_with(prefix) && slot.plugin.as_deref() == Some(plugin))
}

/// The coordinator's session for `pg_dist_node`. It must be dropped after an error, which rolls its transaction back.
pub struct CitusSession(Client);

impl CitusSession {
    async fn run(&mut self, sql: &str, timeout: Duration) -> Result<Vec<Row>, PgError> {
        self.0.timeout = Some(READ_TIMEOUT);
        // A query of its own, because Citus treats several statements in one as a transaction block.
        self.0.query(&format!("SET statement_timeout = {}", timeout.as_millis())).await?;
        self.0.timeout = Some(timeout + CLIENT_MARGIN);
        Ok(self.0.query_rows(sql).await?)
    }

    pub async fn nodes(&mut self) -> Result<Vec<Node>, PgError> {
        let sql = "SELECT nodeid, groupid, nodename, nodeport, noderole, nodecluster, isactive, \
                   hasmetadata AND NOT metadatasynced FROM pg_dist_node ORDER BY nodeid";
        Ok(self.run(sql, READ_TIMEOUT).await?.iter().filter_map(node).collect())
    }

    /// The server ends the transaction after `idle_limit` without a statement, even if the agent is frozen. The commit
    /// waits for no standby, because it would hold the shards' locks meanwhile; a new primary repeats a lost change.
    pub async fn begin(&mut self, idle_limit: Duration) -> Result<(), PgError> {
        let sql = format!(
            "BEGIN; SET LOCAL synchronous_commit = local; SET LOCAL idle_in_transaction_session_timeout = {}; \
             SELECT set_config('{SYNC_MODE}', 'transactional', true) \
             WHERE current_setting('{SYNC_MODE}', true) IS NOT NULL",
            idle_limit.as_millis()
        );
        self.run(&sql, READ_TIMEOUT).await.map(drop)
    }

    pub async fn commit(&mut self) -> Result<(), PgError> {
        self.run("COMMIT", READ_TIMEOUT).await.map(drop)
    }

    /// For a primary, this locks its shards until the transaction ends. Citus terminates the sessions that still hold a
    /// conflicting lock after `cooldown`.
    pub async fn update_node(&mut self, id: u32, address: &NodeAddress, cooldown: Duration) -> Result<(), PgError> {
        let sql = format!("SELECT citus_update_node({id}, {}, true, {})", arguments(address), cooldown.as_millis());
        self.run(&sql, cooldown + READ_TIMEOUT).await.map(drop)
    }

    pub async fn change(&mut self, change: &NodeChange, timeout: Duration) -> Result<(), PgError> {
        let call = match change {
            NodeChange::AddPrimary(COORDINATOR, address) => {
                format!("citus_set_coordinator_host({})", arguments(address))
            }
            NodeChange::AddPrimary(group, address) => {
                format!("citus_add_node({}, {group}, 'primary')", arguments(address))
            }
            NodeChange::AddSecondary(group, address) => {
                format!("citus_add_node({}, {group}, 'secondary')", arguments(address))
            }
            NodeChange::RemoveSecondary(_, address) => format!("citus_remove_node({})", arguments(address)),
        };
        self.run(&format!("SELECT {call}"), timeout).await.map(drop)
    }
}

fn arguments(address: &NodeAddress) -> String {
    format!("{}, {}", escape_literal(&address.host), address.port)
}

fn node(row: &Row) -> Option<Node> {
    Some(Node {
        id: row.number(0)?,
        group: row.number(1)?,
        address: NodeAddress { host: row.text(2), port: row.number(3)? },
        role: match (row.get(4)?, row.get(5)?) {
            ("primary", "default") => NodeRole::Primary,
            ("secondary", "default") => NodeRole::Secondary,
            _ => NodeRole::Other,
        },
        is_active: row.boolean(6),
        is_out_of_sync: row.boolean(7),
    })
}

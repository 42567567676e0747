//! What the poolers' `auth_query` needs on the primary: a role for each pooler, and a function in each database.
//!
//! PgBouncer runs the query in its client's database; only from version 1.19 can it use another. The function is in
//! `information_schema`, which only a superuser can change, and which `pg_dump` and schema migration tools leave out.
//! So does `pg_upgrade`, so a major upgrade creates it again. A new database inherits the function from its template.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::Secret;

use crate::client::{Client, Row};
use crate::{ClientError, password_verifier};

/// Takes a user's name, and returns that name and the SCRAM verifier, or no row.
pub const LOOKUP_FUNCTION: &str = "information_schema.tamada_pooler_lookup";
/// The database in which the members try a pooler's lookup.
pub const TRIAL_DATABASE: &str = "postgres";
/// Has the privileges. The poolers' roles are its members.
const GROUP: &str = "tamada_pooler";
/// A role without this comment is an operator's, whatever its name.
const COMMENT: &str = "Managed by tamadactl pooler";
/// These can read the superuser's password in the agent's file or its verifier in `pg_authid`, or can run programs.
const PRIVILEGED_ROLES: [&str; 4] =
    ["pg_execute_server_program", "pg_read_all_data", "pg_read_server_files", "pg_write_server_files"];

/// The role as which this pooler looks users up.
pub fn lookup_role(pooler: &str) -> String {
    format!("{GROUP}_{pooler}")
}

/// The server that the poolers' clients log in to.
pub trait Server: Send + Sync {
    /// A superuser's session in this database, or else in the configured one.
    fn connect<'a>(&'a self, database: Option<&'a str>) -> BoxFuture<'a, Result<Client, Cause>>;

    /// The agent's roles, which no pooler may look up.
    fn own_roles(&self) -> Vec<String>;
}

/// The error of a [`Server`] or of a query.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("cannot query the primary: {0}")]
    Query(#[from] Cause),
    #[error("cannot change the role {GROUP}: {0}")]
    Group(Cause),
    #[error("cannot change the role {0}: {1}")]
    Role(String, Cause),
    #[error("cannot change the function {LOOKUP_FUNCTION} in the database {0}: {1}")]
    Database(String, Cause),
}

/// Converges one run of the local primary. A call that finds nothing to do costs one query on an open connection.
pub struct PoolerAccess {
    server: Arc<dyn Server>,
    is_upgrading: bool,
    client: Option<Client>,
    /// The OIDs of the databases that have been found to have the function.
    checked: BTreeSet<String>,
}

impl PoolerAccess {
    pub fn new(server: Arc<dyn Server>) -> Self {
        Self { server, is_upgrading: false, client: None, checked: BTreeSet::new() }
    }

    /// Provides the function on a major upgrade's own server, unless the last pooler has been removed since the check.
    pub async fn provide_function_in_upgrade(server: Arc<dyn Server>) -> Result<(), AccessError> {
        let mut access = Self { is_upgrading: true, ..Self::new(server) };
        let client = access.connect(None).await?;
        if has_group(access.client.insert(client)).await.map_err(Cause::from)? {
            access.provide_function().await
        } else {
            Ok(())
        }
    }

    /// Leaves exactly these poolers with a role, and returns whether the group exists.
    ///
    /// An existing role keeps its password. A new `secrets.key`, or a leader with a wrong one, would otherwise shut all
    /// applications out.
    pub async fn converge_roles(&mut self, passwords: &BTreeMap<String, Secret>) -> Result<bool, AccessError> {
        let sql = format!(
            "SELECT rolname, rolcanlogin \
             AND oid IN (SELECT member FROM pg_auth_members WHERE roleid = to_regrole('{GROUP}')) \
             FROM pg_authid WHERE starts_with(rolname, '{GROUP}') \
             AND shobj_description(oid, 'pg_authid') = '{COMMENT}'"
        );
        let mut found: BTreeMap<_, _> =
            self.rows(&sql).await?.iter().map(|row| (row.text(0), row.boolean(1))).collect();
        let has_group = found.remove(GROUP).is_some();
        let mut changes = Vec::new();
        if !has_group && !passwords.is_empty() {
            self.checked.clear();
            // After a failure, the poolers' roles could become members of an operator's role with that name.
            self.rows(&create_role(GROUP, "")).await.map_err(AccessError::Group)?;
        }
        for (pooler, password) in passwords {
            let role = lookup_role(pooler);
            let name = escape_identifier(&role);
            let login = || format!("LOGIN PASSWORD {}", escape_literal(&password_verifier(password.expose())));
            let sql = match found.remove(&role) {
                Some(true) => continue,
                Some(false) => format!("ALTER ROLE {name} {}", login()),
                None => create_role(&name, &login()),
            };
            changes.push(("created", role, vec![format!("{sql}; GRANT {GROUP} TO {name}")]));
        }
        changes.extend(found.into_keys().map(|role| ("dropped", role.clone(), drop_role(&role))));
        let mut result = Ok(has_group || !passwords.is_empty());
        for (verb, role, transactions) in changes {
            match self.change_role(&role, &transactions).await {
                Ok(()) => tracing::info!("{verb} the role {role}, as which a pooler looks users up"),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Lets the group connect to every database, and call the function there. One that fails does not stop the others.
    pub async fn provide_function(&mut self) -> Result<(), AccessError> {
        let mut result = Ok(());
        for database in self.databases().await? {
            if database.admits_group && self.checked.contains(&database.oid) {
                continue;
            }
            match self.provide_in(&database).await {
                Ok(()) => drop(self.checked.insert(database.oid)),
                Err(error) => result = Err(AccessError::Database(database.name, error)),
            }
        }
        result
    }

    /// Drops the function everywhere, and then the group.
    pub async fn remove_function(&mut self) -> Result<(), AccessError> {
        for Database { name, .. } in self.databases().await? {
            let sql = format!(
                "DROP FUNCTION IF EXISTS {LOOKUP_FUNCTION}(text); REVOKE ALL ON SCHEMA information_schema FROM {GROUP}; \
                 REVOKE ALL ON DATABASE {} FROM {GROUP}",
                escape_identifier(&name)
            );
            let removed = async { Ok(self.connect(Some(&name)).await?.query(&sql).await?) }.await;
            removed.map_err(|error| AccessError::Database(name, error))?;
        }
        self.rows(&format!("DROP ROLE {GROUP}")).await.map(drop).map_err(AccessError::Group)
    }

    async fn provide_in(&self, database: &Database) -> Result<(), Cause> {
        let body = escape_literal(&function_body(self.server.own_roles().iter().map(String::as_str)));
        let function = format!("{LOOKUP_FUNCTION}(text)");
        let mut client = self.connect(Some(&database.name)).await?;
        let is_current = format!(
            "SELECT prosrc = {body} AND has_function_privilege('{GROUP}', oid, 'EXECUTE') FROM pg_proc \
             WHERE oid = to_regprocedure('{function}')"
        );
        let mut changes = Vec::new();
        if !client.query_row(&is_current).await?.boolean(0) {
            changes.push(format!(
                "CREATE OR REPLACE FUNCTION {function} RETURNS TABLE (usename name, passwd text) LANGUAGE sql STABLE \
                 SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS {body}; \
                 REVOKE ALL ON FUNCTION {function} FROM PUBLIC; GRANT EXECUTE ON FUNCTION {function} TO {GROUP}; \
                 GRANT USAGE ON SCHEMA information_schema TO {GROUP}"
            ));
        }
        if !database.admits_group {
            changes.push(format!("GRANT CONNECT ON DATABASE {} TO {GROUP}", escape_identifier(&database.name)));
        }
        if changes.is_empty() {
            return Ok(());
        }
        if self.is_upgrading {
            suspend_event_triggers(&mut client, &mut changes).await?;
        }
        client.query(&changes.join("; ")).await?;
        Ok(())
    }

    async fn databases(&mut self) -> Result<Vec<Database>, Cause> {
        // A limit of -2 marks a database whose DROP was interrupted.
        let sql = format!(
            "SELECT oid, datname, has_database_privilege('{GROUP}', oid, 'CONNECT') FROM pg_database \
             WHERE datallowconn AND datconnlimit <> -2"
        );
        let database = |row: &Row| Database { oid: row.text(0), name: row.text(1), admits_group: row.boolean(2) };
        Ok(self.rows(&sql).await?.iter().map(database).collect())
    }

    /// Only the last transaction has to succeed.
    async fn change_role(&mut self, role: &str, transactions: &[String]) -> Result<(), AccessError> {
        let mut result = Ok(());
        for sql in transactions {
            result = self.rows(sql).await.map(drop);
        }
        result.map_err(|error| AccessError::Role(role.to_owned(), error))
    }

    /// The connection is kept unless it has failed.
    async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, Cause> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.connect(None).await?,
        };
        let result = client.query(sql).await;
        if matches!(result, Ok(_) | Err(ClientError::Refused { .. })) {
            self.client = Some(client);
        }
        Ok(result?.pop().unwrap_or_default())
    }

    /// The changes are for this cluster alone, so neither event triggers nor Citus pass them on. A commit waits for no
    /// standby: the next primary repeats what it lacks.
    async fn connect(&self, database: Option<&str>) -> Result<Client, Cause> {
        let mut client = self.server.connect(database).await?;
        client.disable_logging_and_sync_commit().await?;
        client.query("SET session_replication_role = replica; SET citus.enable_ddl_propagation = off").await?;
        Ok(client)
    }
}

struct Database {
    oid: String,
    name: String,
    admits_group: bool,
}

/// Surrounds a transaction's statements, so that they fire not even the triggers that ignore `session_replication_role`.
/// During an upgrade, one could write to a table whose file is still the old version's, and which the standbys link.
async fn suspend_event_triggers(client: &mut Client, statements: &mut Vec<String>) -> Result<(), ClientError> {
    let sql = "SELECT quote_ident(evtname), CASE evtenabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END \
               FROM pg_event_trigger WHERE evtenabled IN ('A', 'R')";
    for row in client.query_rows(sql).await? {
        statements.insert(0, format!("ALTER EVENT TRIGGER {} DISABLE", row.text(0)));
        statements.push(format!("ALTER EVENT TRIGGER {} ENABLE {}", row.text(0), row.text(1)));
    }
    Ok(())
}

/// The group exists from the registration of the first pooler until the removal of the last.
pub async fn has_group(client: &mut Client) -> Result<bool, ClientError> {
    let sql = format!("SELECT shobj_description(to_regrole('{GROUP}'), 'pg_authid') IS NOT DISTINCT FROM '{COMMENT}'");
    Ok(client.query_row(&sql).await?.boolean(0))
}

/// The statements that close the poolers' roles in restored data, whose passwords may stem from another `secrets.key`.
/// The leader then gives the registered ones their present passwords.
pub fn close_restored_roles() -> String {
    format!(
        "SELECT format('ALTER ROLE %I NOLOGIN PASSWORD NULL', rolname) FROM pg_authid \
         WHERE rolcanlogin AND shobj_description(oid, 'pg_authid') = '{COMMENT}'"
    )
}

fn create_role(name: &str, options: &str) -> String {
    format!("CREATE ROLE {name} {options}; COMMENT ON ROLE {name} IS '{COMMENT}'")
}

/// The access ends before `DROP ROLE`, which fails if the role has created an object. Its sessions also end before
/// `ALTER ROLE`, which one of them could block with an uncommitted change of its own password.
fn drop_role(role: &str) -> Vec<String> {
    let (name, text) = (escape_identifier(role), escape_literal(role));
    let terminate = format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = {text}");
    vec![
        format!("REVOKE {GROUP} FROM {name}"),
        terminate.clone(),
        format!("ALTER ROLE {name} NOLOGIN PASSWORD NULL"),
        terminate,
        format!("DROP ROLE {name}"),
    ]
}

/// A role that can become a privileged one counts as privileged, as `CREATEROLE` can before PostgreSQL 16.
/// An MD5 hash is withheld, because it logs in like the password. The function checks its caller too, since
/// `ALTER DEFAULT PRIVILEGES` may have let others execute it.
fn function_body<'a>(own_roles: impl Iterator<Item = &'a str>) -> String {
    let privileged: Vec<_> = own_roles.chain(PRIVILEGED_ROLES).chain([GROUP]).map(escape_literal).collect();
    format!(
        "SELECT r.rolname, r.rolpassword FROM pg_authid r \
         WHERE r.rolname = $1 AND pg_has_role(session_user, '{GROUP}', 'MEMBER') \
         AND r.rolcanlogin AND starts_with(r.rolpassword, 'SCRAM-SHA-256$') AND coalesce(r.rolvaliduntil > now(), true) \
         AND NOT EXISTS (SELECT FROM pg_authid p WHERE (p.rolsuper OR p.rolreplication OR p.rolname IN ({}) \
         OR p.rolcreaterole AND current_setting('server_version_num')::int < 160000) \
         AND pg_has_role(r.oid, p.oid, 'MEMBER'))",
        privileged.join(", ")
    )
}

//! The agent's own roles: creates them, and makes them fit in data that has gone back in time.
//!
//! Passwords must not reach the server log, so only their hashes are sent, and statement logging is off for the session.

pub(crate) mod access;
mod restored;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::{Credentials, PostgresConfig};
use tamada_pg_client::{Client, os_user_name, pooler, stored_password};

use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::job::{REWIND_FUNCTIONS, STATEMENT_TIMEOUT};
use crate::{PgError, Postgres};
pub(crate) use restored::{is_login_failure, refused_by_restored_data};

/// The roles that `tamada init --adopt` creates, and the comment by which a repeated adoption knows them.
pub const ADOPTED_ROLES: [&str; 3] = ["tamada_superuser", "tamada_replicator", "tamada_rewinder"];
pub const ADOPTED_ROLE_COMMENT: &str = "tamada init --adopt";
/// Marks the other roles that an agent has set up, so that an agent with other roles can close them after a restore.
const COMMENT: &str = "used by the Tamada agents";

/// An MD5 hash would not satisfy a rule that asks for SCRAM. The changes are for this server alone, so neither event
/// triggers nor Citus pass them on.
const RESTORED_SESSION: &str = "SET password_encryption = 'scram-sha-256'; SET session_replication_role = replica; \
     SET citus.enable_ddl_propagation = off";

impl Postgres {
    pub(crate) async fn connect_for_roles(&self) -> Result<Client, PgError> {
        let mut client = self.0.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
        client.timeout = Some(STATEMENT_TIMEOUT);
        client.disable_logging_and_sync_commit().await?;
        if self.has_restored_roles() {
            client.query(RESTORED_SESSION).await?;
        }
        Ok(client)
    }
}

fn superuser_name(config: &PostgresConfig) -> String {
    config.superuser.username.clone().unwrap_or_else(os_user_name)
}

fn own_names(config: &PostgresConfig) -> Vec<String> {
    let others = [&config.replication].into_iter().chain(&config.rewind).filter_map(|login| login.username.clone());
    [superuser_name(config)].into_iter().chain(others).collect()
}

pub(crate) async fn create_superuser(client: &mut Client, config: &PostgresConfig) -> Result<(), PgError> {
    create_or_alter_role(client, &superuser_name(config), &config.superuser, "SUPERUSER").await
}

pub(crate) async fn create_others(client: &mut Client, config: &PostgresConfig) -> Result<(), PgError> {
    if let Some(name) = &config.replication.username {
        create_or_alter_role(client, name, &config.replication, "REPLICATION").await?;
    }
    let own = config.rewind.as_ref().filter(|rewind| rewind.username != config.superuser.username);
    if let Some((rewind, name)) = own.and_then(|rewind| Some((rewind, rewind.username.as_ref()?))) {
        create_or_alter_role(client, name, rewind, "").await?;
        client.query(&rewind_grants(config, name).join("; ")).await?;
    }
    Ok(())
}

/// What the rewind user needs to connect, also if `PUBLIC` may not, and to read the files.
pub(crate) fn rewind_grants(config: &PostgresConfig, user: &str) -> [String; 2] {
    let (database, user) = (escape_identifier(&config.database), escape_identifier(user));
    let functions = REWIND_FUNCTIONS.map(|function| format!("pg_catalog.{function}")).join(", ");
    [
        format!("GRANT CONNECT ON DATABASE {database} TO {user}"),
        format!("GRANT EXECUTE ON FUNCTION {functions} TO {user}"),
    ]
}

/// The one step after every kind of restore. It is a single transaction, and can be repeated.
pub(crate) async fn fit(client: &mut Client, config: &PostgresConfig) -> Result<(), PgError> {
    client.query("BEGIN").await?;
    create_superuser(client, config).await?;
    create_others(client, config).await?;
    let own = literals(&own_names(config));
    for statement in client.query(&format!("{}; {}", lift_limits(&own), pooler::close_restored_roles())).await?.concat()
    {
        client.query(&statement.text(0)).await?;
    }
    let former = client.query(&close_former_roles(&own)).await?.concat();
    for role in &former {
        client.query(&role.text(1)).await?;
    }
    client.query("COMMIT").await?;
    for role in &former {
        tracing::warn!(
            "the agents of the restored data used the role {}, and these do not: {}",
            role.text(0),
            role.text(1)
        );
    }
    Ok(())
}

/// The statements that remove whatever else would keep the agents' roles from logging in.
fn lift_limits(own: &str) -> String {
    format!(
        "SELECT format('ALTER ROLE %I VALID UNTIL ''infinity''', rolname) FROM pg_authid \
         WHERE rolname IN ({own}) AND rolvaliduntil < 'infinity'; \
         SELECT format('ALTER ROLE %I CONNECTION LIMIT -1', rolname) FROM pg_authid \
         WHERE rolname IN ({own}) AND rolconnlimit <> -1; \
         SELECT format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), rolname) FROM pg_authid \
         WHERE rolname IN ({own}) AND NOT has_database_privilege(oid, current_database(), 'CONNECT')"
    )
}

/// Each role that was an agent's and is not now, with the statement that closes it. The role of the operating system's
/// user loses only its password, so that `sudo -u postgres psql` keeps working.
fn close_former_roles(own: &str) -> String {
    let (adopted, os_user) = (literals(&ADOPTED_ROLES), escape_literal(&os_user_name()));
    format!(
        "SELECT rolname, format('ALTER ROLE %I %sPASSWORD NULL', rolname, \
         CASE WHEN rolname <> {os_user} THEN 'NOLOGIN ' END) FROM pg_authid \
         WHERE rolname NOT IN ({own}) AND (rolname IN ({adopted}) \
         OR shobj_description(oid, 'pg_authid') = '{COMMENT}') \
         AND (rolpassword IS NOT NULL OR rolcanlogin AND rolname <> {os_user})"
    )
}

fn literals(names: &[impl AsRef<str>]) -> String {
    names.iter().map(|name| escape_literal(name.as_ref())).collect::<Vec<_>>().join(", ")
}

/// An operator's comment on the role stays.
async fn create_or_alter_role(
    client: &mut Client,
    name: &str,
    credentials: &Credentials,
    attributes: &str,
) -> Result<(), PgError> {
    let mut options = format!("WITH {attributes} LOGIN");
    if let Some(password) = credentials.password.as_ref().filter(|password| !password.is_empty()) {
        let encryption = client.query_row("SHOW password_encryption").await?.text(0);
        options
            .push_str(&format!(" PASSWORD {}", escape_literal(&stored_password(password.expose(), name, &encryption))));
    }
    let (role, literal) = (escape_identifier(name), escape_literal(name));
    let comment = if ADOPTED_ROLES.contains(&name) { ADOPTED_ROLE_COMMENT } else { COMMENT };
    let existing = format!("SELECT 1 FROM pg_catalog.pg_roles WHERE rolname = {literal}");
    let body = format!(
        "BEGIN IF EXISTS ({existing}) THEN ALTER ROLE {role} {options}; ELSE CREATE ROLE {role} {options}; END IF; \
         IF EXISTS ({existing} AND pg_catalog.shobj_description(oid, 'pg_authid') IS NULL) \
         THEN COMMENT ON ROLE {role} IS '{comment}'; END IF; END"
    );
    client.query(&format!("DO {}", escape_literal(&body))).await?;
    Ok(())
}

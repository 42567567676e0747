//! The files of the PgBouncer that `tamada init client` adds to an application host.
//!
//! PgBouncer refuses to start with a setting that it does not know, so `pgbouncer.ini` has only those of version 1.18,
//! and works after any upgrade.

use std::path::Path;

use tamada_config::pooler::{CONSOLE_USER, Passwords};
use tamada_pg_client::pooler::{LOOKUP_FUNCTION, TRIAL_DATABASE, lookup_role};

use super::{Application, READ_ONLY_PORT, READ_WRITE_PORT};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::files::{Batch, PRIVATE, PUBLIC};
use crate::record::Record;
use crate::render::{CA_CERTIFICATE, CONFIG_DIR};

pub const SETTINGS: &str = "pgbouncer.ini";
pub const RULES: &str = "pgbouncer.hba";
pub const PASSWORDS: &str = "pgbouncer.users";
pub const CERTIFICATE: &str = "pgbouncer.crt";
pub const KEY: &str = "pgbouncer.key";

/// `tamada init install` removes the semicolon of these two if the host's PgBouncer supports the setting.
pub const PREPARED_STATEMENTS: &str = ";max_prepared_statements = 200";
pub const LOOKUP_DATABASE: &str = ";auth_dbname = postgres";

/// Parses the value of `--pooler-port`.
pub fn port(text: &str) -> Result<u16, &'static str> {
    match text.parse() {
        Ok(READ_WRITE_PORT | READ_ONLY_PORT) => Err("the router has that port; the usual one for PgBouncer is 6432"),
        Ok(port @ 1024..) => Ok(port),
        Ok(_) | Err(_) => Err("expected a port from 1024 to 65535, such as 6432"),
    }
}

/// A pooler's port in a stored [`Application`]. `true` stands for [`READ_WRITE_PORT`].
pub mod stored_port {
    use std::num::NonZeroU16;

    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use super::READ_WRITE_PORT;

    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Flag(bool),
        Port(NonZeroU16),
    }

    pub fn serialize<S: Serializer>(port: &Option<u16>, serializer: S) -> Result<S::Ok, S::Error> {
        if *port == Some(READ_WRITE_PORT) { true.serialize(serializer) } else { port.serialize(serializer) }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u16>, D::Error> {
        Ok(match Stored::deserialize(deserializer)? {
            Stored::Flag(has_pooler) => has_pooler.then_some(READ_WRITE_PORT),
            Stored::Port(port) => Some(port.get()),
        })
    }
}

pub fn write(
    host: &Application,
    port: u16,
    cluster: &Cluster,
    record: &Record,
    directory: &Path,
    batch: &mut Batch,
) -> Result<(), Error> {
    let identity = record.authority.issue_for_pooler(cluster, host)?;
    let (role, Passwords { console, lookup }) =
        (lookup_role(&host.name), Passwords::derive(&record.secrets.key, &host.name));
    let passwords = format!("\"{CONSOLE_USER}\" \"{}\"\n\"{role}\" \"{}\"\n", console.expose(), lookup.expose());
    batch.file(directory.join(SETTINGS), settings(host, port, &cluster.options.name, &role), PUBLIC);
    batch.file(directory.join(RULES), rules(&role), PUBLIC);
    batch.file(directory.join(PASSWORDS), passwords, PRIVATE);
    batch.file(directory.join(KEY), identity.key, PRIVATE);
    batch.file(directory.join(CERTIFICATE), identity.certificate, PUBLIC);
    Ok(())
}

/// The operand of `tamadactl pooler add`.
pub fn registration(Application { name, address, .. }: &Application, port: u16) -> String {
    if port == READ_WRITE_PORT { format!("{name}={address}") } else { format!("{name}={}", address.with_port(port)) }
}

/// How the `[databases]` section names the router.
pub fn through_router(port: u16) -> String {
    format!("host=127.0.0.1 port={port}")
}

fn settings(host: &Application, port: u16, scope: &str, role: &str) -> String {
    let (Application { name, address, .. }, router) = (host, through_router(host.router_port()));
    // PgBouncer would start without an address that the host gets only later.
    let listen = if address.is_loopback() { format!("localhost, {address}") } else { "*".to_owned() };
    format!(
        "; The pooler on {name} for the cluster {scope}, written by `tamada init client`. This file has no secret.

[databases]
; Every database, through this host's router.
* = {router} auth_user={role}
; Before 1.21, auth_dbname needs an entry of its own.
{TRIAL_DATABASE} = {router} auth_user={role}
; Without a lookup, whose idle session would make CREATE DATABASE fail.
template1 = {router}

[users]
; Any peer can cause a lookup.
{role} = max_user_connections=10

[pgbouncer]
; The members connect to the console. {RULES} admits applications only from this host.
listen_addr = {listen}
listen_port = {port}
unix_socket_dir =
admin_users = {CONSOLE_USER}

pool_mode = transaction
; DISCARD ALL after each transaction, so that no client's statement, SET or lock reaches another client.
server_reset_query_always = 1
; For each database and user. All hosts together must stay below PostgreSQL's max_connections.
default_pool_size = 20
max_client_conn = 5000
; This line needs version 1.22. From 1.24, it is the default.
{PREPARED_STATEMENTS}
; pgJDBC sends it.
ignore_startup_parameters = extra_float_digits

auth_type = hba
auth_hba_file = {CONFIG_DIR}/{RULES}
auth_file = {CONFIG_DIR}/{PASSWORDS}
auth_query = SELECT * FROM {LOOKUP_FUNCTION}($1)
; This line needs version 1.19. Without it, a lookup's idle session makes DROP DATABASE fail.
{LOOKUP_DATABASE}

client_tls_sslmode = allow
client_tls_cert_file = {CONFIG_DIR}/{CERTIFICATE}
client_tls_key_file = {CONFIG_DIR}/{KEY}
server_tls_sslmode = verify-full
server_tls_ca_file = {CONFIG_DIR}/{CA_CERTIFICATE}

; After one failed connection to the primary, clients are refused for this many seconds.
server_login_retry = 0.1
; A silent peer is dropped after 8 s. The router closes the connections to a lost server sooner.
; Leave tcp_user_timeout unset: it also disconnects a client that pauses while it reads a large result.
tcp_keepalive = 1
tcp_keepidle = 5
tcp_keepintvl = 1
tcp_keepcnt = 3

log_connections = 0
log_disconnections = 0
log_stats = 0
"
    )
}

fn rules(role: &str) -> String {
    format!(
        "# Applications on this host.
host all all 127.0.0.0/8 scram-sha-256
host all all ::1/128 scram-sha-256
# The members pause PgBouncer, and try its lookup of users.
hostssl pgbouncer {CONSOLE_USER} 0.0.0.0/0 scram-sha-256
hostssl pgbouncer {CONSOLE_USER} ::/0 scram-sha-256
hostssl {TRIAL_DATABASE} {role} 0.0.0.0/0 scram-sha-256
hostssl {TRIAL_DATABASE} {role} ::/0 scram-sha-256
"
    )
}

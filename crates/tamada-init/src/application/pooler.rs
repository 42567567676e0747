//! The files of the PgBouncer that `tamada init client --pooler` puts in front of an application host's router.
//!
//! PgBouncer refuses to start with a setting that it does not know, so `pgbouncer.ini` has only those of version 1.18,
//! and works after any upgrade.

use std::path::Path;

use tamada_config::pooler::{CONSOLE_USER, Passwords};
use tamada_pg_client::pooler::{LOOKUP_FUNCTION, TRIAL_DATABASE, lookup_role};

use super::{Application, POOLED_PORT, READ_WRITE_PORT};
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

/// `tamada init install` removes the semicolon if the host's PgBouncer knows the setting.
pub const PREPARED_STATEMENTS: &str = ";max_prepared_statements = 200";

pub fn write(
    host: &Application,
    cluster: &Cluster,
    record: &Record,
    directory: &Path,
    batch: &mut Batch,
) -> Result<(), Error> {
    let identity = record.authority.issue_for_pooler(cluster, host)?;
    let (role, Passwords { console, lookup }) =
        (lookup_role(&host.name), Passwords::derive(&record.secrets.key, &host.name));
    let passwords = format!("\"{CONSOLE_USER}\" \"{}\"\n\"{role}\" \"{}\"\n", console.expose(), lookup.expose());
    batch.file(directory.join(SETTINGS), settings(host, &cluster.options.name, &role), PUBLIC);
    batch.file(directory.join(RULES), rules(&role), PUBLIC);
    batch.file(directory.join(PASSWORDS), passwords, PRIVATE);
    batch.file(directory.join(KEY), identity.key, PRIVATE);
    batch.file(directory.join(CERTIFICATE), identity.certificate, PUBLIC);
    Ok(())
}

/// The last step of the set-up.
pub fn registration_step(host: &Application, cluster: &str) -> String {
    format!("  # then, on a database host:\n  sudo tamadactl pooler add {cluster} {}={}\n", host.name, host.address)
}

fn settings(Application { name, address, .. }: &Application, scope: &str, role: &str) -> String {
    // PgBouncer would start without an address that the host gets only later.
    let listen = if address.is_loopback() { format!("localhost, {address}") } else { "*".to_owned() };
    format!(
        "; The pooler on {name} for the cluster {scope}, written by `tamada init client`. This file has no secret.

[databases]
; Every database, through this host's router.
* = host=127.0.0.1 port={POOLED_PORT} auth_user={role}
; Without a lookup, whose idle session would make CREATE DATABASE fail.
template1 = host=127.0.0.1 port={POOLED_PORT}

[users]
; Any peer can cause a lookup, in any database.
{role} = max_user_connections=10

[pgbouncer]
; The members connect to the console. {RULES} admits applications only from this host.
listen_addr = {listen}
listen_port = {READ_WRITE_PORT}
unix_socket_dir =
admin_users = {CONSOLE_USER}

pool_mode = transaction
; For each database and user. All hosts together must stay below PostgreSQL's max_connections.
default_pool_size = 20
max_client_conn = 5000
; Versions before 1.21 do not start with this line. From 1.24, it is the default.
{PREPARED_STATEMENTS}
; pgJDBC sends it.
ignore_startup_parameters = extra_float_digits

auth_type = hba
auth_hba_file = {CONFIG_DIR}/{RULES}
auth_file = {CONFIG_DIR}/{PASSWORDS}
auth_query = SELECT * FROM {LOOKUP_FUNCTION}($1)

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

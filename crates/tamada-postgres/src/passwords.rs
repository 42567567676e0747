//! Rotated passwords: sets them on the primary, and logs in to local data that has not got them yet.

use std::collections::BTreeMap;
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::Secret;
use tamada_net::clock::Deadline;
use tamada_pg_client::{Client, Target};

use crate::connect::{Connector, StatementTimeout, connect};
use crate::{PgError, Postgres, pgpass};

const INVALID_PASSWORD: &str = "28P01";
/// After all former passwords were refused. Each attempt costs a process and a line in the server's log.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// By user; updated by each local login. A stale value costs one failed login.
#[derive(Default)]
pub(crate) struct FormerLogins(BTreeMap<String, FormerLogin>);

/// What the last login of one user to the local server has shown, unless its current password worked.
#[derive(Clone)]
enum FormerLogin {
    Accepted(Secret),
    AllRefused { retry: Deadline },
}

impl Postgres {
    /// Gives the role this verifier, and returns whether it had another one. The commit waits for no standby, because
    /// the standbys may be unable to connect until then.
    pub async fn set_password(&self, role: &str, verifier: &str) -> Result<bool, PgError> {
        let mut client = self.0.connector.connect_locally("passwords", StatementTimeout::Short).await?;
        let query = format!("SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = {}", escape_literal(role));
        if client.query_row(&query).await?.get(0) == Some(verifier) {
            return Ok(false);
        }
        client.disable_logging_and_sync_commit().await?;
        client.query(&format!("ALTER ROLE {} PASSWORD {}", escape_identifier(role), escape_literal(verifier))).await?;
        self.0.connector.former_logins.with(|logins| logins.0.remove(role));
        Ok(true)
    }

    /// Whether the WAL receiver would reconnect with a former password. The HA cycle rewrites the password file.
    pub async fn receiver_has_former_password(&self) -> Result<bool, PgError> {
        if !self.0.conf.with(|conf| conf.recovery.contains_key("primary_conninfo")) {
            return Ok(false);
        }
        self.files_quick(|config| Ok(pgpass::has_any(&config.pgpass, &config.replication.former_passwords))).await
    }
}

impl Connector {
    /// Data that has not replayed a rotation knows only a former password. Only the local server is offered those.
    pub async fn log_in_locally(&self, target: Target, former: &[Secret]) -> Result<Client, PgError> {
        let Some(current) = target.password.as_ref().filter(|_| !former.is_empty()) else {
            return connect(&target).await;
        };
        let last = self.former_logins.with(|logins| logins.0.get(&target.user).cloned());
        let accepted = match last {
            Some(FormerLogin::AllRefused { retry }) if !retry.has_passed() => return connect(&target).await,
            Some(FormerLogin::AllRefused { .. }) | None => None,
            Some(FormerLogin::Accepted(password)) => Some(password),
        };
        let candidates: Vec<&Secret> = accepted.iter().chain([current]).chain(former).collect();
        for password in candidates {
            match connect(&Target { password: Some(password.clone()), ..target.clone() }).await {
                Ok(client) => {
                    self.former_logins.with(|logins| match password == current {
                        true => logins.0.remove(&target.user),
                        false => logins.0.insert(target.user.clone(), FormerLogin::Accepted(password.clone())),
                    });
                    return Ok(client);
                }
                Err(PgError::Refused { sqlstate, .. }) if sqlstate == INVALID_PASSWORD => {}
                // With `sslmode=prefer`, this combines the refusals with and without TLS.
                Err(PgError::ConnectionFailed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        // A standby may have replayed the rotation during the search.
        connect(&target).await.inspect_err(|_| {
            let refused = FormerLogin::AllRefused { retry: Deadline::after(SEARCH_INTERVAL) };
            self.former_logins.with(|logins| logins.0.insert(target.user.clone(), refused));
        })
    }
}

//! Rotated passwords: sets them on the primary, and logs in to local data that has another password.

use std::collections::BTreeMap;
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::Secret;
use tamada_os::clock::Deadline;
use tamada_pg_client::{Client, Host, Replication, Target};

use crate::connect::{Connector, StatementTimeout, connect, over_socket};
use crate::{PgError, Postgres, pgpass};

/// After all other ways were refused. Each attempt costs a process and a line in the server's log.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// How often the configured password is tried while another way works.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// By user; updated by each local login. A stale value costs one failed login.
#[derive(Default)]
pub(crate) struct FormerLogins(BTreeMap<String, FormerLogin>);

/// What the last login of one user to the local server has shown, unless its current password worked.
#[derive(Clone)]
enum FormerLogin {
    Accepted { way: Way, retry: Deadline },
    AllRefused { retry: Deadline },
}

#[derive(Clone, PartialEq)]
enum Way {
    Password(Secret),
    Peer,
}

impl Way {
    /// A server that is busy, starts or stops says nothing about the way.
    fn is_refused(&self, error: &PgError) -> bool {
        match self {
            Self::Password(_) => is_refusal(error),
            Self::Peer => !matches!(error, PgError::Rejecting { .. } | PgError::TimedOut(_)),
        }
    }
}

impl Postgres {
    /// Whether the local server refuses the superuser's password now, and admits the agent by `peer`.
    pub async fn needs_peer(&self) -> bool {
        self.0.connector.peer_user().await.is_some()
    }

    /// Gives the role this verifier, and returns whether it had another one. The commit waits for no standby, because
    /// the standbys may be unable to connect until then.
    pub async fn set_password(&self, role: &str, verifier: &str) -> Result<bool, PgError> {
        let mut client = self.0.connector.connect_locally("passwords", StatementTimeout::Short).await?;
        let columns = "rolpassword, rolvaliduntil < pg_catalog.now()";
        let query = format!("SELECT {columns} FROM pg_catalog.pg_authid WHERE rolname = {}", escape_literal(role));
        let row = client.query_row(&query).await?;
        if row.get(0) == Some(verifier) {
            return Ok(false);
        }
        client.disable_logging_and_sync_commit().await?;
        // A past expiry would apply to the new password too.
        let expiry = if row.get(1) == Some("t") { " VALID UNTIL 'infinity'" } else { "" };
        let (name, password) = (escape_identifier(role), escape_literal(verifier));
        client.query(&format!("ALTER ROLE {name} PASSWORD {password}{expiry}")).await?;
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
    /// The superuser, if it needs `peer`. Logs in to find out, because an open session outlasts a change of password.
    pub async fn peer_user(&self) -> Option<String> {
        let user = self.local_target("login", StatementTimeout::Short, None).user;
        self.former_logins.with(|logins| {
            if let Some(FormerLogin::Accepted { way: Way::Peer, retry }) = logins.0.get_mut(&user) {
                *retry = Deadline::after(Duration::ZERO);
            }
        });
        // A server that does not answer leaves what is known.
        let _ = Box::pin(self.connect_locally("login", StatementTimeout::Short)).await;
        let way = self.former_logins.with(|logins| logins.0.get(&user).cloned());
        matches!(way, Some(FormerLogin::Accepted { way: Way::Peer, .. })).then_some(user)
    }

    /// Tries the configured password, and then the other ways in. Only the local server is offered those.
    ///
    /// Data that has not replayed a rotation knows only a former password. After an operator's `ALTER ROLE … PASSWORD`,
    /// the agent knows none, but `pg_hba.conf` may admit it by `peer`.
    pub async fn log_in_locally(&self, target: Target, former: &[Secret]) -> Result<Client, PgError> {
        let last = self.former_logins.with(|logins| logins.0.get(&target.user).cloned());
        match &last {
            Some(FormerLogin::AllRefused { retry }) if !retry.has_passed() => return connect(&target).await,
            Some(FormerLogin::Accepted { way, retry }) if !retry.has_passed() => {
                match self.log_in_by(way, &target).await {
                    Err(error) if way.is_refused(&error) => {}
                    result => return result,
                }
            }
            Some(_) | None => {}
        }
        let remember = |login: Option<FormerLogin>| {
            self.former_logins.with(|logins| match login {
                Some(login) => logins.0.insert(target.user.clone(), login),
                None => logins.0.remove(&target.user),
            });
        };
        let refusal = match connect(&target).await {
            Err(error) if is_refusal(&error) && target.password.is_some() => error,
            result => return result.inspect(|_| remember(None)),
        };
        let runs_sql = target.replication != Replication::Physical;
        let may_use_peer = runs_sql && matches!(target.host, Host::Tcp(_)) && refusal.is_wrong_password();
        for way in former.iter().cloned().map(Way::Password).chain(may_use_peer.then_some(Way::Peer)) {
            match self.log_in_by(&way, &target).await {
                Ok(client) => {
                    if way == Way::Peer && !matches!(last, Some(FormerLogin::Accepted { way: Way::Peer, .. })) {
                        tracing::warn!(
                            "PostgreSQL refuses the configured password of {}, so the agent uses the Unix socket; \
                             `tamadactl password rotate superuser` sets a new one",
                            target.user
                        );
                    }
                    remember(Some(FormerLogin::Accepted { way, retry: Deadline::after(RECHECK_INTERVAL) }));
                    return Ok(client);
                }
                Err(error) if way.is_refused(&error) => {}
                Err(error) => return Err(error),
            }
        }
        remember(Some(FormerLogin::AllRefused { retry: Deadline::after(SEARCH_INTERVAL) }));
        // A standby may have replayed the rotation during the search.
        if former.is_empty() { Err(refusal) } else { connect(&target).await }
    }

    async fn log_in_by(&self, way: &Way, target: &Target) -> Result<Client, PgError> {
        match way {
            Way::Password(password) => connect(&Target { password: Some(password.clone()), ..target.clone() }).await,
            Way::Peer => {
                let (at, why) = (target.host.to_string(), "no Unix socket".to_owned());
                let no_socket = || PgError::ConnectionFailed { at, why, is_wrong_password: false };
                let host = self.socket().await.ok_or_else(no_socket)?;
                connect(&Target { password: None, ..over_socket(host, target) }).await
            }
        }
    }
}

/// With `sslmode=prefer`, `ConnectionFailed` combines the refusals with and without TLS.
fn is_refusal(error: &PgError) -> bool {
    matches!(error, PgError::ConnectionFailed { .. }) || error.is_wrong_password()
}

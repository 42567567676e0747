//! Checks that the application's databases admit logins, as a part of the login check.
//!
//! The leader tries the databases in use, and a standby only the one that the leader has found damaged. The damage is a
//! stall only while a standby admits the login: a stalled leader gets no clients for its intact databases either.

use std::time::Duration;

use tamada_model::{Awaited, DatabaseLogins, Mono, Overdue};
use tamada_os::clock::mono;
use tamada_pg_client::Client;
use tamada_process::pasteable;

use super::Stalls;
use crate::PgError;
use crate::connect::{Connector, LOGIN_CHECK};
use crate::equivalence::locked_databases;

/// The databases that admit logins, and whether each is in use. A refused login counts as a rollback.
const DATABASES: &str = "SELECT oid, datname, \
    ended > 0 AND (ended * 10 >= max(ended) OVER () OR pg_stat_get_db_numbackends(oid) > 0) \
    FROM pg_database, LATERAL (SELECT pg_stat_get_db_xact_commit(oid) + pg_stat_get_db_xact_rollback(oid)) AS it (ended) \
    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 AND datname <> current_database() \
    ORDER BY ended DESC";

/// A package changes this when it adds, replaces or removes a library.
const LIBRARIES_CHANGED: &str = "SELECT (pg_stat_file(setting)).modification FROM pg_config WHERE name = 'PKGLIBDIR'";

/// The most databases that one check logs in to.
const MAX_LOGINS: usize = 3;

/// What the cluster needs of this member's check. A database is given by its OID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DatabaseDuty {
    /// `intact` has the database that a standby admits logins to, if that standby could take over.
    Leader { intact: Option<u32> },
    /// `suspect` is damaged on the leader.
    Standby { suspect: Option<u32> },
}

#[derive(Default)]
pub(super) struct Databases {
    duty: Option<DatabaseDuty>,
    /// The suspect of the last check, and whether it admitted the login.
    tried: Option<(u32, bool)>,
    damage: Option<Damage>,
    libraries_changed: Option<String>,
}

struct Damage {
    database: u32,
    error: String,
    /// The first and the last failure.
    seen: (Mono, Mono),
}

impl Databases {
    fn suspect(&self) -> Option<u32> {
        let Some(DatabaseDuty::Standby { suspect }) = self.duty else { return None };
        suspect
    }

    /// Without a working login of the agent's own, the results would go stale.
    pub fn forget(&mut self) {
        (self.tried, self.damage) = (None, None);
    }

    /// For how long the logins have failed; zero while the leader awaits this standby's first result.
    pub fn failing_for(&self) -> Option<Duration> {
        let is_awaited = self.suspect() != self.tried.map(|(database, _)| database);
        self.damage.as_ref().map(|damage| mono().since(damage.seen.0)).or(is_awaited.then_some(Duration::ZERO))
    }

    pub fn overdue(&self) -> Option<Overdue> {
        let Damage { database, error, seen: (first, last) } = self.damage.as_ref()?;
        let (error, since_last) = (Some(error.clone()), mono().since(*last));
        let awaited =
            Awaited::Login { error, restart_may_help: false, preload: None, is_one_database: true, since_last };
        let waited = Duration::from_secs(last.since(*first).as_secs());
        let is_stall = self.duty == Some(DatabaseDuty::Leader { intact: Some(*database) }) && !waited.is_zero();
        is_stall.then_some(Overdue { awaited, waited })
    }
}

impl Stalls {
    pub fn set_database_duty(&self, duty: DatabaseDuty) {
        self.connector.logins().with(|logins| logins.databases.duty = Some(duty));
    }

    /// When the server's directory of libraries last changed, as of the last login check.
    pub fn libraries_changed(&self) -> Option<String> {
        self.connector.logins().with(|logins| logins.databases.libraries_changed.clone())
    }

    pub(crate) fn database_logins(&self) -> DatabaseLogins {
        self.connector.logins().with(|logins| {
            let Databases { tried, damage, .. } = &logins.databases;
            let intact = tried.and_then(|(database, admits)| admits.then_some(database));
            DatabaseLogins { damaged: damage.as_ref().map(|damage| damage.database), intact }
        })
    }
}

/// `client` is the session in the agent's own database.
///
/// Each session ends before its first statement, so `DROP DATABASE` and its like, which wait 5 s, never fail on it.
pub(super) async fn check(connector: &Connector, mut client: Client) {
    let logins = connector.logins();
    if let Ok(row) = client.query_row(LIBRARIES_CHANGED).await {
        logins.with(|logins| logins.databases.libraries_changed = Some(row.text(0)));
    }
    let (duty, suspect) = logins.with(|logins| (logins.databases.duty, logins.databases.suspect()));
    let leads = matches!(duty, Some(DatabaseDuty::Leader { .. }));
    let known = logins.with(|logins| logins.databases.damage.as_ref().map(|damage| damage.database));
    let (mut admits, mut found) = (false, None);
    for (database, name) in list(client, leads, if leads { known } else { suspect }).await.unwrap_or_default() {
        match connector.connect_quietly(LOGIN_CHECK, Some(&name)).await {
            Ok(_) => admits = true,
            Err(error) if error.proves_damage_at_login() => {
                found = Some((database, pasteable::mask(&error.to_string())));
                break;
            }
            Err(error) => tracing::debug!("logging in to the database {name}: {error}"),
        }
    }
    logins.with(|logins| {
        let (now, before) = (mono(), logins.databases.damage.take());
        logins.databases.tried = suspect.map(|database| (database, admits));
        logins.databases.damage = found.clone().map(|(database, error)| {
            let since = before.filter(|before| before.database == database).map_or(now, |before| before.seen.0);
            Damage { database, error, seen: (since, now) }
        });
    });
}

/// Apart from the agent's own.
pub(crate) async fn databases_in_use(client: &mut Client) -> Result<Vec<String>, PgError> {
    Ok(client.query_rows(DATABASES).await?.iter().filter(|row| row.boolean(2)).map(|row| row.text(1)).collect())
}

/// The databases to try: `first`, and with `in_use` the busiest. A login to a locked one would leave a waiting backend.
async fn list(mut client: Client, in_use: bool, first: Option<u32>) -> Result<Vec<(u32, String)>, PgError> {
    let mut rows = if in_use || first.is_some() { client.query_rows(DATABASES).await? } else { Vec::new() };
    rows.retain(|row| row.number(0) == first || in_use && row.boolean(2));
    rows.sort_by_key(|row| row.number(0) != first);
    let locked = if rows.is_empty() { Default::default() } else { locked_databases(&mut client).await? };
    let databases = rows.iter().take(MAX_LOGINS).filter_map(|row| Some((row.number(0)?, row.text(1))));
    Ok(databases.filter(|(_, name)| !locked.contains(name)).collect())
}

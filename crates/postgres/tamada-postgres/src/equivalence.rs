//! Finds what the databases use and this host lacks: versions of collations, locales, libraries and extensions.
//!
//! It reads catalogs and directories. A library's initialization can do anything, so it loads only those that a client's
//! ordinary statements load too.

mod collations;
mod libraries;
mod stakes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Code, Equivalence};
use tamada_os::clock::Deadline;
use tamada_pg_client::Client;

use crate::PgError;
use crate::connect::Connector;
use crate::guarded::Guarded;
use crate::stall::databases_in_use;
use crate::supervisor::{Common, SharedConfig};
use collations::Database;
pub use libraries::ClusterLibraries;
pub(crate) use libraries::LIBRARIES;
use stakes::Stakes;

const SESSION: &str = "equivalence";

/// No further database is visited after this time. Their order is random, so later surveys reach the others.
const TIME_LIMIT: Duration = Duration::from_secs(300);
/// `CREATE DATABASE` and `DROP DATABASE` wait 5 s for other sessions to end. A statement that begins at this limit
/// ends 2 s later.
const SESSION_LIMIT: Duration = Duration::from_millis(2500);
/// PostgreSQL logs a refused login, and one to a database with another collation version, whatever the session's options.
const MAX_LOGGED_LOGINS: usize = 10;
/// Between two databases, if there are many.
const PAUSE: Duration = Duration::from_millis(20);

/// The database was dropped, or closed for connections, after it was listed.
const GONE: [&str; 2] = ["3D000", "55000"];
const REFUSED_BY_HBA: [&str; 1] = ["28000"];

/// The databases in which a login can wait for a lock. `lock_timeout` does not apply that early, and the backend would
/// outlast its connection. The catalogs' OIDs are below 10000. `CREATE DATABASE` has a `ShareLock` on its template.
const LOCKED: &str = "SELECT DISTINCT datname FROM pg_locks JOIN pg_database d \
    ON d.oid = CASE WHEN classid = 'pg_database'::regclass AND locktype = 'object' THEN objid \
        WHEN relation < 10000 AND locktype = 'relation' THEN database END \
    WHERE mode = 'AccessExclusiveLock' OR mode = 'ShareLock' AND locktype = 'object'";

/// One use of something that this host lacks.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UnmetNeed {
    pub code: Code,
    /// The library, extension, locale or collation provider that `text` names.
    pub name: String,
    /// It follows the member's name, and names no database.
    pub text: String,
    /// Such as "the database shop".
    pub affected: String,
    pub impact: Impact,
}

/// What fails while a need is unmet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Impact {
    Nothing,
    /// A function or a slot, which may be a leftover that no client calls.
    SomeCalls,
    /// Logins to a database, or an extension's statements.
    Clients,
    /// Every login that this parameter applies to.
    Logins(&'static str),
    /// Every use of an installed library, because the server must preload it.
    Loading,
}

#[derive(Default)]
pub struct Survey {
    of_server: Vec<UnmetNeed>,
    /// A database that could not be visited keeps its earlier entry.
    by_database: BTreeMap<String, Vec<UnmetNeed>>,
    /// Likewise by database.
    stakes: BTreeMap<String, Stakes>,
    /// A primary's databases that no client uses.
    unused: BTreeSet<String>,
    next_preloads: BTreeSet<String>,
    /// A primary's logical slots that are in use, or all of a standby's.
    pub slots: Vec<String>,
    pub preloads: BTreeSet<String>,
    pub plugins: BTreeSet<String>,
    /// What was left out, and why. It names no database.
    pub incomplete: Option<String>,
    /// A database was left out, and not because of `pg_hba.conf`, which may keep the agent out on purpose.
    pub has_failed: bool,
}

impl Survey {
    /// Up to this number, a survey is cheap enough to run without pauses.
    pub const FEW_DATABASES: usize = 50;

    pub fn unmet(&self) -> impl Iterator<Item = &UnmetNeed> {
        self.of_server.iter().chain(self.by_database.values().flatten())
    }

    /// What keeps a database from working. A primary counts only what fails the clients of a database in use.
    pub fn fatal(&self, is_primary: bool) -> impl Iterator<Item = &UnmetNeed> {
        let databases = self.by_database.iter().filter(move |(name, _)| !is_primary || !self.unused.contains(*name));
        let least = if is_primary { Impact::Clients } else { Impact::SomeCalls };
        self.of_server.iter().chain(databases.flat_map(|(_, unmet)| unmet)).filter(move |unmet| unmet.impact >= least)
    }

    pub fn databases(&self) -> usize {
        self.by_database.len()
    }
}

/// What a survey has learned about the host, so that it asks once.
struct Host {
    libraries: libraries::Installed,
    locales: collations::Locales,
    logged_logins: usize,
}

struct Omission {
    cause: String,
    is_due_to_hba: bool,
}

/// Surveys what this member's databases need, and what its host has.
#[derive(Clone)]
pub struct Surveyor {
    config: SharedConfig,
    connector: Connector,
    /// Replaced after each survey. If stale, a tie in the leader race is broken the wrong way.
    equivalence: Guarded<Option<Arc<Equivalence>>>,
}

impl Surveyor {
    pub(crate) fn new(common: &Common) -> Self {
        Self { config: common.config.clone(), connector: common.connector.clone(), equivalence: Guarded::default() }
    }

    /// Later probes report this. It outlasts a restart, which changes no package.
    pub fn set_equivalence(&self, equivalence: Equivalence) {
        self.equivalence.set(Some(Arc::new(equivalence)));
    }

    pub(crate) fn equivalence(&self) -> Option<Arc<Equivalence>> {
        self.equivalence.get()
    }

    /// Connects to one database after the other.
    pub async fn survey(&self, cluster: &ClusterLibraries, before: &Survey) -> Result<Survey, PgError> {
        self.visit_all(cluster, before).await.or_else(|error| {
            let unmet = shown_by(error, &format!("the database {}", self.config.get().database))?;
            let (preloads, plugins) = (before.preloads.clone(), before.plugins.clone());
            Ok(Survey { of_server: unmet, preloads, plugins, ..Survey::default() })
        })
    }

    async fn visit_all(&self, cluster: &ClusterLibraries, before: &Survey) -> Result<Survey, PgError> {
        let (deadline, mut survey) = (Deadline::after(TIME_LIMIT), Survey::default());
        let mut client = self.connector.connect_quietly(SESSION, None).await?;
        let databases = Database::list(&mut client).await?;
        let libraries = libraries::Installed::read(&mut client, cluster, &mut survey).await?;
        survey.read_server_stakes(&mut client, before).await?;
        let in_use = databases_in_use(&mut client).await?;
        // A crash resets the statistics.
        let is_unused =
            |name: &String| !in_use.is_empty() && !in_use.contains(name) && *name != self.config.get().database;
        survey.unused = databases.iter().map(|it| it.name.clone()).filter(is_unused).collect();
        let locked = locked_databases(&mut client).await?;
        drop(client);
        let mut host = Host { libraries, locales: Default::default(), logged_logins: 0 };
        let mut left_out = Vec::<(&String, Omission)>::new();
        let omit = |cause: &str, is_due_to_hba| Omission { cause: cause.to_owned(), is_due_to_hba };
        for database in &databases {
            survey.of_server.extend(database.other_version.clone());
            let mut stakes = before.stakes.get(&database.name).cloned().unwrap_or_default();
            let found = if deadline.has_passed() {
                Err(omit("the time limit was reached", false))
            } else if locked.contains(&database.name) {
                Err(omit("a system catalog is locked", false))
            } else if host.logged_logins >= MAX_LOGGED_LOGINS {
                Err(omit("more logins would flood PostgreSQL's log", left_out.iter().any(|(_, it)| it.is_due_to_hba)))
            } else {
                if databases.len() > Survey::FEW_DATABASES {
                    tokio::time::sleep(PAUSE).await;
                }
                let found = self.visit(database, &mut host, &mut stakes).await;
                found.or_else(|error| shown_by(error, &database.describe())).map_err(|error| {
                    tracing::debug!("checking the database {}: {error}", database.name);
                    omit(&error.without_names(), error.has_sqlstate(&REFUSED_BY_HBA))
                })
            };
            let found = found.unwrap_or_else(|omission| {
                left_out.push((&database.name, omission));
                before.by_database.get(&database.name).cloned().unwrap_or_default()
            });
            survey.by_database.insert(database.name.clone(), found);
            survey.stakes.insert(database.name.clone(), stakes);
        }
        if left_out.iter().any(|(_, it)| !it.is_due_to_hba) {
            // `DROP DATABASE` can end a visit with many different errors.
            let remaining = Database::list(&mut self.connector.connect_quietly(SESSION, None).await?).await?;
            let remaining = BTreeSet::from_iter(remaining.into_iter().map(|database| database.name));
            left_out.retain(|(name, _)| remaining.contains(*name));
            survey.by_database.retain(|name, _| remaining.contains(name));
            survey.stakes.retain(|name, _| remaining.contains(name));
        }
        let worst = left_out.iter().map(|(_, it)| it).min_by_key(|it| it.is_due_to_hba);
        survey.has_failed = worst.is_some_and(|it| !it.is_due_to_hba);
        let left_out = worst.map(|it| format!("{} of {} databases: {}", left_out.len(), databases.len(), it.cause));
        survey.incomplete = left_out.or_else(|| host.locales.limitation());
        Ok(survey)
    }

    async fn visit(
        &self,
        database: &Database,
        host: &mut Host,
        stakes: &mut Stakes,
    ) -> Result<Vec<UnmetNeed>, PgError> {
        if let Some(unmet) = host.locales.known_refusal(database) {
            return Ok(vec![unmet]);
        }
        let session = self.connector.connect_quietly(SESSION, Some(&database.name)).await;
        host.logged_logins += usize::from(session.is_err() || database.other_version.is_some());
        let mut client = match session {
            Ok(client) => client,
            Err(error) if error.proves_damage() => return Err(error),
            Err(error) if error.has_sqlstate(&GONE) => return Ok(Vec::new()),
            Err(error) => {
                return match host.locales.refusal(database, error) {
                    Err(error) if error.proves_damage_at_login() => Ok(damaged(&error, &database.describe())),
                    other => other.map(|unmet| vec![unmet]),
                };
            }
        };
        let read = async {
            let mut unmet = host.locales.check(&mut client, database).await?;
            *stakes = Stakes::read(&mut client).await?;
            unmet.extend(host.libraries.check(&mut client, &database.describe(), &stakes.hooked).await?);
            Ok(unmet)
        };
        Deadline::after(SESSION_LIMIT).limit(read).await.unwrap_or(Err(PgError::TimedOut(SESSION_LIMIT)))
    }
}

/// The damage or the missing library that the error proves, or else the error.
fn shown_by(error: PgError, affected: &str) -> Result<Vec<UnmetNeed>, PgError> {
    if error.proves_damage() { Ok(damaged(&error, affected)) } else { libraries::named_in(error, affected) }
}

fn damaged(error: &PgError, affected: &str) -> Vec<UnmetNeed> {
    let (name, text) = (String::new(), "has a database with damaged or missing files".to_owned());
    let affected = format!("{affected} ({error})");
    vec![UnmetNeed { code: Code::DataDamaged, name, text, affected, impact: Impact::Clients }]
}

impl PgError {
    pub(crate) fn has_sqlstate(&self, states: &[&str]) -> bool {
        matches!(self, Self::Refused { sqlstate, .. } if states.contains(&sqlstate.as_str()))
    }

    /// Without libraries and triggers, a login has an internal error only if the catalogs are inconsistent, or the
    /// database's locale is missing.
    pub(crate) fn proves_damage_at_login(&self) -> bool {
        self.proves_damage() || self.has_sqlstate(&["XX000"])
    }

    /// The cause for any client to read. The server's message may name a database or a role.
    pub fn without_names(&self) -> String {
        if let Self::Refused { sqlstate, .. } = self {
            return format!("PostgreSQL refuses with SQLSTATE {sqlstate}");
        }
        if matches!(self, Self::TimedOut(_)) { self.to_string() } else { "the agent cannot connect".to_owned() }
    }
}

pub(crate) async fn locked_databases(client: &mut Client) -> Result<BTreeSet<String>, PgError> {
    Ok(client.query_rows(LOCKED).await?.iter().map(|row| row.text(0)).collect())
}

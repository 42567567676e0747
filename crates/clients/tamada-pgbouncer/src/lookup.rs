//! The poolers' lookup of users: the leader provides it in the database, and any member can try it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tamada_config::pooler::Pooler;
use tamada_config::{CheckedConfig, Layers};
use tamada_model::{Report, Secret, Wall};
use tamada_os::clock;
use tamada_pg_client::Session;
use tamada_pg_client::pooler::{AccessError, LOOKUP_FUNCTION, PoolerAccess};
use tokio::time::sleep;

use crate::console::{self, Console, ConsoleError};
use crate::{Shared, target, until};

/// How soon a new database, or one that has lost `CONNECT` for `PUBLIC`, is served.
const INTERVAL: Duration = Duration::from_secs(1);
/// The parameters that an upgrade or a promotion changes.
const CACHED: [&str; 2] = ["server_version", "in_hot_standby"];

/// What the leader knows. Other members have the default.
#[derive(Clone, Default)]
pub(crate) struct Lookups {
    /// The poolers that may have a role, registered or not.
    pub with_role: BTreeSet<String>,
    pub error: Option<String>,
}

/// The roles' passwords by the poolers' names. `None` without `secrets.key`: such a member changes nothing.
fn wanted(layers: &Layers) -> Option<BTreeMap<String, Secret>> {
    let key = layers.checked.secrets_keys.key()?;
    let poolers = layers.checked.pgbouncer.iter().flat_map(|config| &config.poolers);
    let passwords = |name: &str| tamada_config::pooler::Passwords::derive(key.expose(), name);
    Some(poolers.map(|pooler| (pooler.name.clone(), passwords(&pooler.name).lookup)).collect())
}

/// Identifies the run of this member's primary, while it has the leader lock.
fn primary(report: &Report) -> Option<Wall> {
    report.probed_primary(clock::mono()).map(|live| live.postmaster_start_time)
}

/// Starts over after each promotion, restore or upgrade, because the data may then be older than the registrations.
pub(crate) async fn run(shared: &Shared) {
    let inputs = &shared.inputs;
    let mut streamed: Option<Wall> = None;
    loop {
        let (server, passwords) = (primary(&inputs.reports.borrow()), wanted(&inputs.configuration.borrow()));
        // A promoted standby has what the former leader provided.
        let is_routine = streamed.take_if(|_| server.is_some()) == server;
        let mut has_changed = |report: &Report| {
            let live = report.postgres.as_ref().and_then(|facts| facts.probe.live());
            streamed = live.filter(|live| live.is_streaming()).map(|live| live.postmaster_start_time).or(streamed);
            primary(report) != server
        };
        let maintained = async {
            if let (Some(_), Some(passwords)) = (server, &passwords) {
                join(maintain(shared, passwords, is_routine), try_all(shared)).await;
            }
            shared.lookups.send_replace(Lookups::default());
            pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            () = until(inputs.reports.clone(), |report| has_changed(report)) => {}
            () = until(inputs.configuration.clone(), |layers| wanted(layers) != passwords) => {}
            never = maintained => match never {},
        }
    }
}

/// Once for a new primary. The periodic checks repeat it, and report a failure.
async fn try_all(shared: &Shared) {
    sleep(INTERVAL).await;
    let layers = shared.inputs.configuration.borrow().clone();
    let poolers = layers.checked.pgbouncer.iter().flat_map(|config| &config.poolers);
    join_all(poolers.map(|pooler| try_through(pooler, &layers.checked))).await;
}

/// Returns when there is no pooler, and nothing is left of one.
async fn maintain(shared: &Shared, passwords: &BTreeMap<String, Secret>, is_routine: bool) {
    shared.lookups.send_modify(|lookups| lookups.with_role.extend(passwords.keys().cloned()));
    // A round that is unlikely to find work must not compete with the first commits after a promotion.
    if is_routine || shared.lookups.borrow().with_role.is_empty() {
        sleep(INTERVAL).await;
    }
    let mut access = PoolerAccess::new(shared.inputs.postgres.clone());
    loop {
        let error = match round(shared, &mut access, passwords).await {
            Ok(()) if passwords.is_empty() => return,
            Ok(()) => None,
            // The HA cycle reports a primary that cannot be queried.
            Err(AccessError::Query(_)) if shared.lookups.borrow().with_role.is_empty() => None,
            Err(error) => Some(error.to_string()),
        };
        shared.lookups.send_modify(|lookups| {
            if let Some(error) = error.as_ref().filter(|_| lookups.error != error) {
                tracing::warn!("the poolers' lookup of users is not up to date: {error}; retrying");
            }
            lookups.error = error;
        });
        sleep(INTERVAL).await;
    }
}

async fn round(
    shared: &Shared,
    access: &mut PoolerAccess,
    passwords: &BTreeMap<String, Secret>,
) -> Result<(), AccessError> {
    let roles = access.converge_roles(passwords).await;
    if roles.is_ok() {
        shared.lookups.send_modify(|lookups| lookups.with_role = passwords.keys().cloned().collect());
    }
    match (roles, passwords.is_empty()) {
        (Ok(true), true) => access.remove_function().await,
        (roles, true) | (roles @ Err(AccessError::Query(_) | AccessError::Group(_)), false) => roles.map(drop),
        // One pooler's role must not keep the function from the others.
        (roles, false) => roles.and(access.provide_function().await),
    }
}

/// Runs the lookup through the pooler, as its role. That needs all that a client's login needs: the router, TLS to the
/// primary, a rule in `pg_hba.conf`, the role's password and the function.
///
/// PgBouncer tells new clients the parameters of the first server that it has reached. If the primary's are others now,
/// this makes it ask again. Only then, because `RECONNECT` can fail a client whose server connection is just opening.
pub(crate) async fn try_through(pooler: &Pooler, checked: &CheckedConfig) -> Result<(), ConsoleError> {
    let Some((target, login)) = target::of_pooler(pooler, checked).zip(target::lookup_login(pooler, checked)) else {
        return Ok(());
    };
    console::attempt(async {
        let mut session = Session::connect_untrusted(&login).await?;
        let settings = CACHED.map(|name| format!("current_setting('{name}', true)")).join(", ");
        let sql = format!("SELECT * FROM {LOOKUP_FUNCTION}(''); SELECT {settings}");
        let actual = session.execute(&sql).await?.map(|set| set.rows.concat()).unwrap_or_default();
        if CACHED.into_iter().zip(actual).any(|(name, actual)| session.parameter(name) != actual.as_deref()) {
            Console::connect(&target).await?.reconnect().await?;
            tracing::info!("sent RECONNECT to the pooler {}, which reported a former server's parameters", pooler.name);
        }
        Ok(())
    })
    .await
}

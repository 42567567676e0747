//! The `application_name` with which a member of a standby cluster streams from the source.
//!
//! It is `name@scope`, because the source may have a synchronous standby of the same name, and would count this
//! member's confirmations as that standby's. The plain name is used only while an operator has put it into the source's
//! `synchronous_standby_names`, so the agent keeps reading that parameter.

use std::time::Duration;

use tamada_model::document::{boolean, truthy};
use tamada_model::{MemberName, Mono, PgMajor, PostgresConfig, RemoteMember, SyncNames};
use tamada_net::clock::mono;

use crate::client::Client;
use crate::dsn::Dsn;
use crate::{PgError, Postgres};

/// Commits on the source wait about this long after an operator has listed the plain name.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Patroni and Tamada keep the dynamic configuration in this file. The rewind user may read it.
const DYNAMIC_CONFIGURATION: &str =
    "SELECT pg_catalog.convert_from(pg_catalog.pg_read_binary_file('patroni.dynamic.json', 0, 10000000, true), 'UTF8')";

#[derive(Default)]
pub(crate) struct SourceName {
    /// The hosts and port of the source that wants the plain name.
    plain_for: Option<(String, u16)>,
    is_checking: bool,
    checked_at: Option<Mono>,
    /// The value of `synchronous_standby_names` for which the source refused SQL. Each attempt is an error in its log.
    refused_sql: Option<String>,
}

/// What one server of the source has in `synchronous_standby_names`. Among several servers, the greatest answer counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Listing {
    NotListed,
    ByOperator,
    /// The name stands for a member of the source.
    ForItsMember,
}

/// A name that is too long gets an alias, so truncation cannot turn it into the plain one.
pub(crate) fn qualified(config: &PostgresConfig) -> MemberName {
    MemberName::new(format!("{}@{}", config.name, config.scope))
}

fn address(source: &RemoteMember) -> Option<(String, u16)> {
    Some((source.host.clone()?, source.port.unwrap_or(5432)))
}

impl SourceName {
    /// Keeps the name of an adopted connection until the source has answered, because its commits may wait for it.
    pub fn adopt(&mut self, primary_conninfo: &str, name: &MemberName) {
        let dsn = Dsn::parse(primary_conninfo).unwrap_or_default();
        let address = dsn.get("host").map(str::to_owned).zip(dsn.get("port").and_then(|port| port.parse().ok()));
        self.plain_for = address.filter(|_| dsn.get("application_name") == Some(&name.application_name()));
    }

    pub fn of(&self, config: &PostgresConfig, source: &RemoteMember) -> MemberName {
        let is_plain = self.plain_for.is_some() && self.plain_for == address(source);
        if is_plain { config.name.clone() } else { qualified(config) }
    }
}

impl Postgres {
    /// Asks the source in the background if that is due. The name stays as it is while no server answers.
    pub(crate) fn check_name_at(&self, source: &RemoteMember) {
        let Some((hosts, port)) = address(source) else { return };
        let state = &mut self.shared().source_name;
        if state.is_checking || state.checked_at.is_some_and(|at| mono().since(at) < CHECK_INTERVAL) {
            return;
        }
        state.is_checking = true;
        let (postgres, slot) = (self.clone(), source.primary_slot_name.clone());
        tokio::spawn(async move {
            let mut listing = None;
            for host in hosts.split(',').map(str::trim) {
                match postgres.listing(host, port, slot.as_deref()).await {
                    Ok(found) => listing = listing.max(Some(found)),
                    Err(error) => tracing::debug!("cannot read synchronous_standby_names: {}", error.with_causes()),
                }
            }
            postgres.record_listing(listing, (hosts, port));
        });
    }

    fn record_listing(&self, listing: Option<Listing>, source: (String, u16)) {
        let config = self.config();
        let state = &mut self.shared().source_name;
        (state.is_checking, state.checked_at) = (false, Some(mono()));
        let Some(listing) = listing else { return };
        let plain_for = (listing == Listing::ByOperator).then_some(source);
        let (name, qualified) = (config.name.application_name(), qualified(&config));
        match (&plain_for, plain_for != state.plain_for) {
            (Some(_), true) => tracing::info!("the source names {name} in synchronous_standby_names: using that name"),
            (None, true) => tracing::info!("using the application_name {} at the source", qualified.application_name()),
            (_, false) => {}
        }
        state.plain_for = plain_for;
    }

    async fn listing(&self, host: &str, port: u16, own_slot: Option<&str>) -> Result<Listing, PgError> {
        let config = self.config();
        let mut replication = self.connect_replication_to(host, port).await?;
        let text = replication.query_row("SHOW synchronous_standby_names").await?.text(0);
        let names = SyncNames::parse(&text).names;
        let lists = |name: &MemberName| names.iter().any(|listed| name.is_application(listed.as_str()));
        if !lists(&config.name) || lists(&qualified(&config)) {
            return Ok(Listing::NotListed);
        }
        let has_refused = self.shared().source_name.refused_sql.as_ref() == Some(&text);
        let is_managed = if has_refused { None } else { self.is_in_synchronous_mode(host, port).await? };
        let is_members = match is_managed {
            Some(is_managed) => is_managed,
            None => {
                self.shared().source_name.refused_sql = Some(text);
                has_member_slot(&mut replication, &config.name, own_slot).await?
            }
        };
        Ok(if is_members { Listing::ForItsMember } else { Listing::ByOperator })
    }

    /// Whether the source's leader sets `synchronous_standby_names`. `None` if this member may not find out.
    async fn is_in_synchronous_mode(&self, host: &str, port: u16) -> Result<Option<bool>, PgError> {
        // Invalid authorization, unknown database, insufficient privilege.
        let is_denial = |sqlstate: &str| ["28", "3D", "42501"].iter().any(|start| sqlstate.starts_with(start));
        match async { self.connect_to(host, port).await?.query_row(DYNAMIC_CONFIGURATION).await }.await {
            Ok(row) => {
                let dynamic: serde_json::Value = serde_json::from_str(&row.text(0)).unwrap_or_default();
                let mode = &dynamic["synchronous_mode"];
                Ok(Some(boolean(mode).unwrap_or_else(|| truthy(mode))))
            }
            Err(PgError::Refused { sqlstate, .. }) if is_denial(&sqlstate) => Ok(None),
            Err(PgError::ConnectionFailed { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whether the source keeps a slot for a member of this name. Servers before PostgreSQL 15 do not say.
async fn has_member_slot(client: &mut Client, name: &MemberName, own_slot: Option<&str>) -> Result<bool, PgError> {
    let slot = name.slot_name();
    if client.version.major() < PgMajor::of(15) || own_slot.is_some_and(|own| MemberName::new(own).slot_name() == slot)
    {
        return Ok(false);
    }
    Ok(client.query_row(&format!("READ_REPLICATION_SLOT \"{slot}\"")).await?.get(0).is_some())
}

//! The subscriptions with which this cluster receives the changes of other servers.

use postgres_protocol::escape::escape_identifier;

use crate::{PgError, Postgres};

/// This reads only shared memory, so no lock can make the probe's connection wait.
const RUNNING: &str = "SELECT DISTINCT subid FROM pg_catalog.pg_stat_get_subscription(NULL) ORDER BY 1";

/// The option keeps the operator's spelling. Citus makes and drops subscriptions of its own while it moves a shard.
const ALL: &str = "SELECT s.oid, subname, datname, lower(subsynccommit) NOT IN ('off', 'false', 'no', '0', 'local') \
    FROM pg_catalog.pg_subscription s JOIN pg_catalog.pg_database d ON d.oid = subdbid WHERE subname !~ '^citus_shard_'";

#[derive(Clone, Debug)]
pub struct Subscription {
    pub oid: u32,
    pub name: String,
    pub database: String,
    /// It confirms a commit to its publisher only when the synchronous standbys have it.
    pub waits: bool,
}

impl Postgres {
    /// The OIDs of the subscriptions that have a worker. This is cheap enough for every HA cycle.
    pub async fn running_subscriptions(&self) -> Result<Vec<u32>, PgError> {
        Ok(self.0.connector.heartbeat_rows(RUNNING).await?.iter().filter_map(|row| row.number(0)).collect())
    }

    /// Those of all databases.
    pub async fn subscriptions(&self) -> Result<Vec<Subscription>, PgError> {
        let rows = self.0.connector.connect_quietly("subscriptions", None).await?.query_rows(ALL).await?;
        let subscriptions = rows.iter().filter_map(|row| {
            Some(Subscription { oid: row.number(0)?, name: row.text(1), database: row.text(2), waits: row.boolean(3) })
        });
        Ok(subscriptions.collect())
    }

    /// A running worker applies the option from its next transaction on.
    pub async fn make_synchronous(&self, subscription: &Subscription) -> Result<(), PgError> {
        let mut client = self.0.connector.connect_quietly("subscriptions", Some(&subscription.database)).await?;
        let name = escape_identifier(&subscription.name);
        client
            .query(&format!("SET synchronous_commit = local; ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)"))
            .await?;
        Ok(())
    }
}

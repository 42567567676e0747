//! Makes the consumers of permanent logical slots wait for the standbys.
//!
//! PostgreSQL holds back only the consumers of slots with `failover`, so the primary's agent sets that flag. The agents
//! still copy such a slot themselves: unlike PostgreSQL's copy, theirs needs no running consumer, and reaches cascading
//! replicas. The flag is in the copied file, so it applies from the moment of a promotion.
//!
//! An undeclared slot gets the flag in any mode, so that PostgreSQL copies it and no standby has to restart.

use std::convert::Infallible;
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tamada_model::{PgMajor, Slot, SlotPlan};
use tamada_os::clock::Deadline;
use tamada_pg_client::Client;

use super::Slots;
use crate::PgError;
use crate::connect::StatementTimeout;

/// Each attempt may disconnect the consumer.
const RETRY: Duration = Duration::from_secs(300);
const TIMEOUT: Duration = Duration::from_secs(4);
/// Long enough for the command to be waiting for the slot, so that it comes before a consumer that reconnects at once.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(200);

impl Slots {
    pub(super) fn sets_failover(&self, plan: &SlotPlan) -> bool {
        self.configurator.holds_consumers() && !plan.defers_failover_flag
    }

    /// Sets `failover` on a primary's slot that was made without it, or that `ALTER SUBSCRIPTION` has reset.
    pub(super) async fn hold_consumer(&self, plan: &SlotPlan, slot: &Slot) {
        let name = &slot.name;
        let backs_off =
            self.slot_copies(|copies| copies.hold_retries.get(name).is_some_and(|retry| !retry.has_passed()));
        let is_wanted = match plan.undeclared.contains_key(name) {
            true => self.connector.major() >= PgMajor::of(17),
            false => self.sets_failover(plan),
        };
        // A slot without a position is still being created.
        if slot.failover || slot.confirmed_flush_lsn.is_none() || backs_off || !is_wanted {
            return;
        }
        match self.set_failover(name).await {
            Ok(()) => {
                // With the old list, the next round would wait for the slot again, which its consumer has taken back.
                self.server.with(|server| server.slots = None);
                match self.configurator.holds_consumers() {
                    true => tracing::info!("the consumer of the logical slot {name} now waits for the standbys"),
                    false => tracing::info!("the logical slot {name} is now a failover slot"),
                }
            }
            Err(error) => {
                self.slot_copies(|copies| copies.hold_retries.insert(name.clone(), Deadline::after(RETRY)));
                let why = error.with_causes();
                self.warn_about_slot(
                    name,
                    &format!("cannot set failover on the logical slot {name}, will retry: {why}"),
                );
            }
        }
    }

    async fn set_failover(&self, name: &str) -> Result<(), PgError> {
        let command = format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", escape_identifier(name));
        let mut replication = self.connector.connect_replication_locally().await?;
        let mut session = self.connector.connect_locally("slots", StatementTimeout::Short).await?;
        let altered = tokio::select! {
            altered = replication.query(&command) => altered.map(drop).map_err(PgError::from),
            Err(error) = disconnect_consumer(&mut session, name) => Err(error),
            () = tokio::time::sleep(TIMEOUT) => Err(PgError::TimedOut(TIMEOUT)),
        };
        if altered.is_err() {
            // A replication command has no timeout, and would keep its walsender until the slot is free.
            let command = escape_literal(&command);
            self.connector
                .heartbeat_row(&format!(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE query = {command}"
                ))
                .await?;
        }
        altered
    }
}

/// A slot can be altered only while no consumer uses it. A session that reads it with SQL is waited for.
async fn disconnect_consumer(session: &mut Client, name: &str) -> Result<Infallible, PgError> {
    let sql = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid \
         WHERE slot_name = {} AND NOT failover AND state <> 'startup'",
        escape_literal(name)
    );
    loop {
        tokio::time::sleep(DISCONNECT_INTERVAL).await;
        if session.query_row(&sql).await?.boolean(0) {
            tracing::warn!("disconnecting the consumer of the logical slot {name}, to set failover on the slot");
        }
    }
}

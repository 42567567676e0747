//! Checks on the leader that permanent slots can be created, and afterwards that they exist.

use postgres_protocol::escape::escape_literal;
use tamada_model::{PermanentSlot, PostgresConfig, Role, Settings, Slot};
use tamada_pg_client::Client;

use super::Slots;
use crate::PgError;
use crate::configure::trial::{Applied, parameters};
use crate::connect::StatementTimeout;
use crate::inspect::monitor;

impl Slots {
    /// Why slots that are new in `proposed` could not be created with `config`, even after a restart.
    pub async fn try_slots(
        &self,
        present: &Settings,
        proposed: &Settings,
        config: &PostgresConfig,
    ) -> Result<Vec<String>, PgError> {
        let (known, mut new) = (self.slots_as_leader(present), self.slots_as_leader(proposed));
        new.retain(|slot| !known.contains(slot));
        let mut objections = Vec::new();
        if !new.is_empty() {
            let mut client = self.connector.connect_locally("trial", StatementTimeout::Short).await?;
            for (name, slot) in &new {
                objections.extend(self.slot_obstacle(&mut client, name, slot, config).await?);
            }
        }
        Ok(objections)
    }

    /// Describes the missing slots that are worth waiting for, and adds the other missing ones to `applied`.
    pub async fn awaited_slots(&self, settings: &Settings, applied: &mut Applied) -> Result<Vec<String>, PgError> {
        let (mut missing, mut awaited) = (self.slots_as_leader(settings), Vec::new());
        if missing.is_empty() {
            return Ok(awaited);
        }
        let mut client = self.connector.connect_locally("trial", StatementTimeout::Short).await?;
        let existing = monitor::slots(&mut client).await?;
        missing.retain(|(name, wanted)| !existing.iter().any(|slot| slot.name == *name && is_ready(slot, wanted)));
        let limit = client.query_row("SHOW max_replication_slots").await?.number::<usize>(0);
        let is_full = limit.is_some_and(|limit| existing.len() >= limit);
        let refused = self.server.with(|server| server.slot_copies.refused.clone());
        let is_pending = |parameter: &str| applied.pending_restart.iter().any(|name| name == parameter);
        for (name, slot) in &missing {
            let is_logical = matches!(slot, PermanentSlot::Logical { .. });
            if let Some(obstacle) = self.slot_obstacle(&mut client, name, slot, &self.config.get()).await? {
                applied.problems.push(obstacle);
            } else if is_logical && is_pending("wal_level") || is_full && is_pending("max_replication_slots") {
                applied.warnings.push(format!("the slot {name} is created after the pending restart"));
            } else {
                let state = match existing.iter().find(|found| found.name == *name) {
                    Some(found) if found.logical && found.confirmed_flush_lsn.is_none() => {
                        "waits for open transactions"
                    }
                    Some(_) => "exists with another definition",
                    None if is_full => "does not fit into max_replication_slots",
                    None => "does not exist",
                };
                // The last refusal may be out of date, so it does not end the wait.
                let refusal = refused.get(&format!("slots.{name}")).cloned();
                awaited.push(refusal.unwrap_or_else(|| format!("the slot {name} {state}")));
            }
        }
        Ok(awaited)
    }

    /// A replica has none.
    fn slots_as_leader(&self, settings: &Settings) -> Vec<(String, PermanentSlot)> {
        let kind = match self.lifecycle.role() {
            Role::Primary | Role::Promoted => "primary",
            Role::StandbyLeader => "standby",
            Role::Replica | Role::Demoted | Role::Uninitialized => return Vec::new(),
        };
        let own = self.config.get().name.slot_name();
        let is_wanted = |(name, slot): &(String, PermanentSlot)| match slot {
            PermanentSlot::Physical { cluster_type } => {
                *name != own && cluster_type.as_deref().is_none_or(|only| only == kind)
            }
            PermanentSlot::Logical { .. } => settings.standby_cluster.is_none(),
        };
        settings.permanent_slots.clone().into_iter().filter(|slot| settings.use_slots && is_wanted(slot)).collect()
    }

    pub(super) async fn slot_obstacle(
        &self,
        client: &mut Client,
        name: &str,
        slot: &PermanentSlot,
        config: &PostgresConfig,
    ) -> Result<Option<String>, PgError> {
        const LIBRARY: &str = "session_preload_libraries";
        let PermanentSlot::Logical { database, plugin } = slot else { return Ok(None) };
        // A server that has `effective_wal_level` raises it for a logical slot.
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_database WHERE datname = {}), \
             current_setting('effective_wal_level', true) IS NOT NULL",
            escape_literal(database)
        );
        let row = client.query_row(&sql).await?;
        let mut parameters = parameters(config, Role::Primary);
        // PostgreSQL searches for a plugin as it does for any library.
        parameters.insert(LIBRARY.to_owned(), plugin.clone());
        let need = if !row.boolean(0) {
            format!("the database \"{database}\", which does not exist")
        } else if self.configurator.missing_libraries(&parameters).await.contains_key(LIBRARY) {
            format!("the plugin \"{plugin}\", which is not installed")
        } else if row.boolean(1)
            || parameters.get("wal_level").is_some_and(|level| level.eq_ignore_ascii_case("logical"))
        {
            return Ok(None);
        } else {
            "wal_level: logical".to_owned()
        };
        Ok(Some(format!("the slot {name} needs {need}")))
    }
}

/// A logical slot is listed while it is still being created.
fn is_ready(slot: &Slot, wanted: &PermanentSlot) -> bool {
    match wanted {
        PermanentSlot::Physical { .. } => !slot.logical,
        PermanentSlot::Logical { database, plugin } => {
            slot.database.as_ref() == Some(database)
                && slot.plugin.as_ref() == Some(plugin)
                && slot.confirmed_flush_lsn.is_some()
        }
    }
}

//! Permanent logical slots: creates them on a primary. A standby has "copies", made from the leader's slot files, which
//! this module advances and verifies.
//!
//! Creating a slot waits for running transactions, and advancing one decodes all WAL in between. So this work runs in
//! the background in separate sessions, and a promotion cancels it.

use postgres_protocol::escape::escape_literal;
use rustix::process::{Pid, Signal, kill_process};
use tamada_model::{
    CopiedSlots, LogicalSlot, Lsn, PendingConfiguration, PermanentSlot, Slot, SlotOrigin, SlotPlan, SlotServerRole,
    Timeline, UpstreamMember, WalBytes,
};
use tamada_pg_client::{Client, ClientError};

use super::Slots;
use super::slot_files::{self, has_wal};
use crate::PgError;
use crate::connect::StatementTimeout;
use crate::inspect::monitor;

/// "undefined_file": WAL is gone. "object_not_in_prerequisite_state": the slot was invalidated.
const UNUSABLE_SLOT: [&str; 2] = ["58P01", "55000"];

/// Creating or advancing a slot may wait for a transaction that never ends. The timeout lets the other slots proceed.
/// That wait is for the transaction's own lock, where no client queues behind the agent.
const LONG_TIMEOUT: &str = "SET statement_timeout = '10min'; SET lock_timeout = 0";

/// 1 GB of WAL.
const STEP: u64 = 1 << 30;

impl Slots {
    /// One round of work on the permanent logical slots. Returns whether the HA cycle has new work: a created slot to
    /// publish, a gap to report, or a slot to copy.
    pub async fn sync_logical_slots(&self, plan: &SlotPlan) -> Result<bool, PgError> {
        let existing = self.server.with(|server| server.slots.clone());
        self.read_slot_record().await;
        let found_gap = self.watch_consumers(plan, existing.as_deref()).await?;
        self.end_abandoned_slot_sync().await?;
        let has_work = self.sync_permanent_slots(plan, existing).await;
        self.save_slot_record().await;
        Ok(has_work? || found_gap)
    }

    async fn sync_permanent_slots(&self, plan: &SlotPlan, existing: Option<Vec<Slot>>) -> Result<bool, PgError> {
        if plan.place == SlotServerRole::Primary && !plan.keep_unknown {
            for slot in existing.iter().flatten().filter(|slot| plan.undeclared.contains_key(&slot.name)) {
                if slot.logical && !slot.is_lost() {
                    self.hold_consumer(plan, slot).await;
                }
            }
        }
        if plan.logical.is_empty() {
            self.slot_copies(|copies| copies.refused.clear());
            self.slot_copies(|copies| copies.proofs.discard_proofs());
            return Ok(false);
        }
        let Some(existing) = existing else { return Ok(false) };
        match &plan.place {
            SlotServerRole::Primary => self.create_logical_slots(plan, &existing).await,
            SlotServerRole::Standby { leader, feedback_slot } => {
                self.slot_copies(|copies| copies.refused.clear());
                for (slot, at, known) in behind(plan, &existing) {
                    self.advance_logical_slot(slot, at, known).await?;
                }
                let Some(leader) = leader else { return Ok(false) };
                self.slot_copies(|copies| copies.proofs.follow(&leader.name, feedback_slot.as_deref()));
                let is_ready = |slot: &LogicalSlot| {
                    let awaits_hold =
                        self.sets_failover(plan) && self.slot_copies(|copies| copies.unheld.contains(&slot.name));
                    self.slot_copies(|copies| copies.proofs.is_proven(&slot.name))
                        && is_here(&existing, slot)
                        && !awaits_hold
                };
                if !self.has_native_slot_sync() && plan.logical.iter().all(is_ready) {
                    self.slot_copies(|copies| copies.proofs.conclude(CopiedSlots::default()));
                    return Ok(false);
                }
                let before = self.slots_to_copy();
                self.compare_with_leader(plan, leader, feedback_slot.as_deref()).await?;
                Ok(self.slots_to_copy().iter().any(|name| !before.contains(name)))
            }
        }
    }

    fn slots_to_copy(&self) -> Vec<String> {
        self.slot_copies(|copies| copies.proofs.found().map(|found| found.to_copy.clone()).unwrap_or_default())
    }

    /// Returns whether any was created.
    async fn create_logical_slots(&self, plan: &SlotPlan, existing: &[Slot]) -> Result<bool, PgError> {
        self.slot_copies(|copies| copies.proofs.discard_proofs());
        let (mut created, mut refused) = (false, PendingConfiguration::new());
        for wanted in &plan.logical {
            match existing.iter().find(|slot| slot.name == wanted.name) {
                None if plan.lost.contains(&wanted.name)
                    && !self.slot_copies(|copies| copies.seen_lost.contains(&wanted.name)) =>
                {
                    let text = format!(
                        "the logical slot {} is lost, and is not created again; see tamadactl doctor",
                        wanted.name
                    );
                    self.warn_about_slot(&wanted.name, &text);
                }
                None => created |= self.create_logical_slot(plan, wanted, &mut refused).await?,
                Some(slot) if super::is_redefined(plan, slot) => {
                    self.drop_redefined(slot, wanted, &mut refused).await?
                }
                Some(slot) if slot.is_lost() => {
                    self.slot_copies(|copies| copies.seen_lost.insert(wanted.name.clone()));
                    self.warn_about_slot(&wanted.name, &lost_warning(&wanted.name));
                }
                Some(slot) if plan.keep_unknown || !slot.logical => {}
                Some(slot) => self.hold_consumer(plan, slot).await,
            }
        }
        self.slot_copies(|copies| copies.refused = refused);
        Ok(created)
    }

    /// Drops a slot whose entry has another database or plugin now. The slot and its unread changes stay if the new one
    /// could not be created, or if the entry never described it.
    async fn drop_redefined(
        &self,
        slot: &Slot,
        wanted: &LogicalSlot,
        refused: &mut PendingConfiguration,
    ) -> Result<(), PgError> {
        let (name, is) = (&slot.name, super::kind(slot));
        let new = PermanentSlot::Logical { database: wanted.database.clone(), plugin: wanted.plugin.clone() };
        let mut client = self.connector.connect_locally("slots", StatementTimeout::Short).await?;
        let obstacle = match slot.origin {
            SlotOrigin::Client => Some(format!("a client has made the slot {name}")),
            SlotOrigin::Managed | SlotOrigin::Copy => {
                self.slot_obstacle(&mut client, name, &new, &self.config.get()).await?
            }
        };
        if let Some(obstacle) = obstacle {
            let reason = format!("{obstacle}, so it stays {is}; correct slots.{name}, or drop the slot");
            self.warn_about_slot(name, &reason);
            refused.insert(format!("slots.{name}"), reason);
            return Ok(());
        }
        let to = super::logical_kind(&wanted.database, &wanted.plugin);
        tracing::info!("Trying to drop replication slot '{name}' because value is changing from {is} to {to}");
        super::drop_slot(&mut client, name).await?;
        self.server.with(|server| server.slots = None);
        Ok(())
    }

    async fn create_logical_slot(
        &self,
        plan: &SlotPlan,
        wanted: &LogicalSlot,
        refused: &mut PendingConfiguration,
    ) -> Result<bool, PgError> {
        let LogicalSlot { name, database, plugin, lsn } = wanted;
        let options = if self.sets_failover(plan) { ", failover => true" } else { "" };
        let sql = format!(
            "SELECT lsn, ('x' || substr(pg_walfile_name(lsn), 1, 8))::bit(32)::int \
             FROM pg_create_logical_replication_slot({name}, {plugin}{options}) \
             WHERE NOT EXISTS (SELECT 1 FROM pg_replication_slots WHERE slot_name = {name})",
            name = escape_literal(name),
            plugin = escape_literal(plugin),
        );
        let made = async {
            let mut client = self.long_session(database).await?;
            Ok(client.query_row(&sql).await?)
        };
        let created = match made.await {
            Ok(row) => {
                if let (Some(begins), Some(timeline)) = (row.lsn(0), row.timeline(1)) {
                    if let Some(gap_warning) = gap_warning(begins, timeline, *lsn) {
                        tracing::warn!(
                            "logical replication slot '{name}' did not exist on this member and was created at {begins}: {gap_warning}"
                        );
                    }
                    if lsn.is_some() || timeline != Timeline::FIRST {
                        self.watch_new_slot(name, begins);
                    }
                }
                row.lsn(0).is_some()
            }
            Err(PgError::Refused { message, .. }) => {
                let reason = format!("Failed to create logical replication slot '{name}' plugin='{plugin}': {message}");
                self.warn_about_slot(name, &reason);
                refused.insert(format!("slots.{name}"), reason);
                false
            }
            Err(error) => return Err(error),
        };
        self.server.with(|server| server.slots = None);
        Ok(created)
    }

    async fn long_session(&self, database: &str) -> Result<Client, PgError> {
        let mut client =
            self.connector.connect_to_database("slots", StatementTimeout::Unlimited, Some(database)).await?;
        client.query(LONG_TIMEOUT).await?;
        Ok(client)
    }

    /// Advances in steps, because PostgreSQL saves the progress only at the end of a call. A slot that is too far
    /// behind for one statement would otherwise never catch up, and would fill the disk.
    async fn advance_logical_slot(&self, slot: &LogicalSlot, at: Lsn, known: Lsn) -> Result<(), PgError> {
        let mut client = match self.long_session(&slot.database).await {
            // The database may refuse connections for a while. Continue with the other slots.
            Err(PgError::Refused { message, .. }) => {
                self.warn_about_slot(
                    &slot.name,
                    &format!("Failed to advance logical replication slot '{}': {message}", slot.name),
                );
                return Ok(());
            }
            other => other?,
        };
        let pid = client.query_row("SELECT pg_backend_pid()").await?.number(0);
        for to in steps(at, known) {
            // The running job may be a promotion.
            if self.lifecycle.is_busy() {
                return Ok(());
            }
            self.slot_copies(|copies| copies.advancing_backend = pid);
            let moved = client.query(&advance(&slot.name, to)).await;
            self.slot_copies(|copies| copies.advancing_backend = None);
            match moved {
                Err(ClientError::Refused { sqlstate, message }) => {
                    self.on_advance_error(&slot.name, &sqlstate, &message);
                    return Ok(());
                }
                other => other.map(drop)?,
            }
        }
        Ok(())
    }

    fn on_advance_error(&self, name: &str, sqlstate: &str, message: &str) {
        self.warn_about_slot(name, &format!("Failed to advance logical replication slot '{name}': {message}"));
        if UNUSABLE_SLOT.contains(&sqlstate) {
            self.slot_copies(|copies| copies.mark_unusable(name));
        }
    }

    /// Cancels a running advance, because a consumer will need the slot right after the promotion.
    pub(crate) fn stop_advancing(&self) {
        let pid = self.slot_copies(|copies| copies.advancing_backend.take());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The backend may have exited already.
            let _ = kill_process(pid, Signal::INT);
        }
    }

    /// Finds out which copies can be used after a failover, and which slots still have to be copied.
    async fn compare_with_leader(
        &self,
        plan: &SlotPlan,
        leader: &UpstreamMember,
        feedback_slot: Option<&str>,
    ) -> Result<(), PgError> {
        let Some(leaders) = self.slots_of(leader).await? else { return Ok(()) };
        let mut client = self.connector.connect_locally("slots", StatementTimeout::Short).await?;
        let mut here = monitor::slots(&mut client).await?;
        self.mark_lost(&mut here);
        let replayed = client.query_row("SELECT pg_last_wal_replay_lsn()").await?.lsn(0).unwrap_or_default();
        let feedback = self.leader_catalog_xmin(&leaders, feedback_slot, &mut client).await?;
        let mut found = CopiedSlots::default();
        let needs_native_sync = |slot: &LogicalSlot| {
            !is_here(&here, slot) && find(&leaders, &slot.name).is_some_and(|theirs| theirs.synced)
        };
        let leader_has_synced_slot = plan.logical.iter().any(needs_native_sync);
        self.consumers.with(|consumers| consumers.native.leader_has_synced_slot = leader_has_synced_slot);
        for slot in &plan.logical {
            let ours = find(&here, &slot.name).filter(|ours| !ours.is_lost());
            let usable = ours.filter(|_| !self.slot_copies(|copies| copies.is_unusable(&slot.name)));
            match (usable, find(&leaders, &slot.name)) {
                // The primary is about to set `failover` on an undeclared slot.
                (None, Some(_))
                    if plan.undeclared.contains_key(&slot.name)
                        && self.has_native_slot_sync()
                        && find(&here, &slot.name).is_none() =>
                {
                    continue;
                }
                (_, Some(theirs)) if theirs.failover && self.has_native_slot_sync() => {
                    // PostgreSQL does not copy a slot while another one has its name.
                    if let Some(copy) = find(&here, &slot.name).filter(|copy| copy.logical) {
                        super::drop_slot(&mut client, &copy.name).await?;
                    }
                    continue;
                }
                (Some(ours), Some(theirs)) => {
                    let is_new = self.slot_copies(|copies| copies.proofs.compare(ours, theirs, feedback, replayed));
                    self.log_proof(theirs, is_new);
                }
                (None, Some(theirs)) => {
                    if self.is_worth_copying(slot, theirs).await? {
                        found.to_copy.push(slot.name.clone());
                    }
                }
                (_, None) => {}
            }
            if ours.is_some() && !self.slot_copies(|copies| copies.proofs.is_proven(&slot.name)) {
                found.unverified.push(slot.name.clone());
            }
        }
        self.slot_copies(|copies| copies.proofs.conclude(found));
        Ok(())
    }

    /// `None` if the leader is not a primary, so that there is nothing to compare with.
    async fn slots_of(&self, leader: &UpstreamMember) -> Result<Option<Vec<Slot>>, PgError> {
        let mut client = self.connector.connect_to(&leader.host, leader.port).await?;
        let is_primary = client.query_row("SELECT pg_is_in_recovery()").await?.get(0) == Some("f");
        Ok(if is_primary { Some(monitor::slots(&mut client).await?) } else { None })
    }

    /// The `catalog_xmin` of this member's physical slot on the leader, which shows that the feedback has arrived.
    async fn leader_catalog_xmin(
        &self,
        leaders: &[Slot],
        feedback_slot: Option<&str>,
        client: &mut Client,
    ) -> Result<Option<u32>, PgError> {
        let Some(name) = feedback_slot else { return Ok(None) };
        let Some(slot) = find(leaders, name) else {
            tracing::warn!("Physical slot {name} does not exist on the primary");
            return Ok(None);
        };
        if slot.catalog_xmin.is_none() {
            let row = client.query_row("SELECT current_setting('hot_standby_feedback')").await?;
            if row.get(0) == Some("off") {
                let text = "Logical slot failover requires \"hot_standby_feedback\". Please check postgresql.auto.conf";
                self.warn_about_slot(name, text);
            }
        }
        Ok(slot.catalog_xmin)
    }

    async fn is_worth_copying(&self, slot: &LogicalSlot, theirs: &Slot) -> Result<bool, PgError> {
        let why_not = self.copy_obstacle(slot, theirs).await?;
        if let Some(why) = &why_not {
            self.warn_about_slot(&slot.name, &format!("Logical slot {} is not copied: {why}", slot.name));
        }
        Ok(why_not.is_none() && slot.lsn.is_some())
    }

    /// The reason not to copy the slot, if any. A copy costs a restart, which is wasted if the slot is unusable here.
    /// With too many slots, or without `wal_level=logical`, PostgreSQL would not even start.
    async fn copy_obstacle(&self, slot: &LogicalSlot, theirs: &Slot) -> Result<Option<String>, PgError> {
        let is = super::kind(theirs);
        if is != super::logical_kind(&slot.database, &slot.plugin) {
            return Ok(Some(format!("the leader's slot is {is}")));
        }
        // The slot's file would carry that mark, and a standby can neither advance nor drop a slot that has it.
        if theirs.synced {
            return Ok(Some("PostgreSQL has copied it before, so it needs sync_replication_slots".to_owned()));
        }
        let Some(needed) = theirs.restart_lsn.filter(|_| !theirs.is_lost()) else {
            return Ok(Some("the leader's slot has lost its WAL".to_owned()));
        };
        if let Some(why) = self.start_obstacle([slot.name.clone()]).await? {
            return Ok(Some(why));
        }
        let segment_size = self.wal.segment_size();
        let data_dir = self.files.data_dir();
        let is_here = self.files.run_quick(move |_| Ok(has_wal(&data_dir, needed, segment_size))).await?;
        Ok((!is_here).then(|| {
            format!("the slot needs WAL from {needed}, which this member no longer has; waiting for it to advance")
        }))
    }

    /// The reason why the server would not start with these additional logical slots, if any.
    pub(crate) async fn start_obstacle(
        &self,
        more: impl IntoIterator<Item = String>,
    ) -> Result<Option<String>, PgError> {
        let data_dir = self.files.data_dir();
        let listed =
            move |_: &_| slot_files::names(&data_dir).map_err(PgError::file("listing the slots in", &data_dir));
        let mut slots = self.files.run_quick(listed).await?;
        slots.extend(more);
        let value = |name: &str| self.conf.with(|conf| conf.parameters.get(name).cloned()).unwrap_or_default();
        if value("wal_level") != "logical" {
            return Ok(Some("wal_level is not logical".to_owned()));
        }
        let most = value("max_replication_slots");
        let fits = most.parse::<usize>().is_ok_and(|most| slots.len() <= most);
        Ok((!fits).then(|| format!("max_replication_slots is {most}")))
    }

    /// Logs a new proof, and again if the leader holds the consumer only afterwards.
    fn log_proof(&self, leaders: &Slot, is_new: bool) {
        let (name, is_held) = (&leaders.name, leaders.failover && self.configurator.holds_consumers());
        let is_corrected = self.slot_copies(|copies| {
            let has_changed = if is_held { copies.unheld.remove(name) } else { copies.unheld.insert(name.clone()) };
            has_changed && is_held && copies.proofs.is_proven(name)
        });
        if is_corrected || (is_new && is_held) {
            tracing::info!("Logical slot {name} is safe to be used after a failover");
        } else if is_new {
            tracing::info!(
                "Logical slot {name} has a usable copy here; its consumer does not wait for the standbys, and can \
                 miss changes in a failover"
            );
        }
    }
}

fn lost_warning(name: &str) -> String {
    format!(
        "{name}: this logical replication slot has lost its WAL (max_slot_wal_keep_size?); resynchronize its consumer \
         and drop the slot, and the agent will create it again"
    )
}

/// What the consumer of a newly created slot may miss. On timeline 1 and without a published position, the slot is
/// simply new.
fn gap_warning(begins: Lsn, timeline: Timeline, known: Option<Lsn>) -> Option<String> {
    match known {
        Some(known) => {
            (begins > known).then(|| format!("its consumer had confirmed {known} and will miss the changes in between"))
        }
        None => (timeline != Timeline::FIRST).then(|| {
            "its position was never published; a consumer from before the last promotion will miss the changes in \
                 between"
                .to_owned()
        }),
    }
}

fn is_here(existing: &[Slot], wanted: &LogicalSlot) -> bool {
    find(existing, &wanted.name).is_some_and(|slot| !slot.is_lost())
}

fn find<'a>(slots: &'a [Slot], name: &str) -> Option<&'a Slot> {
    slots.iter().find(|slot| slot.name == name)
}

/// The slots that were behind their consumer at the last probe, each with its own and the consumer's position.
fn behind<'a>(plan: &'a SlotPlan, existing: &'a [Slot]) -> impl Iterator<Item = (&'a LogicalSlot, Lsn, Lsn)> {
    let positions = |slot: &'a LogicalSlot| Some((slot, find(existing, &slot.name)?.confirmed_flush_lsn?, slot.lsn?));
    plan.logical.iter().filter(|slot| is_here(existing, slot)).filter_map(positions).filter(|(_, at, known)| at < known)
}

/// Each step is decoded well within `LONG_TIMEOUT`.
fn steps(at: Lsn, known: Lsn) -> impl Iterator<Item = Lsn> {
    let next = move |to: &Lsn| (*to < known).then(|| known.min(*to + WalBytes::new(STEP)));
    std::iter::successors(Some(at), next).skip(1)
}

/// The statement that advances an inactive slot on a standby, at most to the replay position.
fn advance(name: &str, to: Lsn) -> String {
    let to = format!("least('{to}'::pg_lsn, pg_last_wal_replay_lsn())");
    format!(
        "SELECT pg_replication_slot_advance(slot_name, {to}) FROM pg_replication_slots WHERE slot_name = {} \
         AND NOT active AND confirmed_flush_lsn < {to} AND pg_is_in_recovery()",
        escape_literal(name)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_gap_gives_a_warning() {
        let warns = |timeline, known: Option<u64>| {
            gap_warning(Lsn::new(100), Timeline::new(timeline).unwrap(), known.map(Lsn::new)).is_some()
        };
        assert!(warns(1, Some(99)) && !warns(2, Some(100)));
        assert!(warns(2, None) && !warns(1, None));
    }

    #[test]
    fn lagging_slot_advances_in_steps() {
        let steps = |at: &str, known: &str| -> Vec<String> {
            steps(Lsn::parse(at).unwrap(), Lsn::parse(known).unwrap()).map(|to| to.to_string()).collect()
        };
        assert_eq!(steps("1/10", "1/90000000"), ["1/40000010", "1/80000010", "1/90000000"]);
        assert_eq!(steps("1/10", "1/20"), ["1/20"]);
        assert!(steps("1/20", "1/20").is_empty());
    }
}

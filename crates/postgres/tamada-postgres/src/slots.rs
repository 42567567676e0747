//! Creates and advances physical replication slots, and drops unwanted slots of any type.
//!
//! Without its slot, an absent member may lose WAL and have to be cloned again; a surplus slot fills the disk. So the
//! slots are made equal to the core's plan, except those in `ignore_slots`, and the primary's undeclared slots if their
//! WAL is limited. Logical slots are created and advanced in `slots/logical.rs`, because that may take long.

mod changes;
mod copied;
mod gaps;
mod hold;
mod logical;
mod native;
mod origin;
mod record;
pub mod slot_files;
pub(crate) mod trial;

use std::collections::BTreeSet;
use std::panic::RefUnwindSafe;

use postgres_protocol::escape::escape_literal;
use tamada_model::{
    ConsumerHistory, Lsn, Slot, SlotConsumer, SlotOrigin, SlotPlan, SlotServerRole, Timeline, WantedSlot,
};
use tamada_pg_client::{Client, ClientError};

use crate::PgError;
use crate::citus::is_shard_transfer_slot;
use crate::configure::Configurator;
use crate::connect::Connector;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::inspect::monitor;
use crate::lifecycle::Lifecycle;
use crate::local_wal::WalReader;
use crate::state::{ConfState, DataState, ServerState};
use crate::supervisor::{Common, SharedConfig};

pub(crate) use copied::SlotCopies;
pub use gaps::{SlotGap, SlotIdentity};
pub use record::SlotRecord;

/// What the agent knows about logical slots and their consumers.
#[derive(Default)]
pub(crate) struct Consumers {
    record: SlotRecord,
    has_read_record: bool,
    pub native: native::NativeSync,
    watch: gaps::GapWatch,
    succession: origin::Succession,
    /// The physical slots that were replaced because they had lost their WAL, and are not reported yet.
    recreated: BTreeSet<String>,
    /// Likewise the clients' slots that were dropped.
    dropped: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq)]
enum SlotAction {
    Create(String, ConsumerHistory),
    /// The slot's name, and its description for the log.
    Drop(String, String),
    /// Drop and create again: the slot's name, and the reason.
    Recreate(String, String),
    Advance(String, Lsn),
}

/// The replication slots of the local server.
#[derive(Clone)]
pub struct Slots {
    config: SharedConfig,
    files: FileOps,
    connector: Connector,
    lifecycle: Lifecycle,
    server: Guarded<ServerState>,
    data: Guarded<DataState>,
    conf: Guarded<ConfState>,
    wal: WalReader,
    configurator: Configurator,
    /// A member restarts between its times as a standby and as the primary.
    consumers: Guarded<Consumers>,
}

impl Slots {
    pub(crate) fn new(common: &Common, wal: &WalReader, configurator: &Configurator) -> Self {
        Self {
            config: common.config.clone(),
            files: common.files.clone(),
            connector: common.connector.clone(),
            lifecycle: common.lifecycle.clone(),
            server: common.server.clone(),
            data: common.data.clone(),
            conf: common.conf.clone(),
            wal: wal.clone(),
            configurator: configurator.clone(),
            consumers: Guarded::default(),
        }
    }

    /// Makes the slots match the plan. No query is sent if the last probe shows that they already do.
    ///
    /// Slots are changed even if `hot_standby_feedback` cannot be written: the disk may be full because of the very
    /// slot that is to be dropped.
    ///
    /// Returns whether a slot was created, which the leader has to publish.
    pub async fn sync_slots(&self, plan: &SlotPlan) -> Result<bool, PgError> {
        self.read_slot_record().await;
        self.record_planned_slots(plan);
        let native_sync = self.needs_native_sync(plan);
        let feedback = self.enforce_parameters(plan.feedback || native_sync, native_sync).await;
        let made = self.apply_slot_plan(plan).await;
        self.save_slot_record().await;
        if let (Err(error), Err(_)) = (&feedback, &made) {
            tracing::error!("hot_standby_feedback could not be set: {}", error.with_causes());
        }
        made.and_then(|created| feedback.map(|()| created))
    }

    async fn apply_slot_plan(&self, plan: &SlotPlan) -> Result<bool, PgError> {
        let actions = |mut existing: Vec<Slot>| {
            self.mark_lost(&mut existing);
            self.mark_origins(&mut existing, plan.place == SlotServerRole::Primary);
            plan_actions(plan, &self.without_citus_slots(plan, &existing))
        };
        let seen = self.server.with(|server| server.slots.clone());
        if seen.is_some_and(|existing| actions(existing).is_empty()) {
            return Ok(false);
        }
        let Some(postmaster) = self.connector.postmaster() else { return Ok(false) };
        let mut turn = self.connector.heartbeat(postmaster.pid).await?;
        let mut existing = monitor::slots(turn.client()).await?;
        self.mark_lost(&mut existing);
        self.mark_origins(&mut existing, plan.place == SlotServerRole::Primary);
        self.server.with(|server| server.slots = None);
        let mut created = false;
        for action in actions(existing.clone()) {
            if let SlotAction::Create(name, _) = &action
                && existing.iter().any(|slot| slot.name == *name && slot.is_lost() && !slot.active)
            {
                self.consumers.with(|consumers| consumers.recreated.insert(name.clone()));
            }
            created |= self.perform(turn.client(), action, plan, &existing).await?;
        }
        Ok(created)
    }

    pub fn take_recreated_slots(&self) -> BTreeSet<String> {
        self.consumers.with(|consumers| std::mem::take(&mut consumers.recreated))
    }

    pub fn take_dropped_slots(&self) -> BTreeSet<String> {
        self.consumers.with(|consumers| std::mem::take(&mut consumers.dropped))
    }

    /// Returns whether a new slot was created.
    async fn perform(
        &self,
        client: &mut Client,
        action: SlotAction,
        plan: &SlotPlan,
        existing: &[Slot],
    ) -> Result<bool, PgError> {
        match action {
            SlotAction::Create(name, consumer_history) => match self.is_compatible_consumer(consumer_history).await? {
                true => self.create(client, &name).await,
                false => {
                    self.warn_about_slot(
                        &name,
                        &format!(
                            "not creating replication slot '{name}' yet: that member has another timeline history"
                        ),
                    );
                    Ok(false)
                }
            },
            SlotAction::Drop(name, why) => {
                tracing::info!("Trying to drop {why}");
                let is_clients = existing.iter().any(|slot| slot.name == name && is_clients(plan, slot));
                if drop_slot(client, &name).await? {
                    self.consumers.with(|consumers| {
                        consumers.record.forget(&name);
                        consumers.dropped.extend(is_clients.then(|| name.clone()));
                    });
                }
                Ok(false)
            }
            SlotAction::Advance(name, to) => advance(client, &name, to, &plan.place).await.map(|()| false),
            SlotAction::Recreate(name, reason) => {
                tracing::warn!("Dropping physical replication slot {name} because {reason}");
                match drop_slot(client, &name).await? {
                    true => self.create(client, &name).await.map(|_| false),
                    false => Ok(false),
                }
            }
        }
    }

    async fn is_compatible_consumer(&self, consumer_history: ConsumerHistory) -> Result<bool, PgError> {
        let local = match consumer_history {
            ConsumerHistory::Fingerprint(theirs) => self.wal.timeline_fingerprint(theirs.timeline).await?,
            ConsumerHistory::Compatible | ConsumerHistory::Unknown => None,
        };
        Ok(consumer_history.is_compatible(|_| local, self.latest_timeline()))
    }

    fn latest_timeline(&self) -> Option<Timeline> {
        let checkpointed = self.data.with(|data| data.control.as_ref()?.checkpoint_timeline);
        self.server
            .with(|server| server.timeline.max(server.fingerprint.map(|origin| origin.timeline)))
            .max(checkpointed)
    }

    /// A refusal, such as reaching `max_replication_slots`, is only logged. As an error it would keep the other slots
    /// from being advanced, and they would fill the disk.
    async fn create(&self, client: &mut Client, name: &str) -> Result<bool, PgError> {
        let quoted = escape_literal(name);
        let sql = format!(
            "SELECT pg_create_physical_replication_slot({quoted}, true) \
             WHERE NOT EXISTS (SELECT 1 FROM pg_get_replication_slots() WHERE slot_name = {quoted})"
        );
        match client.query(&sql).await {
            Err(ClientError::Refused { message, .. }) => {
                self.warn_about_slot(name, &format!("Failed to create physical replication slot '{name}': {message}"));
                Ok(false)
            }
            other => Ok(other.map(|_| true)?),
        }
    }

    fn slot_copies<R>(&self, access: impl FnOnce(&mut SlotCopies) -> R + RefUnwindSafe) -> R {
        self.server.with(|server| access(&mut server.slot_copies))
    }

    /// PostgreSQL does not notice that `tamada free-space` has removed a slot's WAL.
    fn mark_lost(&self, slots: &mut [Slot]) {
        let without_wal = self.slot_copies(|copies| copies.without_wal.clone());
        for slot in slots.iter_mut().filter(|slot| slot.restart_lsn.is_some_and(|at| without_wal.contains(&at))) {
            slot.wal_status = Some("lost".to_owned());
        }
    }

    /// Logs a warning about a slot, unless it repeats the previous one.
    fn warn_about_slot(&self, slot: &str, text: &str) {
        if self.slot_copies(|copies| copies.is_new_warning(slot, text)) {
            tracing::warn!("{text}");
        }
    }

    /// Turns `hot_standby_feedback` and `sync_replication_slots` on, or returns them to their configured values. Skipped
    /// while a job runs, because the job writes the configuration file.
    async fn enforce_parameters(&self, feedback: bool, native_sync: bool) -> Result<(), PgError> {
        let (before, wanted) = (
            (self.configurator.needs_feedback().await, self.configurator.derives_native_sync()),
            (feedback, native_sync),
        );
        if before != wanted && self.lifecycle.is_busy() {
            return Ok(());
        }
        let decide = |(feedback, native_sync)| {
            self.conf.with(|conf| (conf.feedback, conf.native_sync) = (Some(feedback), Some(native_sync)));
        };
        decide(wanted);
        let applied = if before == wanted { Ok(()) } else { self.configurator.apply().await };
        if applied.is_err() {
            decide(before);
        }
        applied
    }

    /// The slots that the plan applies to. Citus drops its own on a primary, but not on a former one.
    pub(crate) fn without_citus_slots(&self, plan: &SlotPlan, slots: &[Slot]) -> Vec<Slot> {
        let (config, is_primary) = (self.config.get(), plan.place == SlotServerRole::Primary);
        slots.iter().filter(|slot| !(is_primary && is_shard_transfer_slot(&config, slot))).cloned().collect()
    }
}

/// Drops come first, because a slot of the wrong type blocks the creation of the right one.
fn plan_actions(plan: &SlotPlan, existing: &[Slot]) -> Vec<SlotAction> {
    let unwanted = unwanted(plan, existing);
    let found = |wanted: &WantedSlot| {
        let stays = |slot: &&Slot| !unwanted.iter().any(|(name, _)| *name == slot.name);
        existing.iter().filter(stays).find(|slot| slot.name == wanted.name)
    };
    let made = plan.wanted.iter().filter_map(|wanted| match found(wanted) {
        None if wanted.history == ConsumerHistory::Unknown => None,
        None => Some(SlotAction::Create(wanted.name.clone(), wanted.history)),
        Some(slot) => maintenance_action(wanted, slot),
    });
    unwanted.iter().cloned().map(|(name, why)| SlotAction::Drop(name, why)).chain(made).collect()
}

/// An active slot needs nothing. An inactive one is advanced to the position that its member has published.
///
/// A slot is recreated to release its `xmin` only if its member is known to stream from elsewhere. A member that is
/// merely down may return within `member_slots_ttl`, and needs the WAL that the slot has retained.
fn maintenance_action(wanted: &WantedSlot, slot: &Slot) -> Option<SlotAction> {
    if wanted.consumer == SlotConsumer::Absent || slot.active {
        return None;
    }
    let streams_elsewhere = wanted.consumer == SlotConsumer::Elsewhere;
    if let Some(xmin) = slot.xmin.or(slot.catalog_xmin).filter(|_| streams_elsewhere) {
        // A leftover `xmin` holds back vacuum.
        return Some(SlotAction::Recreate(wanted.name.clone(), format!("of its xmin value {xmin}")));
    }
    match (slot.restart_lsn, wanted.lsn) {
        (None, _) => streams_elsewhere.then(|| SlotAction::Recreate(wanted.name.clone(), NO_RESTART_LSN.to_owned())),
        (Some(at), Some(known)) if known > at => Some(SlotAction::Advance(wanted.name.clone(), known)),
        (Some(_), Some(_) | None) => None,
    }
}

const NO_RESTART_LSN: &str =
    "it has no restart_lsn. This slot was probably not created by Patroni, but by an external agent.";

/// The slots that are not in the plan, have the wrong type, or have lost their WAL, each with its description for the
/// log.
fn unwanted(plan: &SlotPlan, existing: &[Slot]) -> Vec<(String, String)> {
    let is_managed = |slot: &&Slot| slot.origin == SlotOrigin::Copy || !slot.is_ignored(&plan.ignore);
    let why = |slot: &Slot| Some((slot.name.clone(), drop_reason(plan, slot)?));
    existing.iter().filter(is_managed).filter_map(why).collect()
}

fn drop_reason(plan: &SlotPlan, slot: &Slot) -> Option<String> {
    let name = &slot.name;
    if slot.is_native() {
        return (!slot.synced && is_former_primarys_failover_slot(plan))
            .then(|| format!("logical replication slot '{name}' with failover=true and synced=false"));
    }
    let is = kind(slot);
    match wanted_kind(plan, name) {
        // The original is replaced in `slots/logical.rs`, if that is safe.
        Some(_) if is_redefined(plan, slot) && may_have_originals(plan) => None,
        Some(wanted) if wanted != is => {
            Some(format!("replication slot '{name}' because value is changing from {is} to {wanted}"))
        }
        _ if plan.keep_unknown => None,
        None if slot.logical && may_have_originals(plan) && is_table_copy(name) => None,
        // The slot may be newer than the plan.
        None if slot.has_wal_limit && is_clients(plan, slot) => None,
        None if plan.place == SlotServerRole::Primary && plan.undeclared.contains_key(name) => None,
        None => Some(format!("unknown replication slot '{name}'")),
        // Keep even a lost slot: its consumer would continue from a new one without noticing the gap. A standby's
        // stays until a new copy replaces it, because the standby may be promoted first.
        Some(_) if slot.logical => None,
        Some(_) if slot.is_lost() => Some(format!("replication slot '{name}' with wal_status=lost")),
        Some(_) => None,
    }
}

/// After a crash the primary starts as a standby, so its slots count as the originals until another member leads.
fn may_have_originals(plan: &SlotPlan) -> bool {
    plan.place == SlotServerRole::Primary || !plan.has_leader
}

/// Whether this is the original of an undeclared slot.
fn is_clients(plan: &SlotPlan, slot: &Slot) -> bool {
    slot.origin == SlotOrigin::Client && may_have_originals(plan) && wanted_kind(plan, &slot.name).is_none()
}

/// Whether the plan has this logical slot with another database or plugin.
fn is_redefined(plan: &SlotPlan, slot: &Slot) -> bool {
    let mut wanted = plan.logical.iter().filter(|wanted| slot.logical && wanted.name == slot.name);
    wanted.any(|wanted| logical_kind(&wanted.database, &wanted.plugin) != kind(slot))
}

/// A subscription makes such a slot for each table that it copies, and drops it afterwards. The slot is inactive during
/// the copy, and without it the table never becomes ready.
pub(crate) fn is_table_copy(name: &str) -> bool {
    let is_number = |part: &str| part.parse::<u64>().is_ok();
    let parts: Vec<&str> = name.split('_').collect();
    matches!(parts[..], ["pg", subscription, "sync", table, system] if [subscription, table, system].into_iter().all(is_number))
}

/// PostgreSQL 17 synchronizes failover slots from the primary, but not while the standby has an unsynced one of the
/// same name. On a standby leader such a slot would retain WAL forever.
fn is_former_primarys_failover_slot(plan: &SlotPlan) -> bool {
    plan.place != SlotServerRole::Primary && plan.has_leader && !plan.keep_unknown
}

fn kind(slot: &Slot) -> String {
    match slot.logical {
        true => logical_kind(slot.database.as_deref().unwrap_or_default(), slot.plugin.as_deref().unwrap_or_default()),
        false => "physical".to_owned(),
    }
}

fn wanted_kind(plan: &SlotPlan, name: &str) -> Option<String> {
    let logical = plan.logical.iter().find(|slot| slot.name == name);
    let logical = logical.map(|slot| logical_kind(&slot.database, &slot.plugin));
    logical.or_else(|| plan.wanted.iter().any(|slot| slot.name == name).then(|| "physical".to_owned()))
}

fn logical_kind(database: &str, plugin: &str) -> String {
    format!("logical ({plugin} in {database})")
}

/// Returns whether the slot is gone. An active slot cannot be dropped; the next HA cycle tries again.
async fn drop_slot(client: &mut Client, name: &str) -> Result<bool, PgError> {
    let sql = format!(
        "SELECT active, CASE WHEN NOT active THEN pg_drop_replication_slot(slot_name) END \
         FROM pg_get_replication_slots() WHERE slot_name = {}",
        escape_literal(name)
    );
    match client.query_row(&sql).await {
        Ok(row) if row.boolean(0) => tracing::warn!("Unable to drop replication slot '{name}', slot is active"),
        Ok(row) => {
            if row.get(0).is_some() {
                tracing::info!("Dropped replication slot '{name}'");
            }
            return Ok(true);
        }
        Err(ClientError::Refused { message, .. }) => {
            tracing::warn!("Unable to drop replication slot '{name}': {message}");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(false)
}

/// Advances the slot to `to`, or to the end of the local WAL.
///
/// A plan made for a standby advances nothing once the server is a primary. Example: a plan to advance a backup's slot
/// to 500 is delayed, this member is promoted at 400 and writes past 500, and the backup then needs the new WAL from
/// 400 on.
async fn advance(client: &mut Client, name: &str, to: Lsn, place: &SlotServerRole) -> Result<(), PgError> {
    let guard = match place {
        SlotServerRole::Primary => "",
        SlotServerRole::Standby { .. } => "WHERE pg_is_in_recovery()",
    };
    let sql = format!("SELECT pg_replication_slot_advance({}, '{to}') {guard}", escape_literal(name));
    match client.query(&sql).await {
        // The slot may have become active. A later HA cycle tries again.
        Err(ClientError::Refused { message, .. }) => {
            tracing::debug!("Replication slot '{name}' could not be advanced to {to}: {message}");
            Ok(())
        }
        other => Ok(other.map(drop)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use tamada_model::{Document, LogicalSlot};

    fn matcher(value: Value) -> Document {
        match value {
            Value::Object(map) => map,
            other => panic!("not an object: {other}"),
        }
    }

    fn names(plan: &SlotPlan, existing: &[Slot]) -> Vec<String> {
        unwanted(plan, existing).into_iter().map(|(name, _)| name).collect()
    }

    fn slot(name: &str) -> Slot {
        Slot { name: name.into(), ..Slot::default() }
    }

    fn wanted(name: &str) -> WantedSlot {
        WantedSlot { name: name.into(), consumer: SlotConsumer::Here, lsn: None, history: ConsumerHistory::Compatible }
    }

    #[test]
    fn unplanned_slots_are_dropped_unless_ignored() {
        let existing = [slot("a"), slot("b"), slot("backup"), Slot { logical: true, ..slot("cdc") }];
        let plan = SlotPlan {
            wanted: vec![wanted("a")],
            keep_unknown: false,
            ignore: vec![matcher(json!({"name": "backup"})), matcher(json!({"type": "logical", "plugin": "x"}))],
            ..SlotPlan::default()
        };
        assert_eq!(names(&plan, &existing), ["b", "cdc"]);
        assert!(names(&SlotPlan { keep_unknown: true, ..plan }, &existing).is_empty());
    }

    #[test]
    fn lost_slot_is_recreated() {
        let lost = Slot { wal_status: Some("lost".into()), ..slot("a") };
        let plan = SlotPlan { wanted: vec![wanted("a")], ..SlotPlan::default() };
        assert_eq!(names(&plan, &[lost]), ["a"]);
    }

    #[test]
    fn lost_logical_slot_is_kept_in_any_role() {
        let lost = Slot { wal_status: Some("lost".into()), ..logical("cdc", "pgoutput") };
        let mut plan = SlotPlan { logical: vec![wanted_logical("cdc")], ..SlotPlan::default() };
        assert!(names(&plan, std::slice::from_ref(&lost)).is_empty());
        plan.place = SlotServerRole::Standby { leader: None, feedback_slot: None };
        assert!(names(&plan, &[lost]).is_empty());
    }

    #[test]
    fn slot_of_the_wrong_type_is_dropped_even_in_pause() {
        let existing = [logical("a", "pgoutput"), logical("cdc", "wal2json"), logical("ok", "pgoutput"), slot("x")];
        let logical = vec![wanted_logical("cdc"), wanted_logical("ok"), wanted_logical("x")];
        let plan = SlotPlan { wanted: vec![wanted("a")], logical, keep_unknown: true, ..SlotPlan::default() };
        assert_eq!(names(&plan, &existing), ["a", "x"], "a primary first checks that it can create the new cdc");
        let place = SlotServerRole::Standby { leader: None, feedback_slot: None };
        assert_eq!(names(&SlotPlan { place, has_leader: true, ..plan }, &existing), ["a", "cdc", "x"]);
    }

    #[test]
    fn failover_slots_are_left_to_postgresql() {
        let existing = [Slot { failover: true, ..logical("cdc", "pgoutput") }];
        let mut plan = SlotPlan::default();
        assert!(names(&plan, &existing).is_empty());
        // A former primary keeps the slot while there is no leader, because it may be promoted again.
        plan.place = SlotServerRole::Standby { leader: None, feedback_slot: None };
        assert!(names(&plan, &existing).is_empty());
        // With a leader, the slot would block the synchronized one, or would never advance.
        plan.has_leader = true;
        assert_eq!(names(&plan, &existing), ["cdc"]);
    }

    #[test]
    fn permanent_failover_slot_lives_as_long_as_its_entry() {
        let existing = [Slot { failover: true, permanent: true, ..logical("cdc", "pgoutput") }];
        for place in [SlotServerRole::Primary, SlotServerRole::Standby { leader: None, feedback_slot: None }] {
            let plan = SlotPlan { place, has_leader: true, ..SlotPlan::default() };
            assert_eq!(names(&plan, &existing), ["cdc"]);
            assert!(names(&SlotPlan { logical: vec![wanted_logical("cdc")], ..plan }, &existing).is_empty());
        }
    }

    #[test]
    fn slot_of_a_table_copy_is_left_to_its_subscription() {
        let existing =
            ["pg_16394_sync_16385_7412345678901234567", "pg_my_sync_of_x"].map(|name| logical(name, "pgoutput"));
        assert_eq!(names(&SlotPlan::default(), &existing), ["pg_my_sync_of_x"]);
    }

    fn logical(name: &str, plugin: &str) -> Slot {
        Slot { logical: true, database: Some("shop".into()), plugin: Some(plugin.into()), ..slot(name) }
    }

    fn wanted_logical(name: &str) -> LogicalSlot {
        LogicalSlot { name: name.into(), database: "shop".into(), plugin: "pgoutput".into(), lsn: None }
    }

    #[test]
    fn only_differences_cause_actions() {
        let quiet =
            |name: &str| WantedSlot { consumer: SlotConsumer::Elsewhere, lsn: Some(Lsn::new(10)), ..wanted(name) };
        let at = |name: &str, lsn| Slot { restart_lsn: Some(Lsn::new(lsn)), ..slot(name) };
        let plan = SlotPlan { wanted: vec![quiet("a"), quiet("b"), quiet("c"), wanted("d")], ..SlotPlan::default() };
        let existing = [at("a", 5), at("b", 10), Slot { xmin: Some(7), ..at("c", 10) }];
        let expected = [
            SlotAction::Advance("a".into(), Lsn::new(10)),
            SlotAction::Recreate("c".into(), "of its xmin value 7".into()),
            SlotAction::Create("d".into(), ConsumerHistory::Compatible),
        ];
        assert_eq!(plan_actions(&plan, &existing), expected);
        let expected_here = WantedSlot { lsn: Some(Lsn::new(10)), ..wanted("a") };
        let plan_of = |wanted| SlotPlan { wanted: vec![wanted], ..SlotPlan::default() };
        assert_eq!(plan_actions(&plan_of(expected_here), &existing[..1]), expected[..1], "it streams from elsewhere");
        let away = WantedSlot { consumer: SlotConsumer::Absent, ..wanted("c") };
        assert!(plan_actions(&plan_of(away), &existing[2..]).is_empty());
        assert!(plan_actions(&SlotPlan { wanted: vec![wanted("b")], ..plan }, &[at("b", 10)]).is_empty());
    }

    #[test]
    fn matcher_compares_only_the_given_attributes() {
        let matches = |matcher: &Document, slot: &Slot| slot.is_ignored(std::slice::from_ref(matcher));
        assert!(matches(&matcher(json!({})), &slot("a")));
        assert!(matches(&matcher(json!({"name": "a", "plugin": null})), &slot("a")));
        assert!(!matches(&matcher(json!({"name": "a", "database": "x"})), &slot("a")));
        assert!(matches(&matcher(json!({"name": "a", "type": "physical"})), &slot("a")));
    }
}

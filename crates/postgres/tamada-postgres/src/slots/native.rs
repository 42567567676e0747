//! PostgreSQL's own copying of failover slots, from version 17: when it runs, and when its worker has to be ended.
//!
//! It costs each standby a process, a connection to the primary and `hot_standby_feedback`, so the agent turns it on
//! only for a slot that a client has made. PostgreSQL then copies every slot with `failover`, permanent ones too.

use tamada_model::{PgMajor, SlotPlan};

use super::Slots;
use crate::PgError;

const TERMINATE_WORKER: &str = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
     WHERE backend_type = 'slotsync worker'";
const IS_ABANDONED: &str = "wait_event LIKE 'Libpq%' \
     AND backend_start < (SELECT max(backend_start) FROM pg_stat_get_activity(NULL) \
     WHERE backend_type = 'walreceiver')";

#[derive(Default)]
pub(crate) struct NativeSync {
    /// As in the last slot plan.
    is_indirect: bool,
    /// PostgreSQL has made one of the local slots.
    pub(super) has_synced_slot: bool,
    /// PostgreSQL has made one of the leader's permanent slots, of which the agent has no copy.
    pub(super) leader_has_synced_slot: bool,
    /// The upstream for which the worker was last checked.
    checked_conninfo: Option<String>,
}

impl Slots {
    /// Once on, it stays on while one of its copies exists, because nothing else can advance or drop that.
    ///
    /// An undeclared slot does not turn it on beside a declared one. The declared slot would lose the agent's copy, and
    /// PostgreSQL's is usable only when the consumer has advanced.
    pub(super) fn needs_native_sync(&self, plan: &SlotPlan) -> bool {
        let has_undeclared = self.connector.major() >= PgMajor::of(17)
            && !plan.logical.is_empty()
            && plan.logical.iter().all(|slot| plan.undeclared.contains_key(&slot.name));
        let may_start = (has_undeclared || self.configurator.holds_consumers()) && !plan.is_indirect;
        let is_on = self.configurator.derives_native_sync();
        self.consumers.with(|consumers| {
            let native = &mut consumers.native;
            native.is_indirect = plan.is_indirect;
            let is_copied_by_agent =
                |name: &String| consumers.record.permanent.contains(name) || plan.undeclared.contains_key(name);
            let is_needed = has_undeclared
                || !plan.failover_slots.iter().all(is_copied_by_agent)
                || native.leader_has_synced_slot && !plan.logical.is_empty();
            may_start && is_needed || is_on && native.has_synced_slot
        })
    }

    /// Whether PostgreSQL copies the leader's failover slots to this member.
    pub(crate) fn has_native_slot_sync(&self) -> bool {
        self.configurator.is_slot_sync_written() && !self.consumers.with(|consumers| consumers.native.is_indirect)
    }

    /// For a promotion that waits for the worker. Before PostgreSQL 17.10 and 18.4, a worker that awaits the response of a
    /// lost primary does not notice the request to stop. It cannot be ended beforehand: the postmaster would restart it.
    pub(crate) async fn terminate_slot_sync(&self) {
        if let Err(error) = self.connector.heartbeat_row(TERMINATE_WORKER).await {
            tracing::debug!("cannot terminate the slot sync worker: {}", error.with_causes());
        }
    }

    /// Ends a worker that still awaits the former primary while this standby streams from the new one. It would copy
    /// nothing until TCP gives up.
    pub(super) async fn end_abandoned_slot_sync(&self) -> Result<(), PgError> {
        let receiver =
            self.server.with(|server| server.receiver.clone()).filter(|receiver| receiver.status == "streaming");
        let Some(receiver) = receiver.filter(|_| self.has_native_slot_sync()) else { return Ok(()) };
        let checked = self.consumers.with(|consumers| consumers.native.checked_conninfo.clone());
        if checked.is_some_and(|checked| checked != receiver.conninfo) {
            self.connector.heartbeat_row(&format!("{TERMINATE_WORKER} AND {IS_ABANDONED}")).await?;
        }
        self.consumers.with(|consumers| consumers.native.checked_conninfo = Some(receiver.conninfo));
        Ok(())
    }
}

//! Copying logical slots from the leader, which needs a restart of the standby.

use tamada_model::{JobEnd, LogicalSlot, Role, Slot};

use super::{Activity, Progress, Start, Task};
use crate::Host;
use crate::postgres::{Net, PgModel};

impl PgModel {
    pub(super) fn copy_slots(&mut self, host: Host, from: Option<Host>, slots: Vec<LogicalSlot>) -> Progress {
        let delay = self.duration_of(host, 2, 50);
        self.work_for(host, delay, Activity::ReadingSlots { from, slots })
    }

    pub(super) fn slots_read(
        &mut self,
        host: Host,
        from: Option<Host>,
        slots: &[LogicalSlot],
        net: &mut dyn Net,
    ) -> Progress {
        let from = from.filter(|from| self.can_query_slots(host, *from, net));
        let remote = from.and_then(|from| self.node(from).files());
        let copies: Vec<Slot> = slots
            .iter()
            .filter_map(|slot| remote?.slots.get(&slot.name))
            .filter(|slot| slot.logical)
            .cloned()
            .collect();
        if copies.is_empty() {
            self.ends_with(host, JobEnd::Deferred("the leader is unreachable or has none of the slots".to_owned()));
            return Progress::Next;
        }
        let progress = self.stop_and_start(host, Start { role: Role::Replica, limit: None, callback: true });
        // Between the stop and the start.
        if let Some(work) = &mut self.node_mut(host).work {
            work.remaining.insert(1, Task::PutSlots(copies));
        }
        progress
    }

    pub(super) fn put_slots(&mut self, host: Host, copies: Vec<Slot>) -> Progress {
        if let Some(files) = self.node_mut(host).files_mut() {
            for copy in copies {
                files.slots.insert(copy.name.clone(), Slot { active: false, ..copy });
            }
        }
        Progress::Next
    }
}

//! The findings about slots that retain much WAL, or have lost it.

use tamada_model::{PermanentSlot, WalBytes};
use tamada_wire::diagnostics::{Server, Slot};

use super::Input;
use crate::disk_space::COMMAND;
use crate::doctor::MemberFacts;
use crate::doctor::finding::{Code, Findings, Severity};

pub fn check(input: &Input<'_>, member: &str, server: &Server, findings: &mut Findings) {
    for slot in &server.slots {
        let name = &slot.name;
        if !slot.lost {
            if retains_much(server, slot) && !is_left_to_leader(input, member, slot) {
                retention(input, member, server, slot, findings);
            }
        } else if slot.held.is_some() {
            let again = match input.cluster.settings.permanent_slots.contains_key(name) {
                true => "; the agent creates it again",
                false => ", and create it again",
            };
            lost_logical(input, member, name, &format!("SELECT pg_drop_replication_slot('{name}'){again}"), findings);
        } else if input.is_leader(member) || !is_copy(input, name) {
            let message = format!("the slot {name} on {member} is unusable: WAL that it needs was removed");
            let hint = of_member(input, name).unwrap_or_else(|| how_to_drop(input, member, slot));
            findings.warn(Code::SlotLost, message).on(member).about(name).hint(hint);
        }
    }
    let is_absent = |name: &&String| input.is_leader(member) && server.slots.iter().all(|slot| slot.name != **name);
    for name in input.cluster.keys.status.lost_slots.iter().filter(is_absent) {
        if let Some(PermanentSlot::Logical { database, plugin }) = input.cluster.settings.permanent_slots.get(name) {
            let sql =
                format!("SELECT pg_create_logical_replication_slot('{name}', '{plugin}') in the database {database}");
            lost_logical(input, member, name, &sql, findings);
        }
    }
}

/// A standby's lost copy is replaced when that is possible. Until then, `slot-not-copied` or the leader's finding applies.
fn is_copy(input: &Input<'_>, name: &String) -> bool {
    let leaders = input.leader().and_then(MemberFacts::server);
    matches!(input.cluster.settings.permanent_slots.get(name), Some(PermanentSlot::Logical { .. }))
        || leaders.is_some_and(|server| server.slots.iter().any(|slot| slot.name == *name && slot.held.is_some()))
        || input.cluster.keys.status.undeclared_slots.contains_key(name)
}

fn lost_logical(input: &Input<'_>, member: &str, name: &str, renewal: &str, findings: &mut Findings) {
    let message = format!(
        "the logical slot {name} on {member} is lost: the changes that its consumer has not read are gone, and it gets no \
         new ones"
    );
    let mut hint = format!("stop the consumer; on {member}, run {renewal}; then copy the consumer's data again");
    if input.cluster.settings.permanent_slots.contains_key(name) {
        hint = format!(
            "{hint}. Each standby restarts to get its copy of the new slot. If the slot is not needed: {} -s \
             slots.{name}=null",
            input.edit_config()
        );
    }
    findings.add(Severity::Critical, Code::SlotLost, message).on(member).about(name).hint(hint);
}

/// PostgreSQL gives up no slot whose WAL `wal_keep_size` retains.
fn limit(server: &Server) -> Option<u64> {
    server.max_slot_wal_bytes.map(|limit| limit.max(server.wal_keep_bytes.unwrap_or(0)))
}

fn retains_much(server: &Server, slot: &Slot) -> bool {
    slot.retained_bytes > server.max_wal_bytes.min(limit(server).unwrap_or(u64::MAX) / 2)
}

/// A standby's copy needs no finding if the original has one. The copy of a member's slot trails it by an HA cycle, and
/// so by a whole burst of WAL.
fn is_left_to_leader(input: &Input<'_>, member: &str, slot: &Slot) -> bool {
    let leaders = input.leader().and_then(MemberFacts::server);
    let Some(server) = leaders.filter(|_| !input.is_leader(member) && !slot.active) else { return false };
    let is_members = input.cluster.members.iter().any(|owner| owner.name.slot_name() == slot.name);
    is_members && !input.cluster.settings.pause
        || server.slots.iter().any(|it| it.name == slot.name && (it.lost || retains_much(server, it)))
}

fn retention(input: &Input<'_>, member: &str, server: &Server, slot: &Slot, findings: &mut Findings) {
    let limit = limit(server);
    let size = |bytes| WalBytes::new(bytes).pretty();
    let mut message = format!(
        "the {} slot {} on {member} retains {} of WAL; max_wal_size is {}",
        if slot.active { "active" } else { "inactive" },
        slot.name,
        size(slot.retained_bytes),
        size(server.max_wal_bytes)
    );
    message.extend(limit.map(|limit| format!(", and the slot is given up at {}", size(limit))));
    if limit > server.max_slot_wal_bytes {
        message += " (wal_keep_size, which exceeds max_slot_wal_keep_size)";
    }
    let hint = of_member(input, &slot.name).or_else(|| of_copy(input, member, slot)).unwrap_or_else(|| {
        let (more_time, bound) = match limit {
            Some(_) => (", and raise max_slot_wal_keep_size if that takes longer", ""),
            None => ("", " No limit protects the disk: set max_slot_wal_keep_percent or max_slot_wal_keep_size."),
        };
        let drop = how_to_drop(input, member, slot);
        format!("repair its consumer{more_time}; or {drop}.{bound} On a host whose disk is full, first run: {COMMAND}")
    });
    findings.warn(Code::SlotRetainsWal, message).on(member).about(&slot.name).hint(hint);
}

/// The hint for a copy whose original retains little. That may be a new slot, which has just replaced a lost one.
fn of_copy(input: &Input<'_>, member: &str, slot: &Slot) -> Option<String> {
    let leader = input.leader().filter(|it| it.diagnostics.as_ref().is_ok_and(|it| it.facts.server.is_ok()))?;
    let is_managed = !input.is_leader(member) && !slot.active && !input.cluster.settings.pause;
    (is_managed && is_copy(input, &slot.name)).then(|| {
        format!(
            "only this copy is behind, so keep the leader's slot. If the copy is not advanced or replaced soon, run \
             CHECKPOINT on {}, then on {member}, and read the log of {member}",
            leader.name
        )
    })
}

/// The hint for a member's slot, which the agents would only create again.
fn of_member(input: &Input<'_>, slot: &str) -> Option<String> {
    match input.cluster.members.iter().find(|member| member.name.slot_name() == slot) {
        Some(owner) => Some(input.why(owner.name.as_str())),
        None => (input.cluster.keys.absent_members().any(|absent| absent == slot))
            .then(|| "start the member that used it; the slot is dropped after member_slots_ttl".to_owned()),
    }
}

/// An active slot cannot be dropped, and the agents drop none in a pause.
fn how_to_drop(input: &Input<'_>, member: &str, Slot { name, active, .. }: &Slot) -> String {
    let settings = &input.cluster.settings;
    let stop = if *active { "stop the consumer and " } else { "" };
    let edit = format!("{} -s slots.{name}=null", input.edit_config());
    let original = input.leader().filter(|_| !settings.pause && is_copy(input, name));
    let sql =
        format!("on {}: SELECT pg_drop_replication_slot('{name}')", original.map_or(member, |it| it.name.as_str()));
    match (settings.permanent_slots.contains_key(name), settings.pause) {
        (true, false) => format!("{stop}drop it: {edit}"),
        (true, true) => format!("{stop}drop it: {edit}, and then {sql}"),
        (false, _) => format!("{stop}drop it {sql}"),
    }
}

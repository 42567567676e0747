//! Plans the replication slots that this member keeps for other members. Permanent slots are in `slots/permanent.rs`,
//! those that clients have made in `slots/undeclared.rs`, and the positions that the leader publishes in
//! `slots/publish.rs`.

mod permanent;
mod publish;
mod survival;
mod undeclared;
mod when_to_copy;

use std::collections::BTreeMap;
use std::sync::Arc;

use tamada_model::{
    Cluster, ConsumerHistory, Live, Member, MemberName, SlotConsumer, SlotPlan, SlotServerRole, WantedSlot,
};

use crate::rules::upstream;
use crate::rules::upstream::Follower;
use crate::types::state::Rewind;
use crate::types::view::View;

use publish::may_advance_to;

pub use permanent::configuration_errors;
pub use publish::{current_member_slots, is_status_due, positions, status};
pub use survival::{lost_by_promotion, must_survive};
pub use when_to_copy::{copy, turn, unproven};

/// `None` if `/config` is missing, or if slots are disabled and none exist.
pub fn plan(view: &View<'_>, cluster: &Cluster) -> Option<Arc<SlotPlan>> {
    let live = view.live().filter(|_| cluster.config.is_some())?;
    let mut plan = SlotPlan {
        place: place(view, cluster),
        has_leader: upstream::leader(view, cluster).is_some() || upstream::leads_standby_cluster(view),
        keep_unknown: view.settings.pause,
        ignore: view.settings.ignore_slots.clone(),
        ..SlotPlan::default()
    };
    if !view.settings.use_slots {
        // Drop leftover slots, which would retain WAL forever.
        return (!live.slots.is_empty()).then(|| Arc::new(plan));
    }
    let mut wanted = of_members(view, cluster);
    permanent::physical(view, cluster, &mut wanted);
    plan.logical = permanent::logical(view, cluster, &wanted);
    plan.wanted = wanted.into_values().collect();
    plan.undeclared = undeclared::slots(view, cluster);
    plan.feedback = permanent::needs_feedback(view, cluster);
    plan.failover_slots = survival::failover_slots(view, cluster);
    plan.lost = survival::lost(view, cluster);
    plan.is_indirect = view.me.tags.nostream() || view.me.tags.replicatefrom().is_some();
    plan.defers_failover_flag = permanent::defers_failover_flag(view, cluster);
    Some(Arc::new(plan))
}

fn place(view: &View<'_>, cluster: &Cluster) -> SlotServerRole {
    if view.is_primary() {
        return SlotServerRole::Primary;
    }
    let feedback_slot = permanent::feedback_member(view, cluster).map(|name| name.slot_name());
    SlotServerRole::Standby { leader: upstream::leader(view, cluster), feedback_slot }
}

fn of_members(view: &View<'_>, cluster: &Cluster) -> BTreeMap<String, WantedSlot> {
    let mut wanted: BTreeMap<String, WantedSlot> = BTreeMap::new();
    let leader_is_old = is_old(cluster.leader_member());
    for (name, member) in others(view, cluster) {
        let user = match should_stream_from_here(view, cluster, name, member) {
            true => SlotConsumer::Here,
            false if retains_slot_for(view, member) => SlotConsumer::Elsewhere,
            false => continue,
        };
        let slot = name.slot_name();
        let published = may_advance_to(view, cluster, &slot);
        // A Patroni leader before 4.0 does not publish member slots, and no leader knows the position of a cascading
        // replica.
        let uses_member_key = leader_is_old || member.tags.replicatefrom().is_some();
        let lsn = if uses_member_key { published.max(member.xlog_location) } else { published };
        wanted.insert(
            slot.clone(),
            WantedSlot { name: slot, consumer: user, lsn, history: required_history(view, cluster, Some(member)) },
        );
    }
    for slot in absent_member_slots(view, cluster) {
        let away = WantedSlot {
            name: slot.clone(),
            consumer: SlotConsumer::Absent,
            lsn: None,
            history: required_history(view, cluster, None),
        };
        wanted.entry(slot.clone()).or_insert(away);
    }
    wanted
}

/// The condition for creating a member's slot. No slot is created if the member's timeline fingerprint differs from the
/// local one. Without a slot its PostgreSQL cannot reconnect and mix two timelines with the same ID.
///
/// In a cluster that is or was a standby cluster, the local data may have been rewound, so a member must report its
/// timeline first. The leader ignores a member key that still says "streaming", because it predates that rewind.
fn required_history(view: &View<'_>, cluster: &Cluster, member: Option<&Member>) -> ConsumerHistory {
    let reports_timeline =
        |member: &Member| member.timeline.is_some() && !(member.is_streaming() && leads(view, cluster));
    match member {
        Some(member) if reports_timeline(member) || !view.state.divergence.was_standby_cluster => {
            member.fingerprint.map_or(ConsumerHistory::Compatible, ConsumerHistory::Fingerprint)
        }
        None if !view.state.divergence.was_standby_cluster => ConsumerHistory::Compatible,
        Some(_) | None => ConsumerHistory::Unknown,
    }
}

/// The slots of absent members to retain: those in `/status`, and those that this member will publish with its next
/// renewal as the leader. A removed member does not return to its slot.
fn absent_member_slots<'a>(view: &View<'a>, cluster: &'a Cluster) -> impl Iterator<Item = &'a String> {
    let keeps = retains_member_slots(view) && !view.me.tags.nofailover();
    let own = view.me.name.slot_name();
    let ours = view.state.leader.retained_slots.keys().filter(|_| view.state.lease.is_some());
    let retained = cluster.status.retain_slots.iter().chain(ours);
    retained.filter(move |slot| keeps && **slot != own && !cluster.is_removed_slot(slot))
}

fn others<'a>(view: &View<'a>, cluster: &'a Cluster) -> impl Iterator<Item = (&'a MemberName, &'a Member)> {
    let me = view.me;
    let members = cluster.members.iter().map(|(name, member)| (name, member.as_ref()));
    members.filter(move |(name, member)| **name != me.name && !member.tags.nostream())
}

/// Also true during a DCS outage, when `cluster` is the last known state.
fn leads(view: &View<'_>, cluster: &Cluster) -> bool {
    cluster.leader_name() == Some(&view.me.name)
}

/// Whether `member` should stream from this server: its `replicatefrom` names this member, or this member is the leader
/// and `member` has no usable cascading upstream. If `member_slots_ttl` is 0, the leader also counts every member that
/// is not streaming, since it may fall back to the leader.
fn should_stream_from_here(view: &View<'_>, cluster: &Cluster, name: &MemberName, member: &Member) -> bool {
    let is_upstream = member.tags.replicatefrom().as_ref() == Some(&view.me.name);
    if leads(view, cluster) {
        let is_not_streaming = !member.is_streaming();
        is_upstream
            || is_not_streaming && !retains_member_slots(view)
            || Follower::recorded(name, member).cascade_upstream(cluster).is_none()
    } else {
        is_upstream && cluster.leader_name() != Some(name)
    }
}

fn streams_on_leader_timeline(view: &View<'_>, cluster: &Cluster) -> bool {
    let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
    view.live().is_some_and(Live::is_streaming) && leaders.is_none_or(|leaders| Some(leaders) == view.timeline())
}

/// The leader's positions are valid locally: PostgreSQL streams, or is on the leader's timeline with no divergence
/// suspected.
fn is_on_leaders_history(view: &View<'_>, cluster: &Cluster) -> bool {
    let leaders = cluster.leader_member().and_then(|leader| leader.timeline);
    let is_same = leaders.is_some() && leaders == view.timeline() && view.state.divergence.rewind == Rewind::Unchecked;
    is_same || streams_on_leader_timeline(view, cluster)
}

fn retains_member_slots(view: &View<'_>) -> bool {
    !view.settings.member_slots_ttl.is_zero()
}

/// If `member_slots_ttl` is set, every possible leader keeps a slot for each member. A `nofailover` member keeps slots
/// only for its cascading replicas.
fn retains_slot_for(view: &View<'_>, member: &Member) -> bool {
    retains_member_slots(view)
        && (!view.me.tags.nofailover() || member.tags.replicatefrom().as_ref() == Some(&view.me.name))
}

fn is_old(leader: Option<&Member>) -> bool {
    leader.and_then(Member::agent_version).is_some_and(|version| !version.at_least(&[4, 0, 0]))
}

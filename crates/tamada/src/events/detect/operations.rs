//! The operator's actions that leave a record in the DCS: a removal, and a point-in-time recovery. An event's ID is
//! derived from that record, so it is recorded once.

use tamada_model::{Cluster, PitrPhase};
use tamada_wire::events::{Event, Kind};

use super::{Input, id};

/// The record of a removal outlasts its event.
const RECENT_SECONDS: f64 = 3600.0;

pub fn events(input: &Input<'_>, cluster: &Cluster) -> Vec<Event> {
    let removals = cluster.removed_members().filter_map(|name| {
        let (removal, name) = (cluster.removal(name)?, name.as_str());
        let ends = input.open_ids(|event| {
            event.kind != Kind::RecoveryStarted
                && event
                    .subject
                    .as_deref()
                    .is_some_and(|subject| subject == name || removal.node.as_deref() == Some(subject))
        });
        (input.now.wall.seconds_from(removal.at) < RECENT_SECONDS || !ends.is_empty()).then(|| {
            let event = input.event(Kind::MemberRemoved, Some(name), format!("{name} was removed from the cluster"));
            Event { id: id(event.kind, removal.at.micros(), name), ends, ..event }
        })
    });
    removals.chain(recovery(input, cluster)).filter(|event| input.list.get(&event.id).is_none()).collect()
}

fn recovery(input: &Input<'_>, cluster: &Cluster) -> Option<Event> {
    use PitrPhase::*;
    let pitr = &cluster.pitr.as_ref()?.value;
    let open = input.open_ids(|event| event.kind == Kind::RecoveryStarted);
    let (kind, state, ends) = match pitr.phase {
        Completed | Aborted if open.is_empty() => return None,
        Completed => (Kind::RecoveryCompleted, "is complete, and later commits are discarded", open),
        Aborted => (Kind::RecoveryAborted, "was aborted", open),
        Failed if !open.is_empty() => (Kind::RecoveryFailed, "has failed, and the members stay stopped", Vec::new()),
        Archiving | Stopping | Restoring | AtTarget | Confirmed | Promoting | Failed => {
            (Kind::RecoveryStarted, "has begun", Vec::new())
        }
    };
    let (member, target) = (pitr.member.as_str(), &pitr.plan.target);
    let error = pitr.error.as_ref().map_or_else(String::new, |error| format!(": {error}"));
    let text = format!("the point-in-time recovery of {member} to {target} {state}{error}");
    // The count starts again if the DCS loses the key.
    let id = id(kind, pitr.id, &format!("{} {target}", pitr.last_timeline));
    Some(Event { id, ends, ..input.event(kind, Some(member), text) })
}

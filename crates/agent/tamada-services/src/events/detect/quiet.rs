//! What keeps the number of messages down: the operator's silences, and the late end of a condition that recurs.

use tamada_model::rough_duration;
use tamada_wire::events::{Event, EventList, Kind};

use super::conditions::MAINTENANCE;
use super::{Input, id};

/// Beside the findings. The other kinds follow an operator's command or a task, and each has a cause of its own.
const MAY_FLAP: [Kind; 9] = [
    Kind::NoLeader,
    Kind::LeaderInterrupted,
    Kind::MemberLost,
    Kind::FailoverImpossible,
    Kind::CommittingAlone,
    Kind::Stall,
    Kind::ArchivingFails,
    Kind::DcsLost,
    Kind::DcsNodeLost,
];

/// Whether the same thing has happened shortly before this event, under the same leader. A finding has already outlasted
/// short gaps, so one earlier time is enough.
pub fn recurs(list: &EventList, event: &Event) -> bool {
    let is_loss = matches!(event.kind, Kind::Finding(code) if super::findings::is_loss(code, event.severity()));
    if is_loss || event.finding.is_none() && !MAY_FLAP.contains(&event.kind) {
        return false;
    }
    let earlier = list.all().iter().rev().skip_while(|other| other.at >= event.at);
    let recent = earlier
        .take_while(|other| other.change.is_none() && event.at.seconds_from(other.at) < MAINTENANCE.as_secs_f64());
    let is_same =
        |other: &Event| (other.kind, &other.subject, &other.finding) == (event.kind, &event.subject, &event.finding);
    let times = recent.filter(|other| match event.kind.end() {
        Some(end) => other.kind == end && other.ends.iter().filter_map(|id| list.get(id)).any(is_same),
        None => is_same(other),
    });
    times.count() >= if event.finding.is_some() { 1 } else { 2 }
}

/// A new event as it is recorded. An end is sent if its beginning was, or if the silence is over.
pub fn apply(list: &EventList, mut event: Event) -> Event {
    let is_silenced = |kind| list.is_silenced(kind, event.at);
    let mut ended = event.ends.iter().filter_map(|id| list.get(id)).peekable();
    let is_end = ended.peek().is_some_and(|begun| begun.kind.end() == Some(event.kind));
    event.silenced = is_silenced(event.kind)
        || is_end && ended.all(|begun| was_never_sent(list, begun) && is_silenced(begun.kind))
        || event.kind == Kind::LeaderInterrupted && recurs(list, &event);
    if event.kind.end().is_some() && recurs(list, &event) {
        event.text += &format!(". This recurs, so it ends only after {} without it", rough_duration(MAINTENANCE));
    }
    event
}

/// Also not with another severity.
fn was_never_sent(list: &EventList, event: &Event) -> bool {
    let mut replaced = event.ends.iter().filter_map(|id| list.get(id)).filter(|earlier| earlier.at < event.at);
    event.silenced && replaced.all(|earlier| was_never_sent(list, earlier))
}

/// The end of a silence stands in for the messages about what is still open.
pub fn expired_silences(input: &Input<'_>) -> Vec<Event> {
    let expired = input.list.open().filter(|event| event.kind == Kind::Silenced && event.until <= Some(input.now.wall));
    let end = |silence: &Event| {
        let open: Vec<_> = input.list.open().filter(|event| silence.silences(event.kind)).collect();
        let mut text = format!("{} is no longer silenced", silence.subject.as_deref().unwrap_or_default());
        text.extend(open.iter().map(|event| format!("; still open: {}", event.text)));
        Event {
            id: id(Kind::SilenceEnded, silence.at.micros(), &silence.id),
            own_severity: open.iter().map(|event| event.severity()).max(),
            ends: vec![silence.id.clone()],
            ..input.event(Kind::SilenceEnded, silence.subject.as_deref(), text)
        }
    };
    expired.map(end).collect()
}

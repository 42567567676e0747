//! Explanations for a standby that the agent has nothing to do for, but that does not stream, replay or finish starting.

use std::time::Duration;

use tamada_model::{Code, LocalWal, Mono, Probe, Severity, Standstill, Upstream, WalSource};

use crate::rules::race::own_effective_position;
use crate::rules::upstream;
use crate::types::state::AgentState;
use crate::types::view::View;

use super::{Text, behind, catch_up_remedy, code, postgres, why};

/// Three of PostgreSQL's attempts to connect, at the default `wal_retrieve_retry_interval`.
pub(super) const RECONNECT_TIME: Duration = Duration::from_secs(15);
/// Twice the default `max_standby_streaming_delay`, within which PostgreSQL ends a conflict by itself.
const BLOCKED_REPLAY_TIME: Duration = Duration::from_secs(60);

/// Replaces `code` for a standby that accepts no connections, which is never healthy.
pub(super) fn of_start(code: Code, view: &View<'_>) -> Option<(Code, Text)> {
    let (facts, is_ok) = (view.postgres(), code.severity() == Severity::Ok);
    if view.live().is_some() || !(is_ok || matches!(code, Code::Starting | Code::StartFailed)) {
        return None;
    }
    if let Some(stuck) = facts.stuck() {
        return Some((code::stuck(stuck), why(stuck.to_string()).hint(catch_up_remedy(view))));
    }
    if facts.probe != Probe::Rejecting {
        return None;
    }
    match awaited_wal(view) {
        Some(Text { cause, hint, lasted }) => Some((
            Code::NotStreaming,
            Text { cause: format!("PostgreSQL cannot finish starting: {cause}"), hint, lasted },
        )),
        None if is_ok => Some((
            Code::Starting,
            why(format!("PostgreSQL accepts no connections yet{}", postgres::consistency_point(view))),
        )),
        None => None,
    }
}

/// An archive is enough only for a member that is not meant to stream.
pub(super) fn not_streaming(view: &View<'_>) -> Option<(Code, Text)> {
    view.state.postgres.not_streaming_since.filter(|since| view.now.mono.since(*since) >= RECONNECT_TIME)?;
    let has_archive = !view.live()?.restore_command.is_empty();
    if has_archive && !should_stream(view) {
        return None;
    }
    let positions =
        view.cluster().and_then(|cluster| Some((own_effective_position(view, cluster)?, cluster.status.optime)));
    // A standby that cannot use the WAL that it is offered may have another history, and then positions do not compare.
    let may_differ =
        matches!(view.postgres().standstill, Some(Standstill::Waiting { source: WalSource::Available, .. }));
    let lag = positions.filter(|(mine, leader)| mine < leader && !may_differ);
    let lag = lag.map(|(mine, leader)| format!(", and is {}", behind("the leader", mine, leader))).unwrap_or_default();
    let summary = format!("PostgreSQL does not stream from its upstream{lag}");
    if let Some(Text { cause, hint, lasted }) = held_replay(view).or_else(|| awaited_wal(view)) {
        return Some((Code::NotStreaming, Text { cause: format!("{summary}: {cause}"), hint, lasted }));
    }
    let (archive, unless) = match has_archive {
        true => ("; its only source of WAL is restore_command", "unless it is still catching up from the archive, "),
        false => ("", ""),
    };
    let slot = source_slot(view).map(|slot| format!("that the source has the slot {slot} (primary_slot_name), "));
    let slot = slot.unwrap_or_default();
    let text = match view.live()?.standby()?.local_wal {
        LocalWal::Replaying if !has_archive => why(format!("{summary}: it first replays the WAL that it has")),
        LocalWal::Replaying | LocalWal::Replayed | LocalWal::Delayed => why(format!("{summary}{archive}")).hint(format!(
            "{unless}the WAL receiver's error is in PostgreSQL's log; check {slot}the replication password, and pg_hba and \
             max_wal_senders on the upstream"
        )),
    };
    Some((Code::NotStreaming, text))
}

/// For how long the leader's WAL has not arrived, if that is too long. After its link has failed, a standby shows
/// `streaming` until `wal_receiver_timeout`.
pub fn wal_stopped(state: &AgentState, now: Mono) -> Option<Duration> {
    let (_, since) = state.postgres.awaits_wal?;
    Some(now.since(since)).filter(|lasted| *lasted >= RECONNECT_TIME)
}

pub(super) fn receives_nothing(view: &View<'_>) -> Option<(Code, Text)> {
    let lasted = wal_stopped(view.state, view.postgres().observed_at)?;
    let lag = behind("the leader", view.live()?.wal_position(), view.cluster()?.status.optime);
    let text = why(format!("no WAL arrives from the upstream, and PostgreSQL is {lag}"));
    Some((Code::NotStreaming, text.hint("check the network to the upstream, and this member's disk").lasted(lasted)))
}

/// The agent ends no session for this: the operator has allowed queries to hold up replay.
pub(super) fn not_replaying(view: &View<'_>) -> Option<(Code, Text)> {
    let (at, since) = view.state.postgres.replay_blocked?;
    let lasted = Some(view.now.mono.since(since)).filter(|lasted| *lasted >= BLOCKED_REPLAY_TIME)?;
    let text = match &view.live()?.standby()?.replay_conflict {
        Some(event) => why(format!("replay waits at {at} for a conflicting session, in wait event {event}"))
            .hint("end that session (see pg_stat_activity on this member), or lower max_standby_streaming_delay"),
        None => why(format!("replay is paused at {at}")).hint(
            "unless PostgreSQL's log says that a parameter paused it, resume with: SELECT pg_wal_replay_resume()",
        ),
    };
    Some((Code::StepStalled, text.lasted(lasted)))
}

/// PostgreSQL starts a WAL receiver only when it has replayed all WAL that it has.
pub(super) fn held_replay(view: &View<'_>) -> Option<Text> {
    let standby = view.live()?.standby()?;
    if standby.replay_paused {
        return Some(
            why("replay is paused, and it first has to replay the WAL that it has")
                .hint("to resume: SELECT pg_wal_replay_resume()"),
        );
    }
    standby.waits_for_delay.then(|| {
        why("it first has to replay the WAL that it has, which recovery_min_apply_delay holds back")
            .hint("this ends by itself within that delay")
    })
}

fn awaited_wal(view: &View<'_>) -> Option<Text> {
    let Some(Standstill::Waiting { segment, source }) = &view.postgres().standstill else { return None };
    let waits = |detail: &str| why(format!("it waits for WAL segment {segment}, {detail}"));
    Some(match source {
        WalSource::Restoring => {
            waits("and restore_command has not returned").hint("check that the WAL archive is reachable")
        }
        WalSource::NoUpstream => waits("and has no upstream"),
        WalSource::Fails { error, is_wrong_password } => waits(&format!(
            "and a replication connection to the upstream fails: {error}"
        ))
        .hint(match *is_wrong_password && view.settings.standby_cluster.is_none() {
            true => "if the password has expired or was changed in SQL: tamadactl password rotate replication",
            false => "correct the quoted error; PostgreSQL keeps trying",
        }),
        WalSource::Available => {
            let slot = source_slot(view).map_or("this member's slot may be missing or in use".to_owned(), |slot| {
                format!("check that the source has the slot {slot} (primary_slot_name), and that it is not in use")
            });
            let hint = match view.live().is_some_and(tamada_model::Live::has_unreplayed_wal) {
                true => format!(
                    "replay has stopped before the end of the received WAL. Unless pg_resetwal has run on the upstream, \
                     and if PostgreSQL's log repeats an error about one record or segment, {}; otherwise {slot}",
                    super::reinitialize(view)
                ),
                false => format!("the WAL receiver's error is in PostgreSQL's log; {slot}"),
            };
            waits("although the upstream accepts the agent's own request for it").hint(format!(
                "{hint}. Only if pg_resetwal has run on the upstream: first save the commits that only this member \
                 has, and take a full backup"
            ))
        }
    })
}

/// The agent does not create the slot that a standby leader uses on its source.
fn source_slot(view: &View<'_>) -> Option<String> {
    match upstream::wanted(view, view.cluster()?) {
        Upstream::Remote(source) => source.primary_slot_name.clone(),
        Upstream::Member(_) | Upstream::None => None,
    }
}

fn should_stream(view: &View<'_>) -> bool {
    view.cluster().is_some_and(|cluster| match upstream::wanted(view, cluster) {
        Upstream::Member(_) => true,
        Upstream::Remote(source) => source.host.is_some(),
        Upstream::None => false,
    })
}

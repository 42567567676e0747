//! Explanations for a member whose disk or server makes no progress.

use std::time::Duration;

use tamada_model::{Awaited, MemberName, Overdue, PeerResponse, Preload, rough_duration};

use crate::rules::race::{Election, would_get_votes};
use crate::rules::stall::{self, Remedy};
use crate::types::decision::Reason;
use crate::types::view::View;

use super::{Text, list, members_to_start, race, why};

/// A stall takes the place of any other explanation, because whatever the member is doing waits for it.
pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let (check, outlook, handover) = match reason {
        Reason::FencingStalledLeader { requested } => {
            let unasked = if view.is_running() { "primary_stall_timeout has passed" } else { "PostgreSQL is down" };
            let trigger = requested.map_or(unasked.into(), |kind| format!("a {} was requested", kind.full_name()));
            let check = stall::of(view.postgres(), view.settings).or(stall::longest_wait(view.postgres()))?;
            (check, Some(format!("{trigger}, and another member can take over")), None)
        }
        _ => {
            let check = stall::of(view.postgres(), view.settings)?;
            let voters = missing_voters(check, view);
            (check, outlook(check, voters.as_deref(), view), manual_handover(check, voters.as_deref(), view))
        }
    };
    let outlook = outlook.map(|outlook| format!("; {outlook}")).unwrap_or_default();
    // The duration is in whole steps, so that the log repeats the line only now and then.
    let cause = format!("no progress for at least {}: {}{outlook}", in_steps(check.waited), check.awaited);
    Some(why(cause).hint(advice(&check.awaited, view) + &handover.unwrap_or_default()).lasted(check.waited))
}

/// The end of the hint for a leader that keeps the lock until the operator acts.
fn manual_handover(check: &Overdue, missing_voters: Option<&str>, view: &View<'_>) -> Option<String> {
    let left = stall::time_left(check, view.settings);
    let is_final =
        check.awaited.may_replicate() && left == Some(Duration::ZERO) && stall::remedy(check, view) != Remedy::Restart;
    let keeps_lock = view.has_lock() && view.state.demotion.is_none() && (left.is_none() || is_final);
    let [failover, resume] = ["failover", "resume"].map(|verb| view.me.ctl().command(verb));
    let start = members_to_start(view).map(|absent| format!("start {absent}, or ")).unwrap_or_default();
    if awaits_promotion(check, view) {
        return Some(format!(
            "; to promote the standby with the most WAL, {start}accept a possible loss of commits: {failover} \
             --candidate NAME"
        ));
    }
    if check.awaited.may_replicate() && are_all_peers_stalled(view) {
        return keeps_lock.then(|| "; a failover does not help, because the candidates are stalled too".into());
    }
    if let Some(voters) = missing_voters {
        return Some(format!(
            "; for a failover, start or repair {voters}, or accept a possible loss of commits: {failover} \
             --candidate NAME"
        ));
    }
    let resume = match view.settings.primary_stall_timeout.is_zero() || !view.settings.pause {
        true => String::new(),
        false => format!("end the pause: {resume}; or "),
    };
    keeps_lock.then(|| {
        format!(
            "; to replace this leader, {resume}{start}accept a possible loss of commits: {failover} --candidate NAME"
        )
    })
}

fn awaits_promotion(check: &Overdue, view: &View<'_>) -> bool {
    view.cluster().is_some_and(|cluster| cluster.is_unlocked())
        && !view.is_primary()
        && stall::can_be_promoted(check, view)
}

fn are_all_peers_stalled(view: &View<'_>) -> bool {
    let is_stalled = |response: &PeerResponse| matches!(response, PeerResponse::Answered(peer) if peer.stalled);
    view.observed.gathered.peers.as_ref().is_some_and(|peers| !peers.is_empty() && peers.values().all(is_stalled))
}

/// The standbys in `/sync` that cannot vote, if the leader would hand over and no member gets enough votes.
fn missing_voters(check: &Overdue, view: &View<'_>) -> Option<String> {
    let (cluster, answers) = (view.cluster()?, view.observed.gathered.peers.as_ref()?);
    let votes = |name: &MemberName| matches!(answers.get(name), Some(PeerResponse::Answered(peer)) if peer.can_vote());
    let standbys = &cluster.sync.as_ref()?.value.standbys;
    let missing: Vec<_> = standbys.iter().filter(|name| !votes(name)).collect();
    let is_blocked = view.has_lock()
        && stall::time_left(check, view.settings) == Some(Duration::ZERO)
        && Election::of(view, cluster).is_quorum()
        && (1..standbys.len()).contains(&missing.len())
        && !answers.keys().any(|name| would_get_votes(view, cluster, name, answers));
    is_blocked.then(|| list(missing))
}

fn in_steps(waited: Duration) -> String {
    let seconds = waited.as_secs();
    rough_duration(Duration::from_secs(if seconds < 5 { seconds } else { seconds - seconds % 5 }))
}

/// What this member does about the stall.
fn outlook(check: &Overdue, missing_voters: Option<&str>, view: &View<'_>) -> Option<String> {
    let remedy = stall::remedy(check, view);
    if remedy == Remedy::Restart && stall::time_left(check, view.settings).is_some() {
        return Some("PostgreSQL is restarted once, after primary_stall_timeout".into());
    }
    if !view.is_running() && !view.has_lock() {
        let when = if check.awaited.may_replicate() { "after a growing pause" } else { "when that has ended" };
        return Some(format!("PostgreSQL is started {when}"));
    }
    if awaits_promotion(check, view) {
        return Some(match stall::last_resort_delay(check, view.settings) {
            Some(delay) => {
                format!("this member joins the leader race after {} without a leader", rough_duration(delay))
            }
            None => "only a manual failover promotes this member".into(),
        });
    }
    if !view.has_lock() {
        return Some("this member is not promoted, routed to or made synchronous meanwhile".into());
    }
    if view.state.demotion.is_some() {
        return None;
    }
    Some(match stall::time_left(check, view.settings) {
        None if view.settings.pause => "the cluster is paused, so this leader keeps the lock".into(),
        None => "primary_stall_timeout is 0, so this leader keeps the lock".into(),
        Some(_) if remedy == Remedy::None && view.state.race.was_named => {
            "an operator chose this leader during a stall, so it keeps the lock".into()
        }
        Some(_) if remedy == Remedy::None => "the former leader was stalled too, so this one keeps the lock".into(),
        Some(Duration::ZERO) if check.awaited.may_replicate() && missing_voters.is_none() => {
            format!("no member that can take over has passed a login check since{}", race::peers(view))
        }
        Some(Duration::ZERO) if view.observed.gathered.peers.is_none() => "no other member can take over".into(),
        Some(Duration::ZERO) => {
            let votes = missing_voters.map(|voters| format!(": too few quorum votes without {voters}"));
            format!("no other member can take over{}{}", race::peers(view), votes.unwrap_or_default())
        }
        Some(_) => format!(
            "after primary_stall_timeout ({} s) another member takes over, if one can",
            view.settings.primary_stall_timeout.as_secs_f64()
        ),
    })
}

pub(super) fn advice(awaited: &Awaited, view: &View<'_>) -> String {
    match awaited {
        Awaited::Flush(directory) | Awaited::Read(directory) | Awaited::Recovery { directory, .. } => {
            format!("check the kernel log, and the volume that `findmnt -T {}` names", directory.display())
        }
        Awaited::Connection => {
            "run `ps -o pid,stat,wchan,cmd -C postgres`, and `kill -CONT PID` for each process in state T".into()
        }
        Awaited::Login { error: None, .. } => {
            "`ps -o pid,stat,wchan,cmd -C postgres` shows what the backends wait for".into()
        }
        Awaited::Login { preload: Some(Preload { parameter, set_by, is_in_catalog }), .. } => format!(
            "install that library, or remove it from {parameter} {}, where {set_by} has set it; a superuser gets in \
             with PGOPTIONS='-c {parameter}='",
            if *is_in_catalog { "on the primary" } else { "on this member" }
        ),
        Awaited::Login { .. } | Awaited::Uptime { .. } => {
            let clone = (!view.has_lock())
                .then(|| format!("; if only its own files are damaged, {}", super::reinitialize(view)));
            format!("correct the cause, which PostgreSQL's log has in full{}", clone.unwrap_or_default())
        }
        Awaited::Resumption { pid, .. } => format!(
            "detach the debugger, or run `kill -CONT {pid}`, and the same for any other process that \
             `ps -o pid,stat,cmd -C postgres` shows in state T"
        ),
        Awaited::Exit { .. } => "check the kernel log for a disk that hangs; reboot if it does not return".into(),
    }
}

//! Explanations for a member whose disk or server makes no progress.

use std::time::Duration;

use tamada_model::{Awaited, Overdue, rough_duration};

use crate::rules::stall;
use crate::types::decision::Reason;
use crate::types::view::View;

use super::{Text, race, why};

/// A stall takes the place of any other explanation, because whatever the member is doing waits for it.
pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let (check, outlook) = match reason {
        Reason::FencingStalledLeader { requested } => {
            let unasked = if view.is_running() { "primary_stall_timeout has passed" } else { "PostgreSQL is down" };
            let trigger = requested.map_or(unasked.into(), |kind| format!("a {} was requested", kind.full_name()));
            (stall::longest_wait(view.postgres())?, Some(format!("{trigger}, and another member can take over")))
        }
        _ => {
            let check = stall::of(view.postgres(), view.settings)?;
            (check, outlook(check, view))
        }
    };
    let outlook = outlook.map(|outlook| format!("; {outlook}")).unwrap_or_default();
    // The duration is in whole steps, so that the log repeats the line only now and then.
    let cause = format!("no progress for at least {}: {}{outlook}", in_steps(check.waited), check.awaited);
    let is_fencing = matches!(reason, Reason::FencingStalledLeader { .. });
    let handover = manual_handover(check, view).filter(|_| !is_fencing).unwrap_or_default();
    Some(why(cause).hint(remedy(&check.awaited) + &handover).lasted(check.waited))
}

/// The end of the hint for a leader that keeps the lock however long the stall lasts.
fn manual_handover(check: &Overdue, view: &View<'_>) -> Option<String> {
    let keeps_lock =
        view.has_lock() && view.state.demotion.is_none() && stall::time_left(check, view.settings).is_none();
    let scope = &view.me.scope;
    let resume = match view.settings.primary_stall_timeout.is_zero() {
        true => String::new(),
        false => format!(", or end the pause: tamadactl resume {scope}"),
    };
    keeps_lock.then(|| format!("; to replace this leader: tamadactl failover {scope} --candidate NAME{resume}"))
}

fn in_steps(waited: Duration) -> String {
    let seconds = waited.as_secs();
    rough_duration(Duration::from_secs(if seconds < 5 { seconds } else { seconds - seconds % 5 }))
}

/// What this member does about the stall.
fn outlook(check: &Overdue, view: &View<'_>) -> Option<String> {
    if !view.is_running() && !view.has_lock() {
        return Some("PostgreSQL is started when that has ended".into());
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
        Some(Duration::ZERO) if view.observed.gathered.peers.is_none() => "no other member can take over".into(),
        Some(Duration::ZERO) => format!("no other member can take over{}", race::peers(view)),
        Some(_) => format!(
            "after primary_stall_timeout ({} s) another member takes over, if one can",
            view.settings.primary_stall_timeout.as_secs_f64()
        ),
    })
}

fn remedy(awaited: &Awaited) -> String {
    match awaited {
        Awaited::Flush(directory) | Awaited::Read(directory) | Awaited::Recovery { directory, .. } => {
            format!("check the kernel log, and the volume that `findmnt -T {}` names", directory.display())
        }
        Awaited::Connection => {
            "see the postmaster's state with `ps -o pid,stat,wchan,cmd -C postgres`; state T needs `kill -CONT PID`"
                .into()
        }
        Awaited::Resumption { pid, .. } => format!("detach the debugger, or run `kill -CONT {pid}`"),
        Awaited::Exit { .. } => "check the kernel log for a disk that hangs; reboot if it does not return".into(),
    }
}

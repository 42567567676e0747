//! Explanations for a member that holds the lock, loses it or gives it up, and for an unreachable DCS.

use tamada_model::{Code, Diagnosis, FailoverKind, MemberName, SynchronousMode};

use crate::types::decision::Reason;
use crate::types::lease::LeaseState;
use crate::types::view::View;

use super::{Text, failover_to, race, resume, why};

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    let check_dcs = || Diagnosis::dcs_hint(None);
    Some(match reason {
        Reason::LeaseLapsed { left } => why(format!(
            "the lock has outlasted this member's lease and may be from a backup of the DCS; this member waits up to \
             {:.0} s, until every other member answers as a standby{}",
            left.as_secs_f64().ceil(),
            super::race::peers(view)
        )),
        Reason::LockWithoutElection => {
            why("the request for the leader lock was applied late, and another member may have been the leader since")
        }
        Reason::RenewalRefused { .. }
        | Reason::LostLeaderBeforePromote
        | Reason::LostLockDuring { .. }
        | Reason::LostLockWhileStarting => match view.cluster().and_then(|cluster| cluster.leader_name()) {
            Some(leader) if *leader != view.me.name => why(format!("{leader} holds the leader lock")),
            Some(_) | None => why("the leader lock has expired or belongs to another member"),
        },
        Reason::PrimaryWithoutLock { leader } => why(format!("{leader} holds the leader lock")),
        Reason::NotPrimaryWhilePaused => {
            why("the cluster is paused, so only a requested candidate is promoted").hint(resume(view))
        }
        Reason::PrePromoteRefused => {
            why("after a pre_promote failure this member skips the leader race for one ttl").hint(race::FIX_PRE_PROMOTE)
        }
        Reason::FencingUnavailable { by, reason, .. } => race::fencing_unavailable(*by, reason),
        Reason::LeaseTooShortToPromote { left } => {
            why(format!("only {left:.1?} of the leader lock's ttl is left; renewing it before promoting"))
        }
        Reason::RequestedDemotion { kind, to } => why(requested_demotion(*kind, to.as_ref())),
        Reason::ShutDownAwaitingStandby { needed, .. } => why(format!(
            "PostgreSQL has written its shutdown checkpoint, and waits for a standby or the archiver; the leader lock is \
             released when a standby has WAL up to {needed} or the postmaster exits"
        )),
        Reason::WaitingForSuccessorsWal { needed } => {
            why(format!("the leader lock is released when a standby has the shutdown checkpoint at {needed}"))
        }
        Reason::SwitchoverAbandoned { needed: Some(needed) } => {
            why(format!("no standby has the shutdown checkpoint at {needed}, so a switchover could lose commits"))
                .hint("repeat the switchover when the candidate streams without lag")
        }
        Reason::SwitchoverAbandoned { needed: None } => {
            let me = &view.me.name;
            let candidate = view.cluster().and_then(|cluster| cluster.failover.as_ref()?.value.candidate.as_ref());
            let anyway = candidate.filter(|name| *name != me).map(|name| {
                format!(". To hand over anyway, without any commits that {name} lacks: {}", failover_to(name, view))
            });
            let (cause, hint) = match view.control_error() {
                Some(error) => {
                    (format!("{me} cannot read its shutdown checkpoint ({error})"), "correct that error".into())
                }
                None => (
                    format!("PostgreSQL on {me} did not shut down cleanly"),
                    format!("PostgreSQL's log on {me} has the cause"),
                ),
            };
            why(format!("{cause}, so no successor is known to have all commits"))
                .hint(hint + &anyway.unwrap_or_default())
        }
        Reason::DcsUnreachable { reason } => why(reason).hint(check_dcs()),
        Reason::DcsUnreachableLeaseValid { reason, .. } if is_extended(view) => {
            why(format!("{reason}; this primary goes on, because the voters extend its lease from memory"))
                .hint("check the voters' disks; until they are back, there is no failover and no change of the synchronous standby")
        }
        Reason::DcsUnreachableLeaseValid { reason, timeout } => {
            why(format!("{reason}; this primary is demoted in {timeout:.1?} unless it can renew the leader lock"))
                .hint(check_dcs())
        }
        Reason::DcsUnreachableLeaseEnding { reason } => {
            why(format!("the leader lock is about to expire and could not be renewed: {reason}")).hint(check_dcs())
        }
        Reason::LeadingByFailsafe { reason } | Reason::LeadingByFailsafeQuorum { reason } => {
            why(format!("the leader lock cannot be renewed: {reason}")).hint(check_dcs())
        }
        Reason::DcsUnreachableStayingStopped { reason } => {
            why(format!("{reason}; PostgreSQL stays stopped, because a start as a standby empties its unlogged tables"))
                .hint(check_dcs())
        }
        Reason::DcsUnreachableRestartingReadOnly => {
            why("restarting the demoted primary as a read-only standby").hint(check_dcs())
        }
        _ => return None,
    })
}

/// A replication connection that keeps a member from being a synchronous standby, because it has that member's name.
pub(super) fn name_conflict(view: &View<'_>) -> Option<(Code, Text)> {
    let live =
        view.live().filter(|live| live.is_primary() && view.settings.synchronous_mode != SynchronousMode::Off)?;
    let conflicts: Vec<&str> = live.replication.iter().filter_map(|sender| sender.name_conflict.as_deref()).collect();
    let has_no_standby = view.cluster()?.sync.as_ref().is_none_or(|sync| sync.value.standbys.is_empty());
    let consequence = match (has_no_standby, view.settings.synchronous_mode_strict) {
        (true, true) => "commits wait, because there is no synchronous standby",
        (true, false) => "there is no synchronous standby",
        (false, _) => "a member cannot be a synchronous standby",
    };
    let unless = match view.settings.use_slots {
        true => "",
        false => ". If the member has only reconnected, this ends by itself",
    };
    let text = why(format!("{consequence}: {}", conflicts.join("; ")))
        .hint(format!("stop that client or change its application_name{unless}"));
    (!conflicts.is_empty()).then_some((Code::ConnectionNameConflict, text))
}

fn requested_demotion(kind: FailoverKind, to: Option<&MemberName>) -> String {
    let what = kind.full_name();
    match to {
        Some(to) => format!("a {what} to {to} was requested"),
        None => format!("a {what} to any eligible member was requested"),
    }
}

/// Whether the lease rests on a recent extension.
fn is_extended(view: &View<'_>) -> bool {
    view.state
        .lease
        .is_some_and(|lease| lease.written_at < lease.requested_at && lease.state(view.now.mono) == LeaseState::Held)
}

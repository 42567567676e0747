//! `/liveness` and `/readiness`, the probes for container platforms.

use tamada_model::{Mono, Process, Report, Role};
use tamada_wire::rest::StatusView;

use super::health::{leader_position, makes_no_progress, receiver_position};
use super::query::Query;

/// Whether the HA cycle is overdue by less than `ttl` on a primary, which holds a lease, or twice `ttl` elsewhere.
pub(super) fn is_alive(report: &Report, now: Mono) -> bool {
    let process = report.postgres.as_ref().map(|facts| &facts.process);
    let is_primary = report.role == Role::Primary && process.is_some_and(Process::is_running);
    let grace = if is_primary { report.ttl } else { report.ttl * 2 };
    report.pause || now < report.next_cycle + grace
}

/// Whether this member holds the leader lock, or streams within the lag limit, and is not stalled.
pub(super) fn is_ready(query: &Query, view: &StatusView) -> bool {
    !makes_no_progress(view) && (view.is_locked() || is_streaming(view) && is_within_lag(query, view))
}

fn is_streaming(view: &StatusView) -> bool {
    let knows_the_leader = view.is_fresh() || receiver_position(view).is_some() || view.is_failsafe_active();
    view.is_running() && view.replication_state() == Some("streaming") && knows_the_leader
}

fn is_within_lag(query: &Query, view: &StatusView) -> bool {
    let default = i64::try_from(view.report().maximum_lag_on_failover).unwrap_or(i64::MAX);
    let lag = query.bytes("lag").unwrap_or(default);
    let position = match query.get("mode") {
        Some("write") => view.received_location(),
        Some(_) | None => view.replayed_location(),
    };
    let behind = i128::from(leader_position(view)) - i128::from(position.unwrap_or_default().bytes());
    behind <= i128::from(lag)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tamada_model::{Lsn, Probe, Process, RecoveryStatus, State, Wall};
    use tamada_wire::fixture;

    use super::*;

    fn with_process(mut report: Report, process: Process) -> Report {
        let mut facts = report.postgres.as_deref().cloned().expect("the fixture has a PostgreSQL status");
        facts.process = process;
        report.postgres = Some(Arc::new(facts));
        report
    }

    #[test]
    fn liveness_allows_one_ttl_on_a_primary_and_two_elsewhere() {
        let running = Process::Running { pid: 1, started: Wall::default() };
        let leader = with_process(fixture::leader(), running.clone());
        let stopped_leader = with_process(fixture::leader(), Process::Absent);
        let standby = with_process(fixture::standby(), running);
        let late = |seconds| fixture::now() + Duration::from_secs(seconds);
        for (report, alive_at, dead_at) in [(&leader, 29, 30), (&stopped_leader, 59, 60), (&standby, 59, 60)] {
            assert!(is_alive(report, late(alive_at)));
            assert!(!is_alive(report, late(dead_at)));
        }
        let paused = Report { pause: true, ..leader };
        assert!(is_alive(&paused, late(3600)));
    }

    fn is_ready_now(report: &Report, query: &str) -> bool {
        is_ready(&Query::parse(Some(query)), &StatusView::new(report, fixture::now()))
    }

    #[test]
    fn a_leader_is_ready_while_its_lease_is_valid() {
        assert!(is_ready_now(&fixture::leader(), ""));
        assert!(!is_ready_now(&Report { lease_until: None, ..fixture::leader() }, ""));
        assert!(is_ready_now(&Report { state: State::Starting, ..fixture::leader() }, ""));
    }

    #[test]
    fn a_standby_is_ready_when_it_streams_within_the_lag_limit() {
        // The standby has received everything and replayed 310880 bytes less. The default limit is 1 MB.
        for (query, ready) in [
            ("", true),
            ("lag=310880", true),
            ("lag=310879", false),
            ("lag=310879&mode=write", true),
            ("lag=0&mode=write", true),
            ("lag=0&mode=apply", false),
            ("lag=nonsense", true),
        ] {
            assert_eq!(is_ready_now(&fixture::standby(), query), ready, "{query}");
        }
        assert!(!is_ready_now(&Report { maximum_lag_on_failover: 1, ..fixture::standby() }, ""));
        assert!(!is_ready_now(&Report { state: State::Starting, ..fixture::standby() }, ""));
    }

    #[test]
    fn a_standby_without_a_leader_position_is_not_ready() {
        let blind = Report { cluster_seen_at: None, ..fixture::standby() };
        assert!(!is_ready_now(&blind, ""));
        let failsafe = Report { failsafe_active_until: Some(fixture::now() + Duration::from_secs(1)), ..blind.clone() };
        assert!(is_ready_now(&failsafe, ""));
        let mut facts = blind.postgres.as_deref().cloned().expect("the fixture has a PostgreSQL status");
        match &mut facts.probe {
            Probe::Live(live) => match &mut live.recovery {
                RecoveryStatus::Standby(standby) => {
                    standby.receiver.as_mut().expect("it streams").latest_end = Some(Lsn::new(67108864));
                }
                RecoveryStatus::Primary { .. } => panic!("a primary"),
            },
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => panic!("not live"),
        }
        assert!(is_ready_now(&Report { postgres: Some(Arc::new(facts)), ..blind }, ""));
    }
}

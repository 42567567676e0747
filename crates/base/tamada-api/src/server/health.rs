//! Health checks: which check a path selects, and whether it passes.
//!
//! Load balancers route writes by these status codes, so each check is evaluated at request time. `/primary` is 200
//! only while this member's lease is valid and PostgreSQL runs as a primary, whatever the last HA cycle found. A
//! stalled member fails every check but `/leader`, which is about the lock alone.

use std::time::Duration;

use tamada_model::document::scalar_text;
use tamada_model::{Probe, Role, Tags};
use tamada_wire::rest::StatusView;

use super::query::Query;

/// Whether a GET, HEAD or OPTIONS request for this path gets 200 rather than 503.
pub(super) fn is_healthy(path: &str, query: &Query, view: &StatusView, is_stale: bool) -> bool {
    let check = Check { query, view, is_stale };
    match Endpoint::of_path(path) {
        Endpoint::Leader => check.leader(),
        _ if makes_no_progress(view) => false,
        Endpoint::StandbyLeader => check.standby_leader(),
        Endpoint::Primary => check.primary(),
        Endpoint::Replica => check.replica() && check.tags_match(),
        Endpoint::ReadOnly => (check.writable() || check.replica()) && check.tags_match(),
        Endpoint::Health => view.is_running() && check.tags_match(),
        Endpoint::Synchronous(_) if !view.is_fresh() => false,
        Endpoint::Synchronous(kind) => check.sync_check(kind) && check.tags_match(),
        Endpoint::Unknown => false,
    }
}

/// In a pause PostgreSQL needs no agent, so the last facts stand.
pub(super) fn makes_no_progress(view: &StatusView) -> bool {
    view.is_stalled() || view.agent_stall().is_some() && !view.report().pause
}

/// Whether `GET /replica?lag=MAX_LAG` gets 200.
pub fn is_healthy_replica(view: &StatusView, max_lag: Option<u64>, is_stale: bool) -> bool {
    let query = max_lag.map(|bytes| format!("lag={bytes}"));
    is_healthy("/replica", &Query::parse(query.as_deref()), view, is_stale)
}

/// How old the facts about PostgreSQL may be for a health check. A flood of checks costs about five queries a second.
const MAX_AGE: Duration = Duration::from_millis(250);
/// The same for a leader that is about to become writable: load balancers are waiting for it.
const MAX_AGE_BEFORE_PRIMARY: Duration = Duration::from_millis(10);

/// The age beyond which PostgreSQL is probed before a health check is answered.
pub(super) fn max_age(view: &StatusView) -> Duration {
    let is_promoting = view.is_locked() && !view.report().is_standby_cluster && !runs_as_primary(view);
    if is_promoting { MAX_AGE_BEFORE_PRIMARY } else { MAX_AGE }
}

/// A primary that is too busy to answer the agent still counts: taking it out of the load balancer would not help.
fn runs_as_primary(view: &StatusView) -> bool {
    match view.report().postgres.as_ref().map(|facts| &facts.probe) {
        Some(Probe::Live(live)) => live.is_primary(),
        Some(Probe::Failed { .. }) => view.report().role.is_primary(),
        Some(Probe::Skipped | Probe::Rejecting) | None => false,
    }
}

/// The check that a path selects. As in Patroni, the first match wins, and most checks match a substring of the path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Endpoint {
    StandbyLeader,
    Leader,
    Primary,
    Replica,
    ReadOnly,
    Health,
    /// Needs a recent read of the DCS.
    Synchronous(SyncCheck),
    Unknown,
}

/// The checks that depend on synchronous replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SyncCheck {
    Sync,
    Quorum,
    Async,
    ReadOnlyQuorum,
    ReadOnlySync,
}

impl Endpoint {
    fn of_path(path: &str) -> Self {
        let has = |part: &str| path.contains(part);
        match path {
            "/" => Endpoint::Primary,
            _ if has("standby_leader") || has("standby-leader") => Endpoint::StandbyLeader,
            _ if has("leader") => Endpoint::Leader,
            _ if has("master") || has("primary") || has("read-write") => Endpoint::Primary,
            _ if has("replica") => Endpoint::Replica,
            _ if has("read-only") && !has("sync") && !has("quorum") => Endpoint::ReadOnly,
            _ if has("health") => Endpoint::Health,
            "/sync" | "/synchronous" => Endpoint::Synchronous(SyncCheck::Sync),
            "/quorum" => Endpoint::Synchronous(SyncCheck::Quorum),
            "/async" | "/asynchronous" => Endpoint::Synchronous(SyncCheck::Async),
            "/read-only-quorum" => Endpoint::Synchronous(SyncCheck::ReadOnlyQuorum),
            "/read-only-sync" | "/read-only-synchronous" => Endpoint::Synchronous(SyncCheck::ReadOnlySync),
            _ => Endpoint::Unknown,
        }
    }
}

/// What decides whether this member counts as the leader.
enum Leadership {
    /// The cluster is paused and the DCS view is stale, so PostgreSQL's own role decides.
    ByRole(Role),
    /// This member's lease on the leader lock is valid.
    Locked {
        standby_cluster: bool,
    },
    Unlocked,
}

struct Check<'a> {
    query: &'a Query,
    view: &'a StatusView<'a>,
    /// See [`super::AgentHandle::staleness`].
    is_stale: bool,
}

impl Check<'_> {
    fn leadership(&self) -> Leadership {
        let report = self.view.report();
        if !self.view.is_fresh() && report.pause {
            Leadership::ByRole(self.view.role())
        } else if self.view.is_locked() {
            Leadership::Locked { standby_cluster: report.is_standby_cluster }
        } else {
            Leadership::Unlocked
        }
    }

    fn leader(&self) -> bool {
        match self.leadership() {
            Leadership::ByRole(role) => role == Role::Primary || role == Role::StandbyLeader,
            Leadership::Locked { .. } => true,
            Leadership::Unlocked => false,
        }
    }

    fn primary(&self) -> bool {
        match self.leadership() {
            Leadership::ByRole(role) => role == Role::Primary && runs_as_primary(self.view),
            Leadership::Locked { standby_cluster } => !standby_cluster && runs_as_primary(self.view),
            Leadership::Unlocked => false,
        }
    }

    fn standby_leader(&self) -> bool {
        let role = self.view.role();
        let facts = self.view.report().postgres.as_ref();
        let is_up = facts.is_some_and(|facts| matches!(facts.probe, Probe::Live(_) | Probe::Failed { .. }));
        match self.leadership() {
            Leadership::ByRole(role) => is_up && role == Role::StandbyLeader,
            Leadership::Locked { standby_cluster } => {
                is_up && standby_cluster && (role == Role::Replica || role == Role::StandbyLeader)
            }
            Leadership::Unlocked => false,
        }
    }

    fn writable(&self) -> bool {
        self.primary() || self.standby_leader()
    }

    fn replica(&self) -> bool {
        match self.leadership() {
            Leadership::Locked { standby_cluster: true } => false,
            Leadership::Locked { standby_cluster: false } | Leadership::ByRole(_) | Leadership::Unlocked => {
                self.replica_ok()
            }
        }
    }

    fn replica_ok(&self) -> bool {
        let view = self.view;
        let wanted_state = self.query.get("replication_state");
        !view.report().tags.noloadbalance()
            && view.role() == Role::Replica
            && view.is_running()
            && !view.report().cannot_catch_up
            && !self.is_lagging()
            && wanted_state.is_none_or(|state| view.replication_state() == Some(state))
    }

    fn is_lagging(&self) -> bool {
        let Some(lag) = self.query.bytes("lag") else { return false };
        let replayed = self.view.replayed_location().unwrap_or_default().bytes();
        self.is_stale || i128::from(leader_position(self.view)) > i128::from(replayed) + i128::from(lag)
    }

    fn sync_check(&self, kind: SyncCheck) -> bool {
        let (sync, quorum) = (self.view.is_sync_standby(), self.view.is_quorum_standby());
        match kind {
            SyncCheck::Sync => self.replica() && sync,
            SyncCheck::Quorum => self.replica() && quorum,
            SyncCheck::Async => self.replica() && !sync && !quorum,
            SyncCheck::ReadOnlyQuorum => self.writable() || self.replica() && quorum,
            SyncCheck::ReadOnlySync => self.writable() || self.replica() && sync,
        }
    }

    fn tags_match(&self) -> bool {
        let tags = &self.view.report().tags;
        self.query.tags().all(|(key, wanted)| tag_text(tags, key).as_deref() == Some(wanted))
    }
}

/// A tag's value for comparison: a string unchanged, other values (`true`, `1`, `1.4`) in lower case.
fn tag_text(tags: &Tags, key: &str) -> Option<String> {
    match tags.0.get(key)? {
        serde_json::Value::Null => None,
        serde_json::Value::String(text) => Some(text.clone()),
        other => Some(scalar_text(other).to_lowercase()),
    }
}

/// The leader's newest known WAL position: the one in the DCS, or the one that the WAL receiver last got.
pub(super) fn leader_position(view: &StatusView) -> u64 {
    let cluster = view.report().cluster.as_ref().filter(|_| view.is_fresh());
    let published = cluster.map(|cluster| cluster.status.optime).unwrap_or_default();
    published.max(receiver_position(view).unwrap_or_default()).bytes()
}

pub(super) fn receiver_position(view: &StatusView) -> Option<tamada_model::Lsn> {
    view.standby()?.receiver.as_ref()?.latest_end
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use tamada_model::{Lsn, Mono, PostgresFacts, Probe, RecoveryStatus, Report, State, Tags};
    use tamada_wire::fixture;

    use super::*;

    fn codes(path: &str, reports: &[Report], at: Mono) -> String {
        let (path, query) = path.split_once('?').map_or((path, None), |(path, query)| (path, Some(query)));
        let healthy = |report: &Report| is_healthy(path, &Query::parse(query), &StatusView::new(report, at), false);
        reports.iter().map(|report| if healthy(report) { '+' } else { '-' }).collect()
    }

    #[test]
    fn a_stalled_member_passes_only_the_check_of_the_lock() {
        let awaited = tamada_model::Awaited::Connection;
        let stall = Some(tamada_model::Overdue { awaited, waited: Duration::from_secs(20) });
        let reports = [fixture::leader(), fixture::standby()].map(|report| Report { stall: stall.clone(), ..report });
        for path in ["/", "/primary", "/read-write", "/replica", "/read-only", "/health", "/async", "/read-only-sync"] {
            assert_eq!(codes(path, &reports, fixture::now()), "--", "{path}");
        }
        assert_eq!(codes("/leader", &reports, fixture::now()), "+-");
    }

    #[test]
    fn a_replica_whose_agent_is_stalled_is_healthy_only_in_a_pause() {
        let reports = [fixture::standby(), Report { pause: true, ..fixture::standby() }];
        let (due, ttl) = (reports[0].next_cycle, reports[0].ttl);
        for path in ["/replica", "/read-only", "/health"] {
            assert_eq!(codes(path, &reports, due + ttl / 2), "++", "{path}");
            assert_eq!(codes(path, &reports, due + ttl), "-+", "{path}");
        }
    }

    fn change_facts(report: &mut Report, change: impl FnOnce(&mut PostgresFacts)) {
        let mut facts = report.postgres.as_deref().cloned().expect("the fixture has a PostgreSQL status");
        change(&mut facts);
        report.postgres = Some(Arc::new(facts));
    }

    fn change_standby(report: &mut Report, change: impl FnOnce(&mut tamada_model::Standby)) {
        change_facts(report, |facts| match &mut facts.probe {
            Probe::Live(live) => match &mut live.recovery {
                RecoveryStatus::Standby(standby) => change(standby),
                RecoveryStatus::Primary { .. } => panic!("a primary"),
            },
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => panic!("not live"),
        });
    }

    #[test]
    fn a_replica_that_cannot_catch_up_gets_no_reads() {
        let reports = [Report { cannot_catch_up: true, ..fixture::standby() }, fixture::standby()];
        for (path, expected) in [("/replica", "-+"), ("/read-only", "-+"), ("/async", "-+"), ("/health", "++")] {
            assert_eq!(codes(path, &reports, fixture::now()), expected, "{path}");
        }
    }

    fn tagged(mut report: Report, tags: Value) -> Report {
        report.tags = Tags(fixture::object(tags));
        report
    }

    fn synchronous(quorum: bool) -> Report {
        Report { is_synchronous_mode: true, is_quorum_mode: quorum, ..fixture::standby() }
    }

    fn standby_leader() -> Report {
        let lease_until = Some(fixture::now() + Duration::from_secs(20));
        Report { is_standby_cluster: true, role: Role::StandbyLeader, lease_until, ..fixture::standby() }
    }

    /// The leader, a replica, a standby leader, a synchronous standby, a quorum standby.
    fn five_roles() -> [Report; 5] {
        [fixture::leader(), fixture::standby(), standby_leader(), synchronous(false), synchronous(true)]
    }

    #[test]
    fn the_path_selects_the_check() {
        for (path, expected) in [
            ("/", "+----"),
            ("/primary", "+----"),
            ("/master", "+----"),
            ("/read-write", "+----"),
            ("/any/primary/thing", "+----"),
            ("/leader", "+-+--"),
            ("/standby-leader", "--+--"),
            ("/standby_leader", "--+--"),
            ("/replica", "-+-++"),
            ("/read-only", "+++++"),
            ("/health", "+++++"),
            ("/my-health-check", "+++++"),
            ("/sync", "---+-"),
            ("/synchronous", "---+-"),
            ("/quorum", "----+"),
            ("/async", "-+---"),
            ("/asynchronous", "-+---"),
            ("/read-only-quorum", "+-+-+"),
            ("/read-only-sync", "+-++-"),
            ("/read-only-synchronous", "+-++-"),
            ("/sync/", "-----"),
            ("/liveness", "-----"),
            ("/patroni", "-----"),
            ("/nonsense", "-----"),
            // The first match wins.
            ("/replica-of-the-leader", "+-+--"),
            ("/replica-or-primary", "+----"),
        ] {
            assert_eq!(codes(path, &five_roles(), fixture::now()), expected, "{path}");
        }
    }

    #[test]
    fn a_stale_dcs_view_fails_only_the_synchronous_checks() {
        let mut reports = five_roles();
        reports.iter_mut().for_each(|report| report.cluster_seen_at = None);
        for (path, expected) in [
            ("/primary", "+----"),
            ("/leader", "+-+--"),
            ("/replica", "-+-++"),
            ("/health", "+++++"),
            ("/read-only", "+++++"),
            ("/sync", "-----"),
            ("/quorum", "-----"),
            ("/async", "-----"),
            ("/read-only-sync", "-----"),
            ("/read-only-quorum", "-----"),
        ] {
            assert_eq!(codes(path, &reports, fixture::now()), expected, "{path}");
        }
    }

    #[test]
    fn in_pause_with_a_stale_dcs_view_the_role_decides() {
        let mut reports = five_roles();
        for report in &mut reports {
            report.cluster_seen_at = None;
            report.pause = true;
            report.lease_until = None;
        }
        for (path, expected) in [
            ("/primary", "+----"),
            ("/leader", "+-+--"),
            ("/standby-leader", "--+--"),
            ("/replica", "-+-++"),
            ("/read-only", "+++++"),
        ] {
            assert_eq!(codes(path, &reports, fixture::now()), expected, "{path}");
        }
    }

    #[test]
    fn the_lease_is_checked_at_request_time() {
        let leader = [fixture::leader()];
        let last = fixture::now() + Duration::from_millis(19_999);
        assert_eq!(codes("/primary", &leader, last), "+");
        assert_eq!(codes("/primary", &leader, last + Duration::from_millis(1)), "-");
        assert_eq!(codes("/health", &leader, last + Duration::from_millis(1)), "+");
    }

    #[test]
    fn primary_needs_the_lock_and_a_writable_server() {
        let lease_until = Some(fixture::now() + Duration::from_secs(20));
        let in_recovery = Report { lease_until, ..fixture::standby() };
        let with = |answers| {
            let mut report = fixture::leader();
            change_facts(&mut report, |facts| facts.probe = answers);
            report
        };
        let overloaded = with(Probe::Failed { error: "timeout".into() });
        let reports = [in_recovery, with(Probe::Skipped), with(Probe::Rejecting), overloaded];
        assert_eq!(codes("/leader", &reports, fixture::now()), "++++");
        assert_eq!(codes("/primary", &reports, fixture::now()), "---+");
        assert_eq!(codes("/read-only", &reports, fixture::now()), "+--+");
        assert_eq!(codes("/replica", &reports, fixture::now()), "+---");
    }

    #[test]
    fn a_slow_probe_does_not_show_a_new_primary_as_a_standby_again() {
        let standby = fixture::standby().postgres.unwrap();
        let mut promoted = fixture::leader();
        change_facts(&mut promoted, |facts| facts.queried_at = standby.queried_at + Duration::from_millis(1));
        promoted.update_postgres(standby);
        assert_eq!(codes("/primary", &[promoted], fixture::now()), "+");
    }

    #[test]
    fn an_older_report_does_not_hide_a_postmaster_exit() {
        let mut published = [fixture::leader(), fixture::standby(), standby_leader()];
        let mut late = published.clone();
        for (published, late) in published.iter_mut().zip(&mut late) {
            published.postmaster_exited(State::Running, fixture::now() + Duration::from_secs(1));
            late.keep_newer_facts(published);
            assert_eq!(late.state, State::Crashed);
        }
        for path in ["/primary", "/standby-leader", "/replica", "/read-only", "/health", "/async"] {
            assert_eq!(codes(path, &late, fixture::now()), "---", "{path}");
        }
    }

    #[test]
    fn replica_needs_a_responsive_server_without_noloadbalance() {
        let unresponsive = {
            let mut report = fixture::standby();
            change_facts(&mut report, |facts| facts.probe = Probe::Failed { error: "timeout".into() });
            report
        };
        let starting = Report { state: State::Starting, ..fixture::standby() };
        let no_load_balance = tagged(fixture::standby(), json!({"noloadbalance": true}));
        let reports = [fixture::standby(), unresponsive, starting, no_load_balance];
        assert_eq!(codes("/replica", &reports, fixture::now()), "+---");
        assert_eq!(codes("/health", &reports, fixture::now()), "+--+");
        assert_eq!(codes("/read-only", &reports, fixture::now()), "+---");
    }

    #[test]
    fn lag_is_measured_from_the_newest_known_leader_position() {
        // The fixture's standby has replayed 310880 bytes less than the leader has published.
        let mut receiver_is_ahead = fixture::standby();
        change_standby(&mut receiver_is_ahead, |standby| {
            standby.receiver.as_mut().expect("it streams").latest_end = Some(Lsn::new(67419744 + 100));
        });
        let mut stale = fixture::standby();
        stale.cluster_seen_at = None;
        let reports = [fixture::standby(), receiver_is_ahead, stale];
        for (path, expected) in [
            ("/replica", "+++"),
            ("/replica?lag=310880", "+-+"),
            ("/replica?lag=310879", "--+"),
            ("/replica?lag=310980", "+++"),
            ("/replica?lag=1MB", "+++"),
            ("/replica?lag=1kB", "--+"),
            ("/replica?lag=plenty", "+++"),
            ("/replica?lag=-1", "--+"),
            ("/read-only?lag=1kB", "--+"),
            ("/async?lag=1kB", "---"),
            ("/health?lag=1kB", "+++"),
        ] {
            assert_eq!(codes(path, &reports, fixture::now()), expected, "{path}");
        }
    }

    #[test]
    fn a_stale_replica_fails_any_limit_of_the_lag() {
        let report = fixture::standby();
        let passes =
            |max_lag, is_stale| is_healthy_replica(&StatusView::new(&report, fixture::now()), max_lag, is_stale);
        assert_eq!(
            [passes(Some(1 << 40), false), passes(Some(1 << 40), true), passes(None, true)],
            [true, false, true]
        );
    }

    #[test]
    fn replication_state_filters_replicas() {
        let mut no_receiver = fixture::standby();
        change_standby(&mut no_receiver, |standby| standby.receiver = None);
        let mut archive = no_receiver.clone();
        change_facts(&mut archive, |facts| match &mut facts.probe {
            Probe::Live(live) => live.restore_command = "cp".into(),
            Probe::Skipped | Probe::Rejecting | Probe::Failed { .. } => panic!("not live"),
        });
        let reports = [fixture::standby(), archive, no_receiver];
        assert_eq!(codes("/replica?replication_state=streaming", &reports, fixture::now()), "+--");
        assert_eq!(codes("/replica?replication_state=in%20archive%20recovery", &reports, fixture::now()), "-+-");
        assert_eq!(codes("/replica?replication_state=in+archive+recovery", &reports, fixture::now()), "-+-");
        assert_eq!(codes("/replica?replication_state=", &reports, fixture::now()), "+++");
    }

    #[test]
    fn tags_filter_all_checks_except_leader_checks() {
        let tags = json!({"dc": "A", "clonefrom": true, "weight": 1, "share": 1.4, "none": null});
        let reports = [tagged(fixture::leader(), tags.clone()), tagged(fixture::standby(), tags)];
        for (path, expected) in [
            ("/replica?tag_dc=A", "-+"),
            ("/replica?tag_dc=a", "--"),
            ("/replica?tag_clonefrom=true", "-+"),
            ("/replica?tag_clonefrom=True", "--"),
            ("/replica?tag_weight=1&tag_share=1.4", "-+"),
            ("/replica?tag_weight=1&tag_share=1.5", "--"),
            ("/replica?tag_unknown=x", "--"),
            ("/replica?tag_none=None", "--"),
            ("/replica?other=x", "-+"),
            ("/health?tag_dc=B", "--"),
            ("/read-only?tag_dc=A", "++"),
            ("/read-only?tag_dc=B", "--"),
            ("/async?tag_dc=B", "--"),
            ("/primary?tag_dc=B", "+-"),
            ("/leader?tag_dc=B", "+-"),
        ] {
            assert_eq!(codes(path, &reports, fixture::now()), expected, "{path}");
        }
    }
}

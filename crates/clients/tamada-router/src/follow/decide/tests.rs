//! Each test is a sequence of reads and checks, with the routes that must follow from each step.

use serde_json::{Value, json};
use tamada_model::{Cluster, FailoverRequest, KeyVersion, Lsn, Member, Role, Site, Versioned, WalBytes};
use tamada_wire::rest::TopologyDocument;

use super::*;
use crate::follow::pace::{Pace, end_of_pause};
use crate::follow::source::Reading;
use crate::follow::topology::Check;

struct Case {
    cluster: Cluster,
    topology: Topology,
    decision: Decision,
    policy: Policy,
    now: Mono,
}

fn versioned<T>(value: T) -> Option<Versioned<T>> {
    Some(Versioned { version: KeyVersion::new("1"), value })
}

fn status(role: Role, has_lease: bool) -> Status {
    Status { has_lease, state: "running".to_owned(), role: Some(role), timeline: 1, ..Status::default() }
}

fn primary() -> Health {
    Health::Reported(status(Role::Primary, true))
}

fn replica() -> Health {
    Health::Reported(status(Role::Replica, false))
}

fn agent_down() -> Health {
    Health::AgentUnreachable("refused".to_owned())
}

fn silent() -> Health {
    Health::Unreachable("timed out".to_owned())
}

fn names<'a>(backends: impl IntoIterator<Item = &'a Backend>) -> String {
    backends.into_iter().map(|backend| backend.name.as_str()).collect()
}

impl Case {
    /// `a` is the primary of `b` and `c`.
    fn healthy() -> Self {
        let key = |port: u16, role| Member {
            conn_url: Some(format!("postgres://127.0.0.1:{port}/postgres")),
            state: Some("running".to_owned()),
            role: Some(role),
            ..Member::default()
        };
        let members = [("a", key(1, Role::Primary)), ("b", key(2, Role::Replica)), ("c", key(3, Role::Replica))];
        let members = members.map(|(name, key)| (name.into(), key.into())).into();
        let policy = Policy {
            uses_replicas: true,
            max_lag: WalBytes::new(100),
            fallback_to_primary: false,
            check_interval: Duration::from_secs(1),
            check_timeout: Duration::from_secs(1),
        };
        let (cluster, now) = (Cluster { members, ..Cluster::default() }, Mono::default());
        let mut case = Self { cluster, topology: Topology::new(now), decision: Decision::default(), policy, now };
        case.configure(json!({"ttl": 5}));
        assert_eq!(case.read(Some("a")), "hold, keep a");
        case.check("b", replica());
        case.check("c", replica());
        assert_eq!(case.check("a", primary()), "to a");
        case
    }

    fn configure(&mut self, config: Value) {
        self.cluster.config = versioned(config.as_object().unwrap().clone().into());
    }

    fn routes(&self) -> Routes {
        self.decision.to_routes(&self.topology, self.policy)
    }

    /// Lets time pass, and returns the read-write route.
    fn after(&mut self, millis: u64) -> String {
        self.now = self.now + Duration::from_millis(millis);
        self.decision = decide(&self.topology, &self.decision, self.policy, self.now);
        let routes = self.routes();
        match (names(&routes.primary), names(&routes.keep_read_write)) {
            (primary, _) if !primary.is_empty() => format!("to {primary}"),
            (_, kept) if !kept.is_empty() => format!("hold, keep {kept}"),
            _ => "hold".to_owned(),
        }
    }

    fn read(&mut self, leader: Option<&str>) -> String {
        self.cluster.leader = leader.and_then(|name| versioned(name.into()));
        self.topology.record_read(Reading::Current(TopologyDocument::of(&self.cluster, "main")), self.now, self.now);
        self.after(1)
    }

    fn lose_dcs(&mut self) -> String {
        self.topology.record_read(Reading::Failed(String::new()), self.now, self.now);
        self.after(1)
    }

    fn check(&mut self, name: &str, health: Health) -> String {
        let name = MemberName::new(name);
        let (key, address) = (self.topology.nodes[&name].key.clone(), self.topology.nodes[&name].address);
        self.topology.record_check(&name, &key, Check { began: self.now, ended: self.now, health }, address);
        self.after(1)
    }

    /// The members that get new read-only connections, and those that keep theirs.
    fn read_only(&self) -> (String, String) {
        let routes = self.routes();
        (names(&routes.replicas), names(&routes.keep_read_only))
    }

    fn pace(&self, since_change: u64) -> Pace<'_> {
        let now = self.now + Duration::from_millis(since_change);
        Pace {
            topology: &self.topology,
            decision: &self.decision,
            policy: self.policy,
            changed_at: self.now,
            now,
            expects_takeover: false,
        }
    }
}

#[test]
fn a_switchover_holds_connections_until_the_new_leader_takes_writes() {
    let mut case = Case::healthy();
    case.cluster.failover = versioned(FailoverRequest { leader: Some("a".into()), ..FailoverRequest::default() });
    assert_eq!(case.read(Some("a")), "hold, keep a");
    assert_eq!(case.after(1000), "to a", "a slow leader is used meanwhile");
    let stopping = Status { state: "stopping".to_owned(), ..status(Role::Primary, true) };
    assert_eq!(case.check("a", Health::Reported(stopping)), "hold, keep a");
    assert_eq!(case.read(Some("b")), "hold");
    assert_eq!(case.check("b", Health::Reported(status(Role::Replica, true))), "hold");
    assert_eq!(case.read_only().0, "c");
    assert_eq!(case.pace(500).check_interval(&"b".into()), Duration::from_millis(10));
    assert_eq!(case.pace(60_000).check_interval(&"b".into()), case.policy.check_interval);
    assert_eq!(case.check("b", primary()), "to b");
}

#[test]
fn a_leader_that_announces_its_stop_gets_connections_until_then() {
    let mut case = Case::healthy();
    case.topology.nodes.get_mut(&MemberName::new("a")).unwrap().is_watched = true;
    case.cluster.failover = versioned(FailoverRequest { leader: Some("a".into()), ..FailoverRequest::default() });
    assert_eq!(case.read(Some("a")), "to a");
    case.topology.nodes.get_mut(&MemberName::new("a")).unwrap().announced_stop_at = Some(case.now);
    assert_eq!(case.after(1), "hold, keep a", "no check is needed");
    assert_eq!(case.check("a", primary()), "to a", "it has restarted");
}

#[test]
fn the_route_never_returns_to_a_deposed_leader_that_still_reports_its_lease() {
    let mut case = Case::healthy();
    let outdated = TopologyDocument::of(&case.cluster, "main");
    assert_eq!(case.read(Some("b")), "hold");
    case.topology.record_read(Reading::Outdated(outdated), case.now, case.now);
    assert_eq!(case.check("a", primary()), "hold");
    assert_eq!(case.check("b", Health::Reported(Status { timeline: 2, ..status(Role::Primary, true) })), "to b");
    assert_eq!(case.check("b", agent_down()), "to b");
    assert_eq!(case.check("b", silent()), "hold");
    assert_eq!(case.check("a", Health::Reported(Status { timeline: 3, ..status(Role::Primary, true) })), "to a");
}

#[test]
fn a_stale_replica_gets_no_new_connections_while_there_is_a_primary() {
    let at = |role, position| {
        let position = Lsn::new(position);
        Health::Reported(Status { position, received: position, ..status(role, role == Role::Primary) })
    };
    let mut case = Case::healthy();
    case.check("a", at(Role::Primary, 11));
    for (wait, routed) in [(4000, "bc"), (1000, "c"), (60_000, "c")] {
        case.after(wait);
        case.check("a", at(Role::Primary, 11));
        case.check("b", at(Role::Replica, 10));
        case.check("c", at(Role::Replica, 11));
        assert_eq!(case.read_only(), (routed.to_owned(), "bc".to_owned()));
    }
    let cut_off = Status { stale: Some("cut off".to_owned()), received: Lsn::new(11), ..status(Role::Replica, false) };
    case.check("c", Health::Reported(cut_off));
    assert_eq!(case.read_only().0, "");
    case.check("a", silent());
    assert_eq!(case.read_only().0, "bc");
    case.topology.own_member = Some("c".into());
    case.after(1);
    assert_eq!(case.read_only().0, "b");
}

#[test]
fn a_steady_cluster_is_hardly_polled() {
    let mut case = Case::healthy();
    case.policy.uses_replicas = false;
    let pace = case.pace(0);
    let intervals = [pace.check_interval(&"a".into()), pace.check_interval(&"b".into()), pace.read_interval()];
    assert_eq!(intervals.map(|interval| interval.as_secs()), [1, 10, 10]);
}

#[test]
fn the_lock_outranks_what_another_member_reports() {
    let mut case = Case::healthy();
    assert_eq!(case.check("b", primary()), "to a");
    assert_eq!(case.check("a", silent()), "hold");
    assert_eq!(case.read(Some("c")), "hold");
    assert_eq!(case.check("a", primary()), "hold");
}

#[test]
fn a_killed_agent_costs_no_connection_while_its_lock_lasts() {
    let mut case = Case::healthy();
    assert_eq!(case.check("a", agent_down()), "to a");
    assert_eq!(case.routes().primary_checked_at, case.topology.read_at, "the older of the two facts");
    let restarted = Status { state: "stopped".to_owned(), ..status(Role::Replica, false) };
    assert_eq!(case.check("a", Health::Reported(restarted)), "hold, keep a");
    assert_eq!(case.check("a", Health::Reported(status(Role::Primary, false))), "hold, keep a");
    assert_eq!(case.check("a", agent_down()), "to a");
    assert_eq!(case.read(None), "hold, keep a");
    assert_eq!(case.check("a", agent_down()), "hold");
}

#[test]
fn a_key_from_before_the_promotion_closes_no_connection_to_the_new_primary() {
    let mut case = Case::healthy();
    case.read(Some("b"));
    assert_eq!(case.check("b", agent_down()), "hold");
    assert_eq!(case.check("b", primary()), "to b");
    assert_eq!(case.check("b", agent_down()), "hold, keep b");
    assert_eq!(case.read(Some("b")), "hold, keep b");
    assert_eq!(case.check("b", replica()), "hold");
}

#[test]
fn without_the_dcs_the_members_reports_decide() {
    let mut case = Case::healthy();
    assert_eq!(case.lose_dcs(), "to a");
    case.after(60_000);
    assert_eq!(case.check("a", primary()), "to a");
    assert_eq!(case.check("a", agent_down()), "to a");
    assert_eq!(case.after(5000), "hold", "the lease has ended");
    assert_eq!(case.check("a", primary()), "to a");
    assert_eq!(case.check("b", Health::Reported(Status { timeline: 2, ..status(Role::Primary, true) })), "to b");
    assert_eq!(case.check("a", silent()), "to b");
    assert_eq!(case.check("b", replica()), "hold");
}

#[test]
fn a_primary_that_was_stopping_is_not_trusted_once_its_agent_is_gone() {
    let mut case = Case::healthy();
    case.lose_dcs();
    let stopping = Status { state: "stopping".to_owned(), ..status(Role::Primary, true) };
    assert_eq!(case.check("a", Health::Reported(stopping)), "hold, keep a");
    assert_eq!(case.check("a", agent_down()), "hold, keep a");
}

#[test]
fn a_failsafe_primary_is_used_after_its_keys_have_expired() {
    let mut case = Case::healthy();
    case.cluster.members.remove(&"a".into());
    assert_eq!(case.read(None), "hold, keep a", "the last report is older than the loss of the lock");
    assert_eq!(case.check("a", primary()), "to a");
    assert_eq!(case.check("a", agent_down()), "to a");
    assert_eq!(case.check("b", Health::Reported(status(Role::Replica, true))), "hold");
}

#[test]
fn a_paused_cluster_keeps_its_primary_without_agents() {
    for (name, ending) in [("a", silent()), ("a", replica()), ("b", Health::Reported(status(Role::Primary, false)))] {
        let mut case = Case::healthy();
        case.configure(json!({"ttl": 5, "pause": true}));
        case.cluster.members.clear();
        case.read(None);
        assert_eq!(case.check("a", agent_down()), "to a");
        assert_eq!(case.after(60_000), "to a");
        assert_eq!(case.check(name, ending), "hold");
        assert_eq!(case.check("a", agent_down()), "hold", "it may be a standby by now");
    }
}

#[test]
fn a_standby_leader_serves_only_reads() {
    let mut case = Case::healthy();
    case.configure(json!({"standby_cluster": {"host": "source"}}));
    case.read(Some("a"));
    assert_eq!(case.check("a", Health::Reported(status(Role::StandbyLeader, true))), "hold");
    assert_eq!(case.routes().why_no_primary, "Reason: a is a standby leader, which takes no writes.");
    assert_eq!(case.read_only().0, "abc");
}

#[test]
fn a_replica_that_is_left_out_keeps_its_sessions_unless_it_is_lost_or_promoted() {
    let standby = status(Role::Replica, false);
    for (health, routed, kept) in [
        (Health::Reported(Status { lag: WalBytes::new(100), ..standby.clone() }), "bc", "bc"),
        (Health::Reported(Status { lag: WalBytes::new(101), ..standby.clone() }), "c", "bc"),
        (Health::Reported(Status { noloadbalance: true, ..standby.clone() }), "c", "bc"),
        (Health::Reported(Status { is_stuck: true, ..standby.clone() }), "c", "bc"),
        (Health::Reported(Status { state: "starting".to_owned(), ..standby.clone() }), "c", "bc"),
        (agent_down(), "bc", "bc"),
        (silent(), "c", "c"),
        (primary(), "c", "c"),
    ] {
        let mut case = Case::healthy();
        case.check("b", health.clone());
        assert_eq!(case.read_only(), (routed.to_owned(), kept.to_owned()), "{health:?}");
        assert_eq!(case.routes().fallback, None);
    }
}

#[test]
fn a_replica_whose_rewind_has_failed_gets_no_new_connections() {
    let mut case = Case::healthy();
    let key = &mut case.topology.nodes.get_mut(&MemberName::new("b")).unwrap().key;
    std::sync::Arc::make_mut(key).stuck = Some("pg_rewind failed".to_owned());
    case.check("b", replica());
    assert_eq!(case.read_only(), ("c".to_owned(), "bc".to_owned()));
}

#[test]
fn sessions_that_fell_back_end_with_the_primarys_tenure() {
    for last_check in [primary(), agent_down()] {
        let mut case = Case::healthy();
        case.policy.fallback_to_primary = true;
        case.check("a", last_check);
        assert_eq!((names(&case.routes().fallback).as_str(), case.read_only().1.as_str()), ("a", "abc"));
        case.cluster.members.remove(&"a".into());
        case.read(Some("b"));
        assert_eq!((names(&case.routes().fallback).as_str(), case.read_only().1.as_str()), ("", "bc"));
    }
}

#[test]
fn a_member_whose_address_leads_to_another_gets_no_connections() {
    let mut case = Case::healthy();
    assert_eq!(case.check("a", Health::OtherMember("b".to_owned())), "hold");
    case.check("c", Health::OtherMember("a".to_owned()));
    assert_eq!(case.read_only(), ("b".to_owned(), "b".to_owned()));
}

#[test]
fn replicas_in_other_sites_get_connections_only_while_no_local_one_does() {
    let mut case = Case::healthy();
    case.topology.own_site = Site::new("x");
    std::sync::Arc::make_mut(case.cluster.members.get_mut(&"b".into()).unwrap()).site = Site::new("x");
    case.read(Some("a"));
    assert_eq!(case.read_only(), ("b".into(), "bc".into()));
    case.check("b", Health::Reported(Status { lag: WalBytes::new(101), ..status(Role::Replica, false) }));
    assert_eq!(case.read_only(), ("c".into(), "bc".into()));
}

#[test]
fn only_a_watched_member_without_new_or_missing_wal_is_spared_a_probe() {
    let mut case = Case::healthy();
    let idle = |case: &Case| ["a", "b"].map(|name| case.pace(0).is_idle(&case.topology.nodes[&MemberName::new(name)]));
    case.check("a", primary());
    case.check("b", replica());
    assert_eq!(idle(&case), [false, false]);
    case.topology.nodes.values_mut().for_each(|node| node.is_watched = true);
    assert_eq!(idle(&case), [true, true]);
    for expected in [[false, false], [true, false]] {
        case.check("a", Health::Reported(Status { position: Lsn::new(1), ..status(Role::Primary, true) }));
        assert_eq!(idle(&case), expected);
    }
    case.lose_dcs();
    assert_eq!(idle(&case), [false, false]);
}

#[test]
fn routine_requests_fall_due_together_and_never_late() {
    let (ms, at) = (Duration::from_millis, |ms| Mono::new(Duration::from_millis(ms)));
    for (start, pause, end) in
        [(102, 1000, 1100), (700, 1000, 1100), (700, 10_000, 10_100), (1099, 1000, 1104), (1090, 20, 1110)]
    {
        assert_eq!(end_of_pause(at(start), ms(pause), at(100), ms(1000)), at(end));
    }
}

//! The virtual IP and PgBouncer.

use super::*;

#[test]
fn every_possible_leader_needs_the_sections_that_the_others_have() {
    let mut case = Case::healthy();
    case.set_vip(0, true);
    case.diagnosed(0).facts.routing = Some(Routing {
        problems: Vec::new(),
        has_router: false,
        has_pgbouncer: true,
        poolers: None,
        router_sources: Vec::new(),
    });
    case.cluster().members[2].key.tags = Tags([("nofailover".to_owned(), json!(true))].into_iter().collect());
    assert_eq!(case.findings(), ["warning vip-not-configured", "warning pgbouncer-not-configured"]);
    assert!(case.message("routing").ends_with("10.0.0.10 as the leader: it is in vip.addresses on a, but not on b"));
}

#[test]
fn only_a_pooler_on_the_port_of_postgresql_is_named() {
    let mut case = Case::healthy();
    let pooler = |name, address, version| json!({"name": name, "address": address, "version": version, "problems": []});
    let poolers = [
        pooler("app1", "a:6432", Some("1.24")),
        pooler("app2", "b:5432", Some("1.24")),
        pooler("app3", "c:5432", None),
    ];
    let routing =
        json!({"problems": [], "has_router": false, "has_pgbouncer": false, "poolers": poolers, "router_sources": []});
    (0..2).for_each(|index| case.diagnosed(index).facts.routing = serde_json::from_value(routing.clone()).unwrap());
    assert_eq!(case.findings(), ["note pooler-on-default-port"]);
    assert!(case.message("routing").starts_with("the pooler app2 has port 5432"));
}

#[test]
fn the_primarys_address_must_be_on_the_running_leader_alone() {
    let with = |up: [bool; 3]| findings(|case| (0..3).for_each(|index| case.set_vip(index, up[index])));
    assert_eq!(with([true, false, false]), NONE);
    assert_eq!(with([false, false, false]), ["critical vip-missing"]);
    assert_eq!(with([false, true, false]), ["critical vip-missing"]);
    assert_eq!(with([true, true, false]), ["critical vip-duplicate"]);
    let mut case = Case::healthy();
    (1..3).for_each(|index| case.set_vip(index, false));
    assert_eq!(case.findings(), ["warning vip-not-configured", "critical vip-missing"]);
    assert!(format!("{:?}", case.outcomes()).contains("the leader a does not add the virtual IP"));
    case.status(0).in_recovery = true;
    assert_eq!(case.findings(), ["critical leader-in-recovery", "warning vip-not-configured"]);
    (0..3).for_each(|index| case.set_vip(index, index > 0));
    assert_eq!(case.findings(), ["critical leader-in-recovery", "critical vip-duplicate"]);
}

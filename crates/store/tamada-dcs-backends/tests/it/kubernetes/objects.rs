//! What the backend reads from and leaves in the objects of a real server.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::{AuxiliaryKey, Renewal, WriteResult};
use tamada_model::{
    Cluster, KubernetesConfig, KubernetesPort, LeaderTimeline, Lsn, Role, State, Status, SyncState, SystemId, Timeline,
};
use tamada_testing::servers::KubernetesKind::{ConfigMaps, Endpoints};

use crate::kubernetes::support::{
    LONG_TTL, Shared, TIMEOUT, assert_contains, done, eventually, leader, member, open, open_at, read,
};

fn labelled(name: &str, annotations: Value) -> Value {
    let labels = json!({"application": "patroni", "cluster-name": "db"});
    json!({"metadata": {"name": name, "labels": labels, "annotations": annotations}})
}

pub async fn patronis_annotations_are_read_and_kept(shared: &Shared) {
    const NAMESPACE: &str = "patroni";
    let lock = json!({
        "leader": "p", "ttl": "2", "transitions": "4",
        "acquireTime": "2026-01-01T00:00:00.000001+00:00", "renewTime": "2026-01-01T00:00:09.000001+00:00",
        "optime": "67108864", "slots": r#"{"a":5}"#, "retain_slots": r#"["a", "p"]"#,
    });
    let config = json!({"initialize": "7277694203142172922", "config": r#"{"ttl":2}"#, "history": "[]"});
    shared.send("POST", NAMESPACE, "configmaps", labelled("db-leader", lock));
    shared.send("POST", NAMESPACE, "configmaps", labelled("db-config", config));
    shared.send("POST", NAMESPACE, "configmaps", labelled("db-sync", json!({})));
    let a = open(&shared.config(ConfigMaps, NAMESPACE), "a");
    let cluster = read(&a).await;
    assert_eq!(cluster.leader_name(), Some(&"p".into()));
    assert_eq!((cluster.system_id(), &cluster.sync), (SystemId::parse("7277694203142172922"), &None));
    let (slots, retain_slots) = ([("a".into(), Lsn::new(5))].into(), vec!["a".into(), "p".into()]);
    assert_eq!(cluster.status, Status { optime: Lsn::new(67_108_864), slots, retain_slots, ..Status::default() });

    eventually("the lock is taken over", async || matches!(a.acquire_leader(TIMEOUT).await, WriteResult::Done(_)))
        .await;
    let lock = &shared.get(NAMESPACE, "configmaps/db-leader")["metadata"]["annotations"];
    assert_eq!(["leader", "ttl", "transitions", "optime"].map(|name| &lock[name]), ["a", "120", "5", "67108864"]);
    let twin = open(&shared.config(ConfigMaps, NAMESPACE), "a");
    assert_eq!(twin.acquire_leader(TIMEOUT).await, WriteResult::Conflict);

    let leader_timeline = Some(LeaderTimeline { timeline: Timeline::FIRST, promoted_from: None });
    let sync =
        SyncState { leader: Some("a".into()), standbys: vec!["p".into()], leader_timeline, ..Default::default() };
    done(a.set_sync(&sync, None, TIMEOUT).await);
    assert_eq!(read(&a).await.sync.unwrap().value, sync);
    // The server records the time of a write in whole seconds.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for name in ["p", "a"] {
        shared.send("PATCH", NAMESPACE, "configmaps/db-sync", labelled("db-sync", json!({"leader": name})));
    }
    assert_eq!(read(&a).await.sync.unwrap().value, SyncState { leader_timeline: None, ..sync });
}

pub async fn the_endpoints_lead_to_the_leader(shared: &Shared) {
    const NAMESPACE: &str = "subsets";
    shared.add_pod(NAMESPACE, "db", "a");
    shared.send("PATCH", NAMESPACE, "pods/a/status", json!({"status": {"podIP": "192.0.2.7"}}));
    let port = |name: &str, port| KubernetesPort { name: Some(name.into()), port, protocol: None };
    let ports = vec![port("postgresql", 5432), port("pool", 6432)];
    let config = KubernetesConfig { pod_ip: None, ports, ..shared.config(Endpoints, NAMESPACE) };
    let (a, subsets) = (open(&config, "a"), || shared.get(NAMESPACE, "endpoints/db")["subsets"].clone());
    done(a.acquire_leader(TIMEOUT).await);
    let written = subsets();
    let address = &written[0]["addresses"][0];
    assert_eq!([&address["ip"], &address["targetRef"]["name"]], ["192.0.2.7", "a"]);
    assert_contains(written[0]["ports"].to_string(), r#"{"name":"pool","port":6432,"protocol":"TCP"}"#);

    shared.send("PATCH", NAMESPACE, "endpoints/db", json!({"subsets": []}));
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(subsets(), written);
    done(a.release_leader(None, TIMEOUT).await);
    assert_eq!(subsets(), Value::Null);

    let on_loopback = open(&KubernetesConfig { pod_ip: Some("127.0.0.1".into()), ..config.clone() }, "b");
    assert_contains(on_loopback.acquire_leader(TIMEOUT).await, "loopback");
    done(a.acquire_leader(TIMEOUT).await);
    done(open(&config, "without-address").take_leader(TIMEOUT).await);
    assert_eq!(subsets(), Value::Null);

    done(a.begin_bootstrap(TIMEOUT).await);
    assert_eq!(shared.get(NAMESPACE, "services/db-config")["spec"]["clusterIP"], "None");
    done(a.set_sync(&SyncState::default(), None, TIMEOUT).await);
    let is_exempt = |object| {
        shared.get(NAMESPACE, object)["metadata"]["annotations"]["control-plane.alpha.kubernetes.io/leader"].is_string()
    };
    assert_eq!(["endpoints/db-sync", "endpoints/db"].map(is_exempt), [true, false]);
}

pub async fn a_pods_labels_are_repaired(shared: &Shared) {
    const NAMESPACE: &str = "labels";
    shared.add_pod(NAMESPACE, "db", "a");
    shared.add_pod(NAMESPACE, "other", "b");
    let bootstrap_labels = [("busy".to_owned(), "yes".to_owned())].into();
    let config = KubernetesConfig { bootstrap_labels, ..shared.config(ConfigMaps, NAMESPACE) };
    let a = open(&config, "a");
    let labels_as = async |role, state| {
        read(&a).await;
        done(a.touch_member(&member(role, state), TIMEOUT).await);
        let labels = &shared.get(NAMESPACE, "pods/a")["metadata"]["labels"];
        json!([labels["role"], labels["busy"]])
    };
    assert_eq!(labels_as(Role::Uninitialized, State::InitDb).await, json!([null, "yes"]));
    done(a.acquire_leader(TIMEOUT).await);
    assert_eq!(labels_as(Role::Primary, State::Running).await, json!(["primary", null]));
    shared.send("PATCH", NAMESPACE, "pods/a", json!({"metadata": {"labels": {"role": "replica"}}}));
    assert_eq!(labels_as(Role::Primary, State::Running).await, json!(["primary", null]));
    done(a.release_leader(None, TIMEOUT).await);
    assert_eq!(labels_as(Role::Primary, State::Running).await, json!([null, null]));

    let replica = member(Role::Replica, State::Running);
    let unseen = "because it lacks the labels application=patroni,cluster-name=db";
    assert_contains(open(&config, "b").touch_member(&replica, TIMEOUT).await, unseen);
    assert_contains(
        open(&config, "c").touch_member(&replica, TIMEOUT).await,
        "there is no pod c in the namespace labels",
    );
}

pub async fn an_object_without_the_labels_is_reported(shared: &Shared) {
    const NAMESPACE: &str = "unlabelled";
    shared.send("POST", NAMESPACE, "configmaps", json!({"metadata": {"name": "db-config"}}));
    let a = open(&shared.config(ConfigMaps, NAMESPACE), "a");
    let remedy = "kubectl -n unlabelled label --overwrite configmaps/db-config application=patroni cluster-name=db";
    assert_contains(a.begin_bootstrap(TIMEOUT).await, remedy);
    assert_eq!(shared.get(NAMESPACE, "configmaps/db-config")["metadata"]["labels"], Value::Null);

    done(a.acquire_leader(TIMEOUT).await);
    shared.send("PATCH", NAMESPACE, "configmaps/db-leader", json!({"metadata": {"labels": null}}));
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(leader(&open(&shared.config(ConfigMaps, NAMESPACE), "b")).await.as_deref(), Some("a"));
}

pub async fn citus_groups_have_their_own_objects_and_find_each_other(shared: &Shared) {
    const NAMESPACE: &str = "citus";
    shared.add_pod(NAMESPACE, "db", "a");
    shared.send("PATCH", NAMESPACE, "pods/a", json!({"metadata": {"labels": {"citus-group": "1"}}}));
    let config = shared.config(ConfigMaps, NAMESPACE);
    let [worker, coordinator, foreign] =
        [("/db/1", "a"), ("/db/0", ""), ("/db2/7", "")].map(|(base, name)| open_at(&config, base, name, LONG_TTL));
    done(worker.begin_bootstrap(TIMEOUT).await);
    done(foreign.begin_bootstrap(TIMEOUT).await);
    done(worker.touch_member(&member(Role::Primary, State::Running), TIMEOUT).await);
    done(worker.acquire_leader(TIMEOUT).await);
    assert_eq!(shared.get(NAMESPACE, "configmaps/db-1-leader")["metadata"]["labels"]["citus-group"], "1");
    assert_eq!(tamada_dcs::citus_groups(&*coordinator, TIMEOUT).await.unwrap(), [0, 1].into());
    assert!(read(&coordinator).await.members.is_empty());
    assert!(read(&open_at(&config, "/db/1", "", LONG_TTL)).await.running_leader().is_some());
}

pub async fn removal_includes_tamadas_own_objects_and_spares_other_clusters(shared: &Shared) {
    const NAMESPACE: &str = "removal";
    shared.add_pod(NAMESPACE, "db", "a");
    shared.add_pod(NAMESPACE, "db2", "b");
    let config = shared.config(Endpoints, NAMESPACE);
    let (a, b, ctl) = (open(&config, "a"), open_at(&config, "/db2", "b", LONG_TTL), open(&config, ""));
    for dcs in [&a, &b] {
        done(dcs.begin_bootstrap(TIMEOUT).await);
        done(dcs.touch_member(&member(Role::Primary, State::Running), TIMEOUT).await);
        done(dcs.acquire_leader(TIMEOUT).await);
        done(dcs.set_auxiliary(AuxiliaryKey::PgBouncer, "1".into(), None, TIMEOUT).await);
    }
    for address in ["192.0.2.9", "2001:db8::"] {
        let vip = |name| open_at(&config, &format!("/db/vip/{address}"), name, LONG_TTL);
        done(vip("x").acquire_leader(TIMEOUT).await);
        assert_eq!(vip("y").acquire_leader(TIMEOUT).await, WriteResult::Conflict);
    }
    assert_eq!(leader(&ctl).await.as_deref(), Some("a"));
    assert_eq!(ctl.other_clusters(TIMEOUT).await.unwrap(), ["db2"]);

    let before = read(&b).await;
    done(ctl.delete_cluster(TIMEOUT).await);
    assert_eq!((read(&ctl).await, read(&b).await), (Cluster::default(), before));
    let left = shared.get(NAMESPACE, "endpoints");
    let names: Vec<_> = left["items"].as_array().unwrap().iter().map(|item| &item["metadata"]["name"]).collect();
    assert_eq!(names, ["db2", "db2-config"]);
}

pub async fn only_a_client_that_is_no_member_trusts_the_age_of_a_record(shared: &Shared) {
    let config = shared.config(ConfigMaps, "age");
    done(open_at(&config, "/db", "a", Duration::from_secs(2)).acquire_leader(TIMEOUT).await);
    eventually("a new tamadactl sees no leader", async || leader(&open(&config, "")).await.is_none()).await;
    assert_eq!(leader(&open(&config, "b")).await.as_deref(), Some("a"));
}

pub async fn a_lock_outlasts_the_deletion_and_the_restore_of_its_object(shared: &Shared) {
    const WAITING: &str = "Kubernetes was restored or replaced; waiting up to";
    let config = shared.config(ConfigMaps, "deleted");
    let (a, b) = (open(&config, "a"), open(&config, "b"));
    done(a.acquire_leader(TIMEOUT).await);
    read(&b).await;
    shared.send("DELETE", "deleted", "configmaps/db-leader", json!({}));
    assert_contains(b.acquire_leader(TIMEOUT).await, WAITING);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(leader(&open(&config, "c")).await.as_deref(), Some("a"));

    read(&b).await;
    shared.send("DELETE", "deleted", "configmaps/db-leader", json!({}));
    shared.send("POST", "deleted", "configmaps", labelled("db-leader", json!({"leader": "b", "ttl": "120"})));
    assert_contains(b.renew_leader(Renewal::default(), TIMEOUT).await, WAITING);
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    assert_eq!(leader(&b).await.as_deref(), Some("a"));
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
}

pub async fn an_oversized_status_does_not_cost_the_lock(shared: &Shared) {
    let a = open(&shared.config(ConfigMaps, "oversized"), "a");
    done(a.acquire_leader(TIMEOUT).await);
    let status = Status { retain_slots: vec!["s".repeat(300_000)], ..Status::default() };
    done(a.renew_leader(Renewal { status: Some(status), failsafe: None }, TIMEOUT).await);
    assert_eq!(read(&a).await.status, Status::default());
}

pub async fn a_read_fetches_no_objects_of_other_applications(shared: &Shared) {
    const NAMESPACE: &str = "crowded";
    const OTHERS: u64 = 10;
    for number in 0..OTHERS {
        shared.add_pod(NAMESPACE, "other", &format!("other-{number}"));
        shared.send("POST", NAMESPACE, "configmaps", json!({"metadata": {"name": format!("other-{number}")}}));
    }
    shared.add_pod(NAMESPACE, "db", "b");
    let config = shared.config(ConfigMaps, NAMESPACE);
    let (a, b) = (open(&config, "a"), open(&config, "b"));
    done(b.begin_bootstrap(TIMEOUT).await);
    let mut changes = a.changed();
    tokio::time::timeout(TIMEOUT, changes.changed()).await.unwrap().unwrap();
    read(&a).await;

    let fetched = || ["configmaps", "pods"].map(|resource| shared.server().fetched_objects(resource));
    let before = fetched();
    assert!(before[1] > OTHERS, "the server counts a list by labels: {before:?}");
    for state in [State::Starting, State::Running] {
        done(b.touch_member(&member(Role::Replica, state), TIMEOUT).await);
        let cluster = read(&a).await;
        assert!(cluster.is_bootstrapping());
        assert_eq!(cluster.member(&"b".into()).unwrap().state.as_deref(), Some(state.text()));
    }
    let after = fetched();
    assert!(after[0] - before[0] < OTHERS && after[1] - before[1] < OTHERS, "{before:?} {after:?}");
}

//! A three-node etcd cluster with leader changes and with killed, frozen and removed nodes.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Dcs, Renewal, WriteResult};
use tamada_etcd_proto::{MemberListRequest, StatusRequest};
use tamada_model::Document;
use tamada_os::clock::mono;
use tamada_testing::Pool;

use crate::admin::{self, MoveLeader, RemoveMember};
use crate::server::{Server, ServerSpec, newest, wait_until_serving};
use crate::support::{LONG_TIMEOUT, SLACK, TIMEOUT, config, done, expect_change, fixed, open, open_a, record};

async fn three_nodes() -> Vec<Server> {
    let mut plans: Vec<_> = (0..3).map(|_| ServerSpec::new(newest())).collect();
    for (n, plan) in plans.iter_mut().enumerate() {
        plan.name = format!("n{n}");
    }
    let cluster = plans.iter().map(ServerSpec::peer).collect::<Vec<_>>().join(",");
    // Without this flag, etcd refuses to remove a member in the first five seconds.
    let at_once = ["--strict-reconfig-check=false"];
    let start = |plan: ServerSpec| ServerSpec { cluster: Some(cluster.clone()), ..plan.with(&at_once) }.start();
    let nodes: Vec<_> = plans.into_iter().map(start).collect();
    for node in &nodes {
        node.wait_until_ready().await;
    }
    nodes
}

/// Asks node `via` for the Raft leader. Returns the leader's index and ID, and the ID of another member.
async fn raft_leader(nodes: &[Server], via: usize) -> (usize, u64, u64) {
    let port = nodes[via].spec.port;
    let leader = admin::call(port, StatusRequest {}).await.leader;
    let members = admin::call(port, MemberListRequest {}).await.members;
    let name = &members.iter().find(|member| member.id == leader).expect("the leader is a member").name;
    let index = nodes.iter().position(|node| node.spec.name == *name).expect("it is one of ours");
    let other = members.iter().find(|member| member.id != leader).expect("there are three").id;
    (index, leader, other)
}

async fn id_of(nodes: &[Server], via: usize, node: usize) -> u64 {
    let members = admin::call(nodes[via].spec.port, MemberListRequest {}).await.members;
    members.iter().find(|member| member.name == nodes[node].spec.name).expect("it is a member").id
}

async fn renews(dcs: &Arc<dyn Dcs>) {
    done(dcs.renew_leader(Renewal::default(), TIMEOUT).await);
}

#[tokio::test]
async fn a_leader_keeps_its_lock_while_raft_leaders_move_and_nodes_die() {
    let mut nodes = three_nodes().await;
    // Only the first node is configured; the client must discover the others.
    let dcs = open_a(&config(&[nodes[0].spec.port]), "moving");
    done(dcs.acquire_leader(TIMEOUT).await);
    let mut changes = dcs.changed();
    expect_change(&mut changes).await;

    let (index, _, other) = raft_leader(&nodes, 0).await;
    admin::call(nodes[index].spec.port, MoveLeader { to: other }).await;
    renews(&dcs).await;
    dcs.read(TIMEOUT).await.expect("reading goes on");

    nodes[0].kill();
    renews(&dcs).await;
    done(open_a(&config(&[nodes[1].spec.port]), "moving").touch_member(&record(1), TIMEOUT).await);
    expect_change(&mut changes).await;

    nodes[0].start_again();
    nodes[0].wait_until_ready().await;
    nodes[1].kill();
    renews(&dcs).await;
    nodes[1].start_again();
    nodes[1].wait_until_ready().await;
    nodes[2].kill();
    renews(&dcs).await;
}

#[tokio::test]
async fn the_client_moves_away_from_a_removed_node() {
    let nodes = three_nodes().await;
    let dcs = open_a(&config(&[nodes[0].spec.port]), "removed");
    done(dcs.acquire_leader(TIMEOUT).await);
    let mut changes = dcs.changed();
    expect_change(&mut changes).await;
    let id = id_of(&nodes, 1, 0).await;
    admin::call(nodes[1].spec.port, RemoveMember { id }).await;
    renews(&dcs).await;
    // The watch restarts on another node.
    expect_change(&mut changes).await;
    renews(&dcs).await;
}

/// Without the hint, the read would wait until a ping times out.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_pending_read_leaves_a_silent_host() {
    let nodes = three_nodes().await;
    let (leader, _, _) = raft_leader(&nodes, 0).await;
    let silent = &nodes[(leader + 1) % 3];
    let dcs = open_a(&fixed(&[silent.spec.port, nodes[leader].spec.port]), "silent");
    dcs.read(TIMEOUT).await.unwrap();
    silent.freeze();
    let mut read = dcs.read(LONG_TIMEOUT * 10);
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut read).await.is_err());
    dcs.leave_host(&["127.0.0.1".to_owned()]);
    tokio::time::timeout(Duration::from_secs(2), read).await.unwrap().unwrap();
}

/// A node that was frozen during fifty writes may serve its old state, which the client must not return.
#[tokio::test]
async fn a_read_from_a_lagging_node_does_not_go_back() {
    let nodes = three_nodes().await;
    let dcs = open_a(&fixed(&[nodes[0].spec.port, nodes[2].spec.port]), "slept");
    // The writer never uses the frozen node, which would apply a write late when it is thawed.
    let writer = open_a(&fixed(&[nodes[0].spec.port]), "slept");
    // The frozen node must be a follower. A thawed Raft leader would apply a write that was forwarded to it earlier.
    let (leader, _, _) = raft_leader(&nodes, 0).await;
    if leader != 0 {
        let to = id_of(&nodes, 0, 0).await;
        admin::call(nodes[leader].spec.port, MoveLeader { to }).await;
    }
    nodes[2].freeze();
    let config = |n: u64| -> Document { [("ttl".to_owned(), n.into())].into_iter().collect() };
    for n in 1..=50 {
        done(writer.set_config(&config(n), None, TIMEOUT).await);
    }
    dcs.read(LONG_TIMEOUT).await.expect("two of three nodes serve");
    nodes[2].thaw();
    nodes[0].freeze();
    let cluster = dcs.read(Duration::from_secs(30)).await.expect("two of three nodes serve");
    assert_eq!(cluster.config.map(|read| read.value), Some(config(50).into()));
}

#[tokio::test]
async fn nothing_succeeds_without_a_majority() {
    let nodes = three_nodes().await;
    let ports: Vec<_> = nodes.iter().map(|node| node.spec.port).collect();
    let leader = open(&config(&ports), "minority", "a", Duration::from_secs(30));
    let rival = open(&config(&ports), "minority", "b", Duration::from_secs(30));
    done(leader.acquire_leader(TIMEOUT).await);
    done(rival.touch_member(&record(1), TIMEOUT).await);
    nodes[1].freeze();
    nodes[2].freeze();
    let brief = Duration::from_secs(3);
    let started = mono();
    let (renewed, acquired, read) =
        tokio::join!(leader.renew_leader(Renewal::default(), brief), rival.acquire_leader(brief), rival.read(brief),);
    assert!(matches!(renewed, WriteResult::Indeterminate(_) | WriteResult::Failed(_)), "{renewed:?}");
    assert!(matches!(acquired, WriteResult::Indeterminate(_) | WriteResult::Failed(_)), "{acquired:?}");
    read.expect_err("a linearizable read needs a majority");
    assert!(mono().since(started) < brief + SLACK, "took {:?}", mono().since(started));
    nodes[1].thaw();
    nodes[2].thaw();
    wait_until_serving(config(&ports)).await;
    done(leader.renew_leader(Renewal::default(), LONG_TIMEOUT).await);
    assert_eq!(rival.acquire_leader(LONG_TIMEOUT).await, WriteResult::Conflict);
}

#[tokio::test]
async fn each_address_of_a_name_is_a_node() {
    if !Pool::is_resolvable() {
        return;
    }
    let server = Server::alone(newest()).await;
    let pool = Pool::of([([127, 0, 0, 1], server.spec.port).into(); 3]);
    let mut config = fixed(&[]);
    config.endpoints.hosts.push((Pool::NAME.into(), pool.port));
    let dcs = open_a(&config, "pool");
    let grant = done(dcs.acquire_leader(TIMEOUT).await);
    pool.freeze(pool.last_used());
    assert_eq!(done(dcs.renew_leader(Renewal::default(), TIMEOUT).await), grant);
}

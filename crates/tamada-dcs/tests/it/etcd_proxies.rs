//! Members that reach etcd through `etcd grpc-proxy` or `etcd gateway`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tamada_dcs::{Freshness, Renewal, Written};
use tamada_model::{Lsn, Status};
use tamada_testing::free_port;

use crate::admin::{self, Revoke};
use crate::server::{Server, answers, debians, newest};
use crate::support::{SOON, config, done, open, record, rung};

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn the_lock_works_through(kind: &str, binary: PathBuf) {
    let server = Server::alone(binary.clone()).await;
    let port = free_port();
    let mut command = Command::new(binary);
    command.args([kind, "start", &format!("--endpoints=127.0.0.1:{}", server.plan.port)]);
    command.arg(format!("--listen-addr=127.0.0.1:{port}"));
    if kind == "grpc-proxy" {
        command.arg(format!("--advertise-client-url=127.0.0.1:{port}"));
    }
    let _proxy = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("etcd runs"));
    // The members must not find their way around the proxy.
    let through = tamada_model::Etcd3Config { fixed_endpoints: true, ..config(&[port]) };
    answers(through.clone()).await;

    // A third of this ttl, the proxy's own keepalive interval, is longer than any request may take.
    let [a, b] = ["a", "b"].map(|name| open(&through, "proxied", name, Duration::from_secs(600)));
    let mut changed = b.changed();
    rung(&mut changed).await;
    done(a.touch_member(&record(1), SOON).await);
    done(a.acquire_leader(SOON).await);
    rung(&mut changed).await;
    assert_eq!(b.acquire_leader(SOON).await, Written::Beaten);
    for position in 1..=3 {
        let status = Status { optime: Lsn::new(position), ..Status::default() };
        done(a.renew_leader(Renewal { status: Some(status), failsafe: None }, SOON).await);
    }
    let cluster = b.read(Freshness::Linearizable, SOON).await.expect("the proxy forwards reads");
    assert_eq!(cluster.status.optime, Lsn::new(3));

    let session = cluster.leader_member().and_then(|member| member.session.as_ref()).expect("a has a lease");
    admin::ask(server.plan.port, Revoke { id: session.parse().expect("a lease ID") }).await;
    done(a.renew_leader(Renewal::default(), SOON).await);
    done(a.release_leader(None, SOON).await);
    done(b.acquire_leader(SOON).await);
}

#[tokio::test]
async fn the_lock_works_through_grpc_proxy() {
    tokio::join!(the_lock_works_through("grpc-proxy", debians()), the_lock_works_through("grpc-proxy", newest()));
}

#[tokio::test]
async fn the_lock_works_through_gateway() {
    the_lock_works_through("gateway", debians()).await;
}

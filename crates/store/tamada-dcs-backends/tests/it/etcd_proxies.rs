//! Members that reach etcd through `etcd grpc-proxy` or `etcd gateway`.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tamada_dcs::{Renewal, WriteResult};
use tamada_model::{Lsn, Status};
use tamada_testing::free_port;

use crate::admin::{self, Revoke};
use crate::server::{Server, from_debian, newest, wait_until_serving};
use crate::support::{TIMEOUT, config, done, expect_change, open, record};

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A stream that has got its first response, like an earlier one that the proxy has not forgotten yet.
async fn keep_alive(port: u16, lease: i64) -> Process {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").arg(format!("--endpoints=127.0.0.1:{port}"));
    command.args(["--dial-timeout=30s", "lease", "keep-alive", &format!("{lease:x}")]);
    let mut process = Process(command.stdout(Stdio::piped()).spawn().expect("etcdctl runs"));
    let answered = tokio::task::spawn_blocking(move || {
        process.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("etcdctl reports a response");
        process
    });
    answered.await.unwrap()
}

async fn the_lock_works_through(kind: &str, binary: PathBuf) {
    let server = Server::alone(binary.clone()).await;
    let port = free_port();
    let mut command = Command::new(binary);
    command.args([kind, "start", &format!("--endpoints=127.0.0.1:{}", server.spec.port)]);
    command.arg(format!("--listen-addr=127.0.0.1:{port}"));
    if kind == "grpc-proxy" {
        command.arg(format!("--advertise-client-url=127.0.0.1:{port}"));
    }
    let _proxy = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("etcd runs"));
    // Disable discovery, so that the clients cannot bypass the proxy.
    let through = tamada_model::Etcd3Config { fixed_endpoints: true, ..config(&[port]) };
    wait_until_serving(through.clone()).await;

    // A third of this ttl, the proxy's own keepalive interval, is longer than any request may take.
    let [a, b] = ["a", "b"].map(|name| open(&through, "proxied", name, Duration::from_secs(600)));
    let mut changed = b.changed();
    expect_change(&mut changed).await;
    done(a.touch_member(&record(1), TIMEOUT).await);
    done(a.acquire_leader(TIMEOUT).await);
    expect_change(&mut changed).await;
    assert_eq!(b.acquire_leader(TIMEOUT).await, WriteResult::Conflict);
    for position in 1..=3 {
        let status = Status { optime: Lsn::new(position), ..Status::default() };
        done(a.renew_leader(Renewal { status: Some(status), failsafe: None }, TIMEOUT).await);
    }
    let cluster = b.read(TIMEOUT).await.expect("the proxy forwards reads");
    assert_eq!(cluster.status.optime, Lsn::new(3));

    let session = cluster.leader_member().and_then(|member| member.session.as_ref()).expect("a has a lease");
    let id: i64 = session.parse().expect("a lease ID");
    let other_stream = keep_alive(port, id).await;
    let (renewed, ()) = tokio::join!(a.renew_leader(Renewal::default(), TIMEOUT), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        drop(other_stream);
    });
    done(renewed);

    admin::call(server.spec.port, Revoke { id }).await;
    done(a.renew_leader(Renewal::default(), TIMEOUT).await);
    done(a.release_leader(None, TIMEOUT).await);
    done(b.acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn the_lock_works_through_grpc_proxy() {
    tokio::join!(the_lock_works_through("grpc-proxy", from_debian()), the_lock_works_through("grpc-proxy", newest()));
}

#[tokio::test]
async fn the_lock_works_through_gateway() {
    the_lock_works_through("gateway", from_debian()).await;
}

//! The routes that routers use.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tamada_model::{Lsn, Report, State};
use tamada_wire::fixture;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{TestServer, start};

async fn get(server: &TestServer, path: &str) -> Value {
    serde_json::from_str(server.get(path).await.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

async fn watch_path(server: &TestServer) -> String {
    format!("/tamada/watch?version={}", get(server, "/tamada/watch").await["version"].as_str().expect("a version"))
}

#[tokio::test]
async fn a_watch_ends_with_a_change_that_matters_to_a_router() {
    let server = start(fixture::leader());
    let path = watch_path(&server).await;
    let mut answer = std::pin::pin!(get(&server, &path));
    let mut written = fixture::leader();
    Arc::make_mut(written.cluster.as_mut().expect("it has read the DCS")).status.optime = Lsn::new(1 << 40);
    server.publish(written);
    assert!(timeout(Duration::from_millis(200), &mut answer).await.is_err());
    server.publish(Report { state: State::Stopping, ..fixture::leader() });
    let answer = answer.await;
    assert!(!path.ends_with(answer["version"].as_str().expect("a version")));
    assert_eq!(answer["stopping"], true);
}

#[tokio::test]
async fn a_member_that_cannot_read_the_dcs_says_that_its_topology_is_old() {
    let topology = get(&start(fixture::leader()), "/tamada/topology").await;
    assert_eq!(topology["current"], false);
    assert_eq!(topology["members"]["b"]["api_url"], "http://10.0.0.2:8008/patroni");
}

#[tokio::test]
async fn watches_do_not_keep_health_checks_out() {
    let server = start(fixture::leader());
    let request = format!("GET {} HTTP/1.0\r\n\r\n", watch_path(&server).await);
    let mut watches = Vec::new();
    // More than the server admits.
    for _ in 0..501 {
        let mut stream = TcpStream::connect(server.address).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("the connection is open");
        watches.push(stream);
        assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
    }
}

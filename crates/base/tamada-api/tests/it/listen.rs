//! Binding the socket, and moving it on reload.

use tamada_api::server::Listener;
use tamada_model::RestApiConfig;
use tamada_testing::free_port;
use tamada_wire::fixture;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, config, start, start_with};

fn on(host: &str, port: u16) -> RestApiConfig {
    RestApiConfig { listen: (host.into(), port), ..config() }
}

#[tokio::test]
async fn bind_errors_name_the_cause() {
    let server = start(fixture::leader());
    let port = server.address.port();
    let error = Listener::bind(&on("127.0.0.1", port)).expect_err("it is taken").to_string();
    let expected = format!(
        "REST API can not listen on 127.0.0.1:{port}: another program is using this port; stop it or change restapi.listen"
    );
    assert_eq!(error, expected);
    let error = Listener::bind(&on("no-such-host.invalid", 0)).expect_err("it is unknown").to_string();
    assert!(error.starts_with("REST API can not listen on no-such-host.invalid:0: unknown host ("), "{error}");
    let error = Listener::bind(&on("192.0.2.1", 0)).expect_err("not ours").to_string();
    assert!(error.ends_with("this host does not have that address; change restapi.listen"), "{error}");
}

#[tokio::test]
async fn wildcard_hosts_bind_all_interfaces() {
    for host in ["", "*", "0.0.0.0"] {
        let listener = Listener::bind(&on(host, 0)).expect("a free port");
        let port = listener.address().port();
        assert!(TcpStream::connect(("127.0.0.1", port)).await.is_ok(), "{host:?}");
    }
}

#[tokio::test]
async fn a_changed_listen_moves_the_socket() {
    let mut server = start_with(fixture::leader(), on("127.0.0.1", free_port()));
    let old = server.address;
    // The same port on all addresses overlaps with the old socket.
    server.config.send_replace(on("0.0.0.0", old.port()).into());
    server.address = ([127, 0, 0, 2], old.port()).into();
    let moved = async {
        while TcpStream::connect(server.address).await.is_err() {
            tokio::task::yield_now().await
        }
    };
    timeout(TIMEOUT, moved).await.expect("the new address answers");
    assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
    server.config.send_replace(on("127.0.0.2", old.port()).into());
    let released = async {
        while TcpStream::connect(old).await.is_ok() {
            tokio::task::yield_now().await
        }
    };
    timeout(TIMEOUT, released).await.expect("the old socket is closed");
    assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
}

#[tokio::test]
async fn a_failed_bind_is_retried() {
    let mut server = start_with(fixture::leader(), on("127.0.0.1", free_port()));
    let blocker = std::net::TcpListener::bind(("127.0.0.1", free_port())).expect("a free port");
    let wanted = blocker.local_addr().expect("it is bound");
    server.config.send_replace(on("127.0.0.1", wanted.port()).into());
    let released = async {
        while TcpStream::connect(server.address).await.is_ok() {
            tokio::task::yield_now().await
        }
    };
    timeout(TIMEOUT, released).await.expect("the old socket is closed");
    drop(blocker);
    server.address = wanted;
    let moved = async {
        while TcpStream::connect(wanted).await.is_err() {
            tokio::task::yield_now().await
        }
    };
    timeout(TIMEOUT, moved).await.expect("the new address answers");
    assert!(server.get("/primary").await.starts_with("HTTP/1.0 200 "));
}

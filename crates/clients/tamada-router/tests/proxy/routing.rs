//! New connections: the choice of a server, retries, holding, and cancel requests.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tamada_router::proxy::Port::{ReadOnly, ReadWrite};
use tamada_router::proxy::{Backend, Routes};

use crate::harness::*;

fn stopped(name: &str) -> Backend {
    Backend { name: name.into(), address: free_address() }
}

#[test]
fn the_replica_with_the_fewest_connections_is_chosen() {
    let (a, b) = (FakeServer::start("a"), FakeServer::start("b"));
    let router = Router::start(replicas(&[&a.backend]));
    let _on_a = [router.session(ReadOnly, &a), router.session(ReadOnly, &a)];
    router.set(replicas(&[&a.backend, &b.backend]));
    let _others = [&b, &b, &a, &b].map(|server| router.session(ReadOnly, server));
    for server in [&a, &b, &a] {
        drop(router.session(ReadOnly, server));
        wait_until("the short session has ended", || router.backend(ReadOnly, &server.backend.name).open == 3);
    }
}

#[test]
fn the_fallback_gets_a_client_only_after_every_replica_has_failed() {
    let (down, starting, fallback) = (stopped("down"), FakeServer::start("starting"), FakeServer::start("primary"));
    let routes = Routes { fallback: Some(fallback.backend.clone()), ..replicas(&[&down, &starting.backend]) };
    let mut router = Router::start(routes);
    let mut client = router.connect(ReadOnly, STARTUP);
    starting.answer(STARTUP, &error_response("57P03"));
    let _server = fallback.answer(STARTUP, AUTHENTICATION_OK);
    expect(&mut client, AUTHENTICATION_OK);
    assert_eq!([(); 2].map(|()| router.suspects.try_recv().unwrap().name), ["down", "starting"]);
    assert_eq!(["down", "starting", "primary"].map(|name| router.backend(ReadOnly, name).failed_connects), [1, 1, 0]);

    let mut client = router.connect(ReadOnly, STARTUP);
    starting.answer(STARTUP, &error_response("28000"));
    expect(&mut client, &error_response("28000"));
}

#[test]
fn a_primary_that_refused_gets_no_client_before_it_is_checked_again() {
    let old = stopped("n1");
    let mut router = Router::start(primary(&old));
    router.confirm();
    let mut client = router.connect(ReadWrite, STARTUP);
    router.wait_until_held(ReadWrite, 1);

    let (standby, new) = (FakeServer::listen(old), FakeServer::start("n2"));
    for _ in 0..4 {
        wait_until("a check is requested", || router.suspects.try_recv().is_ok());
    }
    router.set(primary(&new.backend));
    let _server = new.answer(STARTUP, AUTHENTICATION_OK);
    expect(&mut client, AUTHENTICATION_OK);
    assert!(!standby.has_connection());
    assert_eq!((router.port(ReadWrite).held, router.port(ReadWrite).held_total), (0, 1));
}

#[test]
fn a_primary_that_ended_a_session_gets_no_client_before_it_is_checked_again() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    // The sizes of TLS's answer to a client that disconnects, and of an error message.
    for (size, is_suspect) in [(24, false), (110, true)] {
        let (mut client, mut ending) = router.session(ReadWrite, &server);
        ending.write_all(&vec![b'x'; size]).unwrap();
        drop(ending);
        assert_eq!(rest(&mut client).len(), size);
        assert_eq!(router.suspects.try_recv().is_ok(), is_suspect);
    }

    let mut client = router.connect(ReadWrite, SSL_REQUEST);
    router.wait_until_held(ReadWrite, 1);
    assert!(!server.has_connection());
    router.confirm();
    let _server = server.answer(SSL_REQUEST, b"S");
    expect(&mut client, b"S");
}

#[test]
fn only_the_unanswered_packet_is_sent_to_the_next_server() {
    let (old, new) = (FakeServer::start("n1"), FakeServer::start("n2"));
    let router = Router::start(primary(&old.backend));
    let mut client = router.connect(ReadWrite, GSSENC_REQUEST);
    let mut server = old.answer(GSSENC_REQUEST, b"N");
    for (packet, answer) in [(SSL_REQUEST, b"N".to_vec()), (STARTUP, error_response("57P03"))] {
        expect(&mut client, b"N");
        client.write_all(packet).unwrap();
        expect(&mut server, packet);
        server.write_all(&answer).unwrap();
    }
    router.wait_until_held(ReadWrite, 1);
    router.set(primary(&new.backend));
    let _server = new.answer(STARTUP, AUTHENTICATION_OK);
    expect(&mut client, AUTHENTICATION_OK);
}

#[test]
fn clients_of_an_unresponsive_primary_move_to_the_next_one() {
    let (old, new) = (FakeServer::start("n1"), FakeServer::start("n2"));
    let mut router = Router::start(primary(&old.backend));
    router.configure(|options| options.connect_timeout = 10 * TIMEOUT);
    let unanswered = router.connect(ReadWrite, STARTUP);
    let _frozen = old.answer(STARTUP, b"");
    // With a full backlog, the kernel drops further SYN packets.
    SockRef::from(&old.listener).listen(0).unwrap();
    let _queued = TcpStream::connect(old.backend.address).unwrap();
    let connecting = router.connect(ReadWrite, STARTUP);
    let syn_sent = format!(":{:04X} 02 ", old.backend.address.port());
    wait_until("the router is connecting", || std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&syn_sent));

    router.set(Routes { keep_read_write: vec![old.backend.clone()], ..primary(&new.backend) });
    let _servers = [(); 2].map(|()| new.answer(STARTUP, AUTHENTICATION_OK));
    for mut client in [unanswered, connecting] {
        expect(&mut client, AUTHENTICATION_OK);
    }
}

#[test]
fn an_answer_is_discarded_if_its_server_was_withdrawn_meanwhile() {
    let (old, new) = (FakeServer::start("n1"), FakeServer::start("n2"));
    let router = Router::start(primary(&old.backend));
    let mut client = router.connect(ReadWrite, SSL_REQUEST);
    let mut late = old.answer(SSL_REQUEST, b"");
    router.set(Routes { keep_read_write: vec![old.backend.clone()], ..primary(&new.backend) });
    let _ = late.write_all(b"S");
    let server = new.answer(SSL_REQUEST, b"S");
    expect(&mut client, b"S");
    ping(&mut (client, server));
}

#[test]
fn holding_is_bounded_in_number_and_time() {
    let mut router = Router::start(Routes { why_no_primary: "The lock is free.".into(), ..Routes::default() });
    router.configure(|options| options.max_held = 1);
    let held = router.connect(ReadWrite, STARTUP);
    router.wait_until_held(ReadWrite, 1);
    let error = rest(&mut router.connect(ReadWrite, &[GSSENC_REQUEST, SSL_REQUEST, STARTUP].concat()));
    assert!(error.starts_with("NNE") && error.contains("|C57P03|Mno primary is available|"), "{error}");
    assert!(error.contains("|DThe lock is free. The router already holds 1 connections"), "{error}");
    assert_eq!(rest(&mut router.connect(ReadWrite, CANCEL)), "", "a cancel request is not held");
    drop(held);
    router.wait_until_held(ReadWrite, 0);

    let down = stopped("n2");
    router.set(replicas(&[&down]));
    router.configure(|options| options.hold_timeout = Duration::from_millis(200));
    let start = Instant::now();
    let error = rest(&mut router.connect(ReadOnly, STARTUP));
    assert!(start.elapsed() >= Duration::from_millis(200));
    assert!(error.contains(&format!("|DCould not connect to n2 ({}): Connection refused", down.address)), "{error}");
    assert!(router.backend(ReadOnly, "n2").failed_connects < 10, "the attempts are spaced out");
    assert_eq!([ReadWrite, ReadOnly].map(|port| router.port(port).rejected_unavailable), [1, 1]);
}

#[test]
fn a_cancel_request_reaches_every_server_in_use_before_the_client_is_released() {
    let [a, b, unused] = ["a", "b", "unused"].map(FakeServer::start);
    let router = Router::start(replicas(&[&a.backend, &b.backend]));
    let _sessions = [&a, &b].map(|server| router.session(ReadOnly, server));
    router.set(Routes { keep_read_only: vec![b.backend.clone()], ..replicas(&[&a.backend, &unused.backend]) });

    let mut client = router.connect(ReadOnly, CANCEL);
    drop(a.answer(CANCEL, b""));
    let slow = b.answer(CANCEL, b"");
    client.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    drop(slow);
    assert_eq!(rest(&mut client), "");
    assert!(!unused.has_connection());

    let mut client = router.connect(ReadOnly, &[SSL_REQUEST, CANCEL].concat());
    let _declined = unused.answer(SSL_REQUEST, b"N");
    drop([&a, &b].map(|server| server.answer(CANCEL, b"")));
    assert_eq!(rest(&mut client), "N");
}

#[test]
fn encrypted_connections_are_balanced_unless_one_may_be_a_cancel_request() {
    let (a, b) = (FakeServer::start("a"), FakeServer::start("b"));
    let mut router = Router::start(replicas(&[&a.backend, &b.backend]));
    let encrypted = |router: &Router, server: &FakeServer| {
        let mut client = router.connect(ReadOnly, SSL_REQUEST);
        let server = server.answer(SSL_REQUEST, b"S");
        expect(&mut client, b"S");
        (client, server)
    };
    let [_, mut on_b] = [&a, &b].map(|server| encrypted(&router, server));
    on_b.0.write_all(b"query").unwrap();
    expect(&mut on_b.1, b"query");
    let start = Instant::now();
    // The router may note the query later than the server has read it.
    wait_until("the query is slow", || start.elapsed() > Duration::from_secs(1));
    wait_until("the other session has ended", || router.backend(ReadOnly, "a").open == 0);
    let _up_to_the_skew = [&b; 7].map(|server| encrypted(&router, server));
    drop(encrypted(&router, &a));
    let _plain = router.session(ReadOnly, &a);

    ping(&mut on_b);
    drop(encrypted(&router, &a));
    wait_until("that session has ended", || router.backend(ReadOnly, "a").open == 1);
    router.configure(|options| options.read_only_affinity = true);
    encrypted(&router, &b);
}

#[test]
fn a_client_hello_may_span_several_records() {
    let server = FakeServer::start("n1");
    let router = Router::start(primary(&server.backend));
    let records = [0x16, 3, 1, 0, 4, 1, 2, 3, 4].repeat(2);
    let mut client = router.connect(ReadWrite, &records);
    let _server = server.answer(&records, b"hello");
    expect(&mut client, b"hello");
}

#[test]
fn a_server_without_direct_tls_is_no_suspect() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    let record = [0x16, 3, 1, 0, 4, 1, 2, 3, 4];
    let mut client = router.connect(ReadWrite, &record);
    for _ in 0..3 {
        server.answer(&record, b"");
    }
    assert_eq!(rest(&mut client), "");
    assert!(router.suspects.try_recv().is_err());
}

#[test]
fn a_frozen_server_does_not_extend_the_hold_timeout() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    router.configure(|options| [options.hold_timeout, options.connect_timeout] = [Duration::from_secs(1); 2]);
    let error = rest(&mut router.connect(ReadWrite, STARTUP));
    assert!(error.contains("the server did not answer. The router waited for 1s"), "{error}");
}

//! Established sessions: back-pressure, half-close, and how they end.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use socket2::SockRef;
use tamada_router::proxy::Port::ReadWrite;
use tamada_router::proxy::Routes;

use crate::harness::*;

/// The length is a prime, so that a lost or repeated chunk shifts the pattern.
fn pattern(seed: u8) -> Vec<u8> {
    (0..65_521_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8 ^ seed).collect()
}

/// Repeats the pattern until the connection takes no more, and returns the number of bytes.
fn fill(stream: &mut TcpStream, pattern: &[u8]) -> usize {
    stream.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
    let mut sent = 0;
    loop {
        match stream.write(&pattern[sent % pattern.len()..]) {
            Ok(count) => sent += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return sent,
            Err(error) => panic!("{error}"),
        }
        assert!(sent < 200 << 20, "the router buffers without a bound");
    }
}

fn drain(stream: &mut TcpStream, pattern: &[u8], mut left: usize) {
    let mut buffer = vec![0; pattern.len()];
    while left > 0 {
        let size = left.min(pattern.len());
        stream.read_exact(&mut buffer[..size]).unwrap();
        assert!(buffer[..size] == pattern[..size], "wrong bytes, {left} before the end");
        left -= size;
    }
}

#[test]
fn more_stalled_sessions_than_pipes_lose_nothing_and_block_no_other() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    router.configure(|options| options.threads = 2);
    let stall = |seed| {
        let (mut client, mut server) = router.session(ReadWrite, &server);
        let sizes = (fill(&mut client, &pattern(seed)), fill(&mut server, &pattern(!seed)));
        (seed, client, server, sizes)
    };
    // The bytes that these leave in pipes must not reach a later session.
    drop((100..104).map(stall).collect::<Vec<_>>());
    wait_until("the sessions have ended", || router.backend(ReadWrite, "n1").open == 0);
    router.confirm();
    let before = router.backend(ReadWrite, "n1");

    let stalled: Vec<_> = (0..20).map(stall).collect();
    let mut other = router.session(ReadWrite, &server);
    ping(&mut other);
    let (mut to_server, mut to_client) = (4 + 21 * STARTUP.len(), 4 + 21 * AUTHENTICATION_OK.len());
    for (seed, mut client, mut server, (sent, returned)) in stalled {
        drain(&mut server, &pattern(seed), sent);
        drain(&mut client, &pattern(!seed), returned);
        ping(&mut (client, server));
        (to_server, to_client) = (to_server + sent + 4, to_client + returned + 4);
    }
    let after = router.backend(ReadWrite, "n1");
    let copied = (after.bytes_to_server - before.bytes_to_server, after.bytes_to_client - before.bytes_to_client);
    assert_eq!((copied, after.total), ((to_server as u64, to_client as u64), 25));
}

#[test]
fn a_client_that_has_closed_its_direction_still_gets_the_response() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    let (mut client, mut server) = router.session(ReadWrite, &server);
    let sent = fill(&mut client, &pattern(1));
    client.shutdown(Shutdown::Write).unwrap();
    drain(&mut server, &pattern(1), sent);
    assert_eq!(rest(&mut server), "");
    let returned = fill(&mut server, &pattern(2));
    drop(server);
    drain(&mut client, &pattern(2), returned);
    assert_eq!(rest(&mut client), "");
    assert!(router.suspects.try_recv().is_err(), "the client ended the session");
}

#[test]
fn the_last_message_of_a_server_reaches_a_client_that_is_still_sending() {
    let server = FakeServer::start("n1");
    let router = Router::start(primary(&server.backend));
    let (mut client, mut server) = router.session(ReadWrite, &server);
    fill(&mut client, &pattern(1));
    server.write_all(b"FATAL").unwrap();
    // With unread bytes, this resets the connection.
    drop(server);
    assert_eq!(rest(&mut client), "FATAL");
    wait_until("the router has closed without the client", || router.backend(ReadWrite, "n1").open == 0);
}

#[test]
fn a_reset_by_the_client_ends_the_session() {
    let server = FakeServer::start("n1");
    let mut router = Router::start(primary(&server.backend));
    let (client, mut server) = router.session(ReadWrite, &server);
    SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
    drop(client);
    assert_eq!(rest(&mut server), "");
    wait_until("the session has ended", || router.backend(ReadWrite, "n1").open == 0);
    assert!(router.suspects.try_recv().is_err(), "the server is not at fault");
}

#[test]
fn sessions_stay_on_a_kept_primary_and_end_on_a_removed_one() {
    let server = FakeServer::start("n1");
    let router = Router::start(primary(&server.backend));
    let (mut session, mut stalled) = (router.session(ReadWrite, &server), router.session(ReadWrite, &server));
    fill(&mut stalled.1, &pattern(1));

    router.set(Routes { keep_read_write: vec![server.backend.clone()], ..Routes::default() });
    let _held = router.connect(ReadWrite, STARTUP);
    router.wait_until_held(ReadWrite, 1);
    ping(&mut session);

    session.1.write_all(b"FATAL").unwrap();
    router.set(Routes::default());
    assert_eq!(rest(&mut session.0), "FATAL");
    wait_until("even the client that does not read is closed", || router.backend(ReadWrite, "n1").open == 0);
}

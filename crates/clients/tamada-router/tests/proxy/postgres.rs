//! What psql sees through the router.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;
use tamada_router::proxy::Port::{ReadOnly, ReadWrite};
use tamada_router::proxy::Routes;

use crate::harness::*;
use crate::server::{Server, bin_dir, conninfo, finish, psql, signal};

const SLEEP: &str = "select pg_sleep(600)";

fn bin_dir_17() -> Option<PathBuf> {
    let directory = std::env::var_os("TAMADA_TEST_PG17_BIN").map(PathBuf::from);
    if directory.is_none() {
        tamada_testing::skip("TAMADA_TEST_PG17_BIN is not set");
    }
    directory
}

#[track_caller]
fn assert_fails(result: Result<String, String>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn sessions_work_end_to_end_and_new_ones_survive_a_shutdown() {
    let bin = bin_dir();
    let (a, b) = (Server::start(&bin, "a"), Server::start(&bin, "b"));
    let router = Router::start(Routes { primary: Some(a.backend.clone()), ..replicas(&[&a.backend, &b.backend]) });
    let start = |port, options: &str, sql: &str| psql(&bin, router.address(port), options, sql);

    // Channel binding fails unless the client's TLS session ends at the server.
    let verified =
        format!("sslmode=verify-full channel_binding=require sslrootcert={}", a.pki.path("ca.crt").display());
    assert_eq!(finish(start(ReadWrite, &verified, "show cluster_name")).unwrap(), "a");

    for options in ["sslmode=disable", "sslmode=require"] {
        let rows = "select g, md5(g::text) from generate_series(1, 200000) g";
        let copied = finish(start(ReadOnly, options, &format!("copy ({rows}) to stdout"))).unwrap();
        let checksum = "select count(*), sum(hashtext(g || md5)) from";
        let sql = format!("create temp table t (g int, md5 text); copy t from stdin; {checksum} t");
        let mut load = start(ReadOnly, options, &sql);
        load.stdin.take().unwrap().write_all(copied.as_bytes()).unwrap();
        assert_eq!(finish(load).unwrap(), a.query(&format!("{checksum} ({rows}) t")).unwrap());

        let open = |name| router.backend(ReadOnly, name).open;
        wait_until("the sessions have ended", || open("a") + open("b") == 0);
        let first = start(ReadOnly, "sslmode=disable", SLEEP);
        wait_until("the first session is open", || open("a") + open("b") == 1);
        let second = start(ReadOnly, options, SLEEP);
        for server in [&a, &b] {
            server.wait_for_sleepers(1);
        }
        for sleeper in [second, first] {
            signal(&sleeper, Signal::INT);
            assert_fails(finish(sleeper), "canceling statement due to user request");
        }
    }

    assert_fails(finish(start(ReadOnly, "password=wrong", "")), "password authentication failed");
    wait_until("the sessions have ended", || router.backend(ReadWrite, "a").open == 0);
    router.confirm();
    let session = start(ReadWrite, "", SLEEP);
    a.wait_for_sleepers(1);
    // A smart shutdown refuses new clients for as long as the session lasts.
    signal(&a.postmaster, Signal::TERM);
    wait_until("the server refuses", || a.query("").is_err_and(|error| error.contains("shutting down")));
    let plain = start(ReadWrite, "sslmode=disable", "show cluster_name");
    router.wait_until_held(ReadWrite, 1);
    signal(&a.postmaster, Signal::INT);
    assert_fails(finish(session), "terminating connection due to administrator command");
    let encrypted = start(ReadWrite, "sslmode=require", "show cluster_name");
    router.wait_until_held(ReadWrite, 2);
    router.set(primary(&b.backend));
    assert_eq!([plain, encrypted].map(|client| finish(client).unwrap()), ["b", "b"]);
}

#[test]
fn a_client_that_asks_for_a_newer_protocol_also_survives_a_shutdown() {
    // Version 3.2, and an option that no server knows.
    let body = b"\0\x03\0\x02user\0postgres\0_pq_.unknown\0on\0\0";
    let startup = [&(body.len() as u32 + 4).to_be_bytes()[..], body].concat();
    let (bin, next) = (bin_dir(), FakeServer::start("b"));
    let server = Server::start(&bin, "a");
    let router = Router::start(primary(&server.backend));
    expect(&mut router.connect(ReadWrite, &startup), b"v");

    let session = psql(&bin, server.backend.address, "", SLEEP);
    server.wait_for_sleepers(1);
    signal(&server.postmaster, Signal::TERM);
    wait_until("the server refuses", || server.query("").is_err_and(|error| error.contains("shutting down")));
    let mut client = router.connect(ReadWrite, &startup);
    router.wait_until_held(ReadWrite, 1);
    router.set(primary(&next.backend));
    let _next = next.answer(&startup, AUTHENTICATION_OK);
    expect(&mut client, AUTHENTICATION_OK);
    signal(&server.postmaster, Signal::INT);
    assert_fails(finish(session), "terminating connection");
}

#[test]
fn psql_shows_why_there_is_no_primary() {
    let mut router = Router::start(Routes { why_no_primary: "The lock is free.".into(), ..Routes::default() });
    router.configure(|options| options.hold_timeout = Duration::from_millis(50));
    let error = "FATAL:  no primary is available\n\
                 DETAIL:  The lock is free. The router waited for 50ms (router.hold_timeout).\n\
                 HINT:  Try again, or check the cluster with: tamadactl list";
    for bin in [Some(bin_dir()), bin_dir_17()].into_iter().flatten() {
        let connect = |options| finish(psql(&bin, router.address(ReadWrite), options, ""));
        assert_fails(connect("sslmode=disable"), error);
        assert_fails(connect("sslmode=prefer"), error);
        assert_fails(connect("sslmode=require"), "server does not support SSL, but SSL was required");
    }
    let Some(bin) = bin_dir_17() else { return };
    let direct = psql(&bin, router.address(ReadWrite), "sslmode=require sslnegotiation=direct", "");
    assert_fails(finish(direct), "alert internal error");
}

#[test]
fn direct_tls_and_encrypted_cancel_requests_of_postgresql_17_work() {
    let Some(bin) = bin_dir_17() else { return };
    let (server, other) = (Server::start(&bin, "a"), FakeServer::start("b"));
    let router = Router::start(Routes::default());
    let address = router.address(ReadOnly);
    let direct = psql(&bin, address, "sslmode=require sslnegotiation=direct", "show cluster_name");
    router.wait_until_held(ReadOnly, 1);
    router.set(replicas(&[&server.backend]));
    assert_eq!(finish(direct).unwrap(), "a");

    // dblink cancels through libpq's new interface, which encrypts the request. psql does not.
    let mut session = psql(
        &bin,
        server.backend.address,
        "",
        &format!(
            "create extension dblink; create temp table go (line text);
         select dblink_connect('c', '{}'), dblink_send_query('c', '{SLEEP}');
         copy go from stdin;
         select dblink_cancel_query('c');
         select * from dblink_get_result('c') as result (void text)",
            conninfo(address, "sslmode=require")
        ),
    );
    server.wait_for_sleepers(1);
    router.set(replicas(&[&other.backend, &server.backend]));
    drop(session.stdin.take());
    assert_fails(finish(session), "canceling statement due to user request");
    assert_eq!(router.port(ReadOnly).cancel_requests, 0, "the router could not read the request");
    assert!(!other.has_connection());
}

//! Which attempts a call makes, and what it says about their outcome.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tamada_dcs_backends::http::{Endpoint, Error, Method, Repeat, Request};
use tamada_testing::{Pool, free_port};

use crate::http::server::Step::{Close, Hang, OkAfterRequests, OkThenClose, Raw, Status};
use crate::http::server::{Server, classify, client, endpoint, long, reached, seconds};

fn put(repeat: Repeat) -> Request {
    Request::write(Method::PUT, "/key", "", repeat)
}

#[tokio::test]
async fn a_write_is_repeated_only_if_allowed_or_certainly_not_applied() {
    // `None`: the outcome is unknown. Otherwise the second server answers, with this `maybe_applied_earlier`.
    for (first, repeat, expected) in [
        (Close, Repeat::Never, None),
        (Status(500), Repeat::Never, None),
        (Status(503), Repeat::Never, Some(false)),
        (Close, Repeat::Allowed, Some(true)),
        (Status(500), Repeat::Allowed, Some(true)),
        (Status(503), Repeat::Allowed, Some(false)),
        (Close, Repeat::Read, Some(false)),
    ] {
        let (first, second) = (Server::start(&[first]).await, Server::start(&[Status(200)]).await);
        let client = client(&[&endpoint(free_port()), &first.endpoint, &second.endpoint]);
        let result = client.send(&put(repeat), long(), classify).await;
        assert!(matches!(result, Ok(_) | Err(Error::Unknown(_))), "{result:?}");
        assert_eq!(result.ok().map(|answer| answer.maybe_applied_earlier), expected, "{repeat:?}");
        assert_eq!((first.requests(), second.requests()), (1, usize::from(expected.is_some())));
        assert_eq!(client.endpoints().current(), Some(&second.endpoint));
    }
}

#[tokio::test]
async fn a_frozen_server_leaves_time_for_the_next_which_stays_in_use() {
    let (frozen, healthy) = (Server::start(&[Hang]).await, Server::start(&[Status(200)]).await);
    let client = client(&[&frozen.endpoint, &healthy.endpoint]);
    assert!(client.send(&put(Repeat::Allowed), seconds(6), classify).await.unwrap().maybe_applied_earlier);
    let answer = client.send(&put(Repeat::Allowed), long(), classify).await.unwrap();
    assert_eq!((answer.maybe_applied_earlier, answer.response.text().as_ref()), (false, "hi"));
    assert_eq!((frozen.requests(), healthy.connections()), (1, 1));
}

#[tokio::test]
async fn each_address_of_a_name_is_a_server() {
    if !Pool::is_resolvable() {
        return;
    }
    let server = Server::start(&[Status(200)]).await;
    let pool = Pool::of([SocketAddr::from(([127, 0, 0, 1], server.endpoint.port)); 3]);
    let client = client(&[&Endpoint { https: false, host: Pool::NAME.into(), port: pool.port }]);
    let request = Request::get("/");
    client.send(&request, long(), classify).await.unwrap();
    assert_eq!(client.endpoints().voters(), 3);
    for _ in 0..3 {
        pool.freeze(pool.last_used());
        // Concurrent failures move on by one address, and not all the way round.
        let send = async || client.send(&request, seconds(6), classify).await.unwrap();
        tokio::join!(send(), send(), send());
        let answer = client.send(&put(Repeat::Never), seconds(6), classify).await.unwrap();
        assert!(!answer.maybe_applied_earlier, "the frozen address is not tried again");
    }
}

#[tokio::test]
async fn retry_after_with_a_server_error_spares_that_server_only() {
    let overloaded =
        |seconds| Raw(format!("HTTP/1.1 503 X\r\nRetry-After: {seconds}\r\nContent-Length: 0\r\n\r\n").into());
    let (request, started) = (Request::get("/"), Instant::now());
    let only = Server::start(&[overloaded(2), Status(200)]).await;
    client(&[&only.endpoint]).send(&request, long(), classify).await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(2));

    let (first, second) = (Server::start(&[overloaded(3600)]).await, Server::start(&[Status(200)]).await);
    client(&[&first.endpoint, &second.endpoint]).send(&request, long(), classify).await.unwrap();
}

#[tokio::test]
async fn a_slow_response_is_used_although_its_share_has_passed() {
    let slow = Server::start(&[OkAfterRequests(2), Hang]).await;
    let answer = client(&[&slow.endpoint]).send(&put(Repeat::Allowed), seconds(4), classify).await.unwrap();
    assert!(answer.maybe_applied_earlier, "the second attempt has no response");
}

#[tokio::test]
async fn the_deadline_tells_sent_from_not_sent() {
    let (frozen, other) = (Server::start(&[Hang]).await, Server::start(&[Hang]).await);
    let (once, request) = (client(&[&frozen.endpoint, &other.endpoint]), put(Repeat::Never));
    let (down, late) = (client(&[&endpoint(free_port())]), client(&[&other.endpoint]));
    let (sent, refused, expired) = tokio::join!(
        once.send(&request, seconds(3), classify),
        down.send(&request, seconds(3), classify),
        late.send(&request, seconds(0), classify)
    );
    assert_eq!(sent.unwrap_err(), Error::Unknown(format!("{}: timed out", frozen.endpoint).into()));
    assert!(matches!(refused, Err(Error::NotApplied(_))), "{refused:?}");
    assert_eq!(expired.unwrap_err(), Error::NotApplied("the timeout expired before a request was sent to test".into()));
    assert_eq!((frozen.requests(), other.requests()), (1, 0));
    assert_eq!(once.endpoints().current(), Some(&other.endpoint));
}

#[tokio::test]
async fn a_connection_that_the_server_closed_is_not_used() {
    let server = Server::start(&[OkThenClose]).await;
    let client = client(&[&server.endpoint]);
    for (round, repeat) in [Repeat::Never, Repeat::Never, Repeat::Allowed].into_iter().enumerate() {
        assert!(!client.send(&put(repeat), long(), classify).await.unwrap().maybe_applied_earlier);
        reached(&server.closed, round + 1).await;
    }
}

#[tokio::test]
async fn a_broken_kept_alive_connection_does_not_change_the_endpoint() {
    let server = Server::start(&[Status(200), Close, Status(200)]).await;
    let client = client(&[&server.endpoint, &endpoint(free_port())]);
    client.send(&Request::get("/"), long(), classify).await.unwrap();
    assert!(client.send(&put(Repeat::Allowed), long(), classify).await.unwrap().maybe_applied_earlier);
    assert_eq!(client.endpoints().current(), Some(&server.endpoint));
}

#[tokio::test]
async fn retry_after_stays_with_the_endpoint() {
    let (busy, other) = (Server::start(&[Status(429), Status(404)]).await, Server::start(&[Status(200)]).await);
    let answer = client(&[&busy.endpoint, &other.endpoint]).send(&put(Repeat::Never), long(), classify).await.unwrap();
    assert_eq!((answer.response.status, answer.maybe_applied_earlier, other.requests()), (404, false, 0));
}

#[tokio::test]
async fn a_path_that_is_not_encoded_is_not_sent() {
    let server = Server::start(&[Status(200)]).await;
    let result = client(&[&server.endpoint]).send(&Request::get("/a b"), long(), classify).await;
    assert!(matches!(result, Err(Error::Impossible(_))), "{result:?}");
}

//! Long polls and streams.

use tamada_dcs_backends::http::{Client, Lines, Opened, Request};

use crate::http::server::Step::{self, Hang, Raw, Status};
use crate::http::server::{Server, classify, client, long, reached, seconds};

fn chunked(chunks: &[&str]) -> Step {
    let body: String = chunks.iter().map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len())).collect();
    Raw(format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}").into_bytes())
}

async fn lines(client: &Client) -> Lines {
    match client.stream(&Request::get("/"), long(), classify).await.unwrap() {
        Opened::Lines(lines) => lines,
        Opened::Response(response) => panic!("{response:?}"),
    }
}

#[tokio::test]
async fn lines_are_independent_of_chunks() {
    let server = Server::start(&[chunked(&["one\nt", "w", "o\r\n\nthree", ""]), Status(410)]).await;
    let client = client(&[&server.endpoint]);
    let mut lines = lines(&client).await;
    for expected in [Some("one"), Some("two"), Some("three"), None] {
        assert_eq!(lines.next(long()).await.unwrap().as_deref(), expected.map(str::as_bytes));
    }
    let gone = client.stream(&Request::get("/"), long(), classify).await.unwrap();
    assert!(matches!(gone, Opened::Response(response) if response.status == 410 && response.text() == "hi"));
}

#[tokio::test]
async fn a_line_is_bounded() {
    let server = Server::start(&[chunked(&[&"x".repeat(8 * 1024 * 1024 + 1)])]).await;
    let error = lines(&client(&[&server.endpoint])).await.next(long()).await.unwrap_err();
    assert!(error.to_string().contains("a line is longer than"), "{error}");
}

#[tokio::test]
async fn a_silent_stream_moves_to_the_next_endpoint() {
    let (silent, other) = (Server::start(&[chunked(&[])]).await, Server::start(&[Hang]).await);
    let client = client(&[&silent.endpoint, &other.endpoint]);
    assert!(lines(&client).await.next(seconds(1)).await.unwrap_err().to_string().contains("timed out"));
    assert_eq!(client.endpoints().current(), Some(&other.endpoint));
}

#[tokio::test]
async fn a_long_poll_ends_when_another_call_gives_up_on_its_endpoint() {
    let (first, second) = (Server::start(&[Hang, Status(503)]).await, Server::start(&[Status(200)]).await);
    let (client, request) = (client(&[&first.endpoint, &second.endpoint]), Request::get("/"));
    let (poll, _) = tokio::join!(client.long_poll(&request, long(), classify), async {
        reached(&first.requests, 1).await;
        client.send(&request, long(), classify).await.unwrap()
    });
    assert!(poll.unwrap_err().to_string().contains("another request"));
    assert_eq!(client.long_poll(&request, long(), classify).await.unwrap().endpoint, second.endpoint);
}

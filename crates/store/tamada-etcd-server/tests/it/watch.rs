//! Runs the same watch scenarios against a real etcd and against the endpoint, and compares the responses.

use std::time::Duration;

use futures_util::stream::unfold;
use tamada_etcd_proto::*;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;

use crate::caller::GrpcClient;
use crate::etcd::Etcd;
use crate::store::{Store, TIMEOUT};

/// A Watch stream and a text description of each response received on it.
struct Fixture {
    caller: GrpcClient,
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    received: Vec<String>,
}

impl Fixture {
    async fn open(caller: GrpcClient) -> Self {
        let (requests, ordered) = mpsc::channel(8);
        let ordered = unfold(ordered, |mut ordered| async { ordered.recv().await.map(|order| (order, ordered)) });
        // A server may delay its response headers until the first request.
        let opened = tokio::spawn({
            let caller = caller.clone();
            async move { caller.open_stream(WATCH_PATH, ordered).await }
        });
        let first = WatchCreateRequest { key: b"first".to_vec(), ..WatchCreateRequest::default() };
        requests
            .send(WatchRequest { request: Some(WatchRequestKind::Create(first)) })
            .await
            .expect("the stream is open");
        let answers = timeout(TIMEOUT, opened).await.expect("it opens in time").expect("no panic").expect("a stream");
        let mut fixture = Self { caller, requests, answers, received: Vec::new() };
        fixture.receive(1).await;
        fixture
    }

    async fn put(&mut self, key: &str, value: &str) {
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.caller.send(put).await.expect("it is written");
    }

    async fn delete(&mut self, key: &str) {
        let delete = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
        self.caller.send(delete).await.expect("it is deleted");
    }

    async fn send(&self, send: WatchRequestKind) {
        self.requests.send(WatchRequest { request: Some(send) }).await.expect("the stream is open");
    }

    async fn watch(&self, create: WatchCreateRequest) {
        self.send(WatchRequestKind::Create(create)).await;
    }

    /// Waits for `count` more lines. Each event is one line, and so is a response without events.
    async fn receive(&mut self, count: usize) {
        let enough = self.received.len() + count;
        while self.received.len() < enough {
            let answer = timeout(TIMEOUT, self.answers.message()).await;
            let answer = answer.unwrap_or_else(|_| panic!("no response after {:#?}", self.received));
            let answer = answer.expect("the stream goes on").expect("the stream goes on");
            self.received.extend(describe(&answer));
        }
    }
}

fn describe(answer: &WatchResponse) -> Vec<String> {
    let WatchResponse { watch_id, created, canceled, compact_revision, cancel_reason, .. } = answer;
    if answer.events.is_empty() {
        let revision = answer.header.map_or(0, |header| header.revision);
        return vec![format!(
            "{watch_id}: created {created}, canceled {canceled}, compacted {compact_revision}, \
             because {cancel_reason:?}, at {revision}"
        )];
    }
    let text = |kv: &Option<KeyValue>| {
        kv.as_ref().map_or("nothing".to_owned(), |kv| {
            let (key, value) = (String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
            format!("{key}={value} ({}, {}, {})", kv.create_revision, kv.mod_revision, kv.version)
        })
    };
    let event = |event: &WatchEvent| {
        format!("{watch_id}: {:?} {} after {}", event.kind(), text(&event.kv), text(&event.prev_kv))
    };
    answer.events.iter().map(event).collect()
}

/// A watch on this key.
fn of(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

/// Runs the scenario against both servers and compares what was received.
async fn assert_same_as_etcd<F>(scenario: impl Fn(Fixture) -> F)
where
    F: Future<Output = Fixture>,
{
    let (etcd, ours) = (Etcd::start().await, Store::single_voter().await);
    let at_etcd = scenario(Fixture::open(GrpcClient::to(etcd.port).await).await).await.received;
    let at_ours = scenario(Fixture::open(ours.client(0).await).await).await.received;
    assert_eq!(at_etcd, at_ours);
}

#[tokio::test]
async fn watchers_share_a_stream() {
    assert_same_as_etcd(|mut fixture| async move {
        let all_a = WatchCreateRequest { key: b"a".to_vec(), range_end: b"b".to_vec(), prev_kv: true, ..of("") };
        fixture.watch(all_a).await;
        fixture.receive(1).await;
        fixture.watch(WatchCreateRequest { watch_id: 77, filters: vec![WatchFilter::NoPut.into()], ..of("a/1") }).await;
        fixture.receive(1).await;
        fixture.watch(WatchCreateRequest { filters: vec![WatchFilter::NoDelete.into()], ..of("c") }).await;
        fixture.receive(1).await;
        fixture.put("a/1", "one").await;
        fixture.receive(1).await;
        fixture.put("a/1", "two").await;
        fixture.receive(1).await;
        fixture.put("b", "unwatched").await;
        fixture.put("c", "three").await;
        fixture.receive(1).await;
        fixture.delete("c").await;
        fixture.put("c", "four").await;
        fixture.receive(1).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn delete_reaches_every_matching_watcher() {
    // Two watchers receive the same event, in unspecified order.
    assert_same_as_etcd(|mut fixture| async move {
        fixture.watch(WatchCreateRequest { prev_kv: true, ..of("a") }).await;
        fixture.receive(1).await;
        fixture.watch(WatchCreateRequest { filters: vec![WatchFilter::NoPut.into()], ..of("a") }).await;
        fixture.receive(1).await;
        fixture.put("a", "one").await;
        fixture.receive(1).await;
        fixture.delete("a").await;
        fixture.receive(2).await;
        fixture.received.sort();
        fixture
    })
    .await;
}

#[tokio::test]
async fn watch_resumes_from_a_revision() {
    assert_same_as_etcd(|mut fixture| async move {
        for value in ["one", "two", "three", "four"] {
            fixture.put("a", value).await;
        }
        fixture.watch(WatchCreateRequest { start_revision: 3, prev_kv: true, ..of("a") }).await;
        fixture.receive(4).await;
        fixture.put("a", "five").await;
        fixture.receive(1).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn a_watch_may_begin_in_the_future() {
    assert_same_as_etcd(|mut fixture| async move {
        fixture.watch(WatchCreateRequest { start_revision: 4, ..of("a") }).await;
        fixture.receive(1).await;
        for value in ["one", "two", "three", "four"] {
            fixture.put("a", value).await;
        }
        fixture.receive(2).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn compacted_watch_reports_compact_revision() {
    assert_same_as_etcd(|mut fixture| async move {
        for value in ["one", "two", "three", "four"] {
            fixture.put("a", value).await;
        }
        fixture.caller.send(CompactionRequest { revision: 4 }).await.expect("it is compacted");
        fixture.watch(WatchCreateRequest { start_revision: 2, ..of("a") }).await;
        fixture.receive(2).await;
        fixture.watch(WatchCreateRequest { start_revision: 4, ..of("a") }).await;
        fixture.receive(3).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn invalid_watch_is_cancelled_with_a_reason() {
    assert_same_as_etcd(|mut fixture| async move {
        fixture.watch(WatchCreateRequest { range_end: b"a".to_vec(), ..of("b") }).await;
        fixture.receive(1).await;
        fixture.watch(WatchCreateRequest { watch_id: 5, ..of("b") }).await;
        fixture.receive(1).await;
        fixture.watch(WatchCreateRequest { watch_id: 5, ..of("c") }).await;
        fixture.receive(1).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn cancel_ends_only_that_watcher() {
    assert_same_as_etcd(|mut fixture| async move {
        for key in ["a", "b"] {
            fixture.watch(of(key)).await;
            fixture.receive(1).await;
        }
        fixture.send(WatchRequestKind::Cancel(WatchCancelRequest { watch_id: 1 })).await;
        fixture.receive(1).await;
        fixture.send(WatchRequestKind::Cancel(WatchCancelRequest { watch_id: 99 })).await;
        fixture.put("a", "unwatched").await;
        fixture.put("b", "one").await;
        fixture.receive(1).await;
        fixture
    })
    .await;
}

#[tokio::test]
async fn progress_follows_all_earlier_events() {
    assert_same_as_etcd(|mut fixture| async move {
        fixture.watch(of("a")).await;
        fixture.receive(1).await;
        for value in ["one", "two", "three"] {
            fixture.put("a", value).await;
        }
        fixture.receive(3).await;
        fixture.put("elsewhere", "x").await;
        // etcd ignores a progress request until all its watchers are synced.
        while timeout(Duration::from_secs(1), fixture.receive(1)).await.is_err() {
            fixture.send(WatchRequestKind::Progress(WatchProgressRequest {})).await;
        }
        fixture
    })
    .await;
}

#[tokio::test]
async fn thousands_of_changes_arrive_in_order_and_each_once() {
    let store = Store::single_voter().await;
    let mut fixture = Fixture::open(store.client(0).await).await;
    fixture.watch(of("a")).await;
    fixture.receive(1).await;
    let writer = store.client(0).await;
    let writing = tokio::spawn(async move {
        for number in 0..3000 {
            let value = number.to_string().into_bytes();
            let put = PutRequest { key: b"a".to_vec(), value, ..PutRequest::default() };
            writer.send(put).await.expect("it is written");
        }
    });
    fixture.receive(3000).await;
    writing.await.expect("all was written");
    let values = fixture.received.iter().filter_map(|line| line.split(['=', ' ']).nth(3)?.parse::<i32>().ok());
    assert!(values.eq(0..3000), "{:#?}", fixture.received);
}

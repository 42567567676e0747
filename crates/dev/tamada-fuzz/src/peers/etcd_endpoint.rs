//! The etcd endpoint: a series of gRPC and HTTP requests, applied to a store with two keys and a lease.
//!
//! The endpoint reaches the store's state machine as a remote client, over a loopback port of this process.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Request};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tamada_etcd_proto::*;
use tamada_etcd_server::{Auth, INCONSISTENT, Server, route};
use tamada_raft::keyspace::STORE_BYTES_MAX;
use tamada_raft::transport::{Listener, Security};
use tamada_raft::{Client, Keys, Range};
use tokio::runtime::{Builder, Runtime};
use tonic::Status;
use tonic::body::Body;

use super::node::Node;
use super::pieces::{self, tagged};
use super::raft_messages;
use super::runtime::block_on;

/// The largest reply: as the node sends it, as it is reassembled in a buffer that doubles, and decoded.
pub const MEMORY_LIMIT: usize = 4 * STORE_BYTES_MAX as usize;

/// The first byte of a piece chooses the call. The rest is its message.
const PATHS: [&str; 15] = [
    RangeRequest::PATH,
    PutRequest::PATH,
    DeleteRangeRequest::PATH,
    TxnRequest::PATH,
    CompactionRequest::PATH,
    LeaseGrantRequest::PATH,
    LeaseRevokeRequest::PATH,
    LeaseKeepAliveRequest::PATH,
    LeaseTimeToLiveRequest::PATH,
    LeaseLeasesRequest::PATH,
    MemberListRequest::PATH,
    AuthenticateRequest::PATH,
    AlarmRequest::PATH,
    StatusRequest::PATH,
    WATCH_PATH,
];
/// Added to the first byte: the rest is the whole body, with gRPC's framing.
const FRAMED: u8 = 0x10;
/// The rest is a path.
const GET: u8 = 0x20;
/// The rest is a header, for the endpoint with a password.
const BASIC_AUTH: u8 = 0x21;
const TOKEN: u8 = 0x22;

const PASSWORD: &str = "secret";

struct Endpoint {
    runtime: Runtime,
    node: Arc<Node>,
    open: Arc<Server>,
    /// It gets no login, because it answers a wrong password only after a second.
    protected: Arc<Server>,
}

thread_local! {
    /// Never dropped: a runtime cannot shut down while its thread does.
    static ENDPOINT: &'static Endpoint = Box::leak(Box::new(Endpoint::start()));
}

pub fn read(input: &[u8]) -> Option<()> {
    ENDPOINT.with(|endpoint| {
        endpoint.node.clear();
        for command in raft_messages::commands().into_iter().take(4) {
            endpoint.node.execute(tamada_raft::request::Request::Submit(command));
        }
        block_on(&endpoint.runtime, async {
            let mut refused = 0;
            for (&tag, rest) in pieces::split(input).filter_map(<[u8]>::split_first) {
                refused += usize::from(endpoint.send(tag, rest).await.is_none());
            }
            (refused == 0).then_some(())
        })
    })
}

impl Endpoint {
    fn start() -> Self {
        let (runtime, node) = (Builder::new_current_thread().enable_all().build().unwrap(), Arc::new(Node::empty()));
        let listener = runtime.block_on(Listener::bind("127.0.0.1:0", &Security::default())).unwrap();
        let store = Client::remote(vec![listener.address().unwrap().to_string()], Security::default());
        runtime.spawn(listener.serve(node.clone()));
        let server = |password| Arc::new(Server::new(store.clone(), Auth::new(password), None));
        Self { runtime, node, open: server(None), protected: server(Some(PASSWORD)) }
    }

    async fn send(&self, tag: u8, rest: &[u8]) -> Option<()> {
        let grpc = |path| Request::post(path).header("content-type", "application/grpc");
        let (server, request, body) = match tag {
            GET => (&self.open, Request::get(rest), Vec::new()),
            BASIC_AUTH => {
                (&self.protected, Request::get("/v2/keys/a/leader").header("authorization", rest), Vec::new())
            }
            TOKEN => (&self.protected, grpc(AlarmRequest::PATH).header("token", rest), framed(b"")),
            FRAMED.. => (&self.open, grpc(*PATHS.get(usize::from(tag - FRAMED))?), rest.to_vec()),
            _ => (&self.open, grpc(*PATHS.get(usize::from(tag))?), framed(rest)),
        };
        let frames = stream::iter([Bytes::from(body)]).map(|bytes| Ok::<_, Status>(Frame::data(bytes)));
        let request = request.body(Body::new(StreamBody::new(frames))).ok()?;
        let (head, mut body) = route(server.clone(), request).await.into_parts();
        let mut trailers = HeaderMap::new();
        while let Some(frame) = body.frame().await {
            trailers = frame.unwrap().into_trailers().unwrap_or_default();
        }
        let Some(status) = Status::from_header_map(&head.headers).or_else(|| Status::from_header_map(&trailers)) else {
            return head.status.is_success().then_some(());
        };
        assert_ne!(status.message(), INCONSISTENT.text);
        if status.code() == tonic::Code::Ok && PATHS.get(usize::from(tag)) == Some(&PutRequest::PATH) {
            self.assert_stored(PutRequest::decode(rest).unwrap());
        }
        matches!(status.code(), tonic::Code::Ok | tonic::Code::FailedPrecondition).then_some(())
    }

    fn assert_stored(&self, put: PutRequest) {
        let (_, mut replies) = self.node.machine().read(&[Range::of(Keys::One(put.key.into()))]);
        let stored = replies.remove(0).unwrap().kvs.remove(0);
        assert!(put.ignore_value || stored.value == put.value);
        assert!(put.ignore_lease || stored.lease == put.lease);
    }
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

fn tag_of(path: &str) -> u8 {
    PATHS.iter().position(|known| *known == path).unwrap() as u8
}

fn call<C: Call>(request: &C) -> Vec<u8> {
    tagged(tag_of(C::PATH), request.encode_to_vec())
}

fn watch() -> Vec<u8> {
    let create = WatchCreateRequest {
        key: "/".into(),
        range_end: "0".into(),
        start_revision: 1,
        filters: vec![WatchFilter::NoDelete.into()],
        prev_kv: true,
        progress_notify: true,
        watch_id: 5,
    };
    let requests = [
        WatchRequestKind::Create(create),
        WatchRequestKind::Create(WatchCreateRequest::default()),
        WatchRequestKind::Progress(WatchProgressRequest {}),
        WatchRequestKind::Cancel(WatchCancelRequest { watch_id: 5 }),
    ];
    let body = requests.map(|request| framed(&WatchRequest { request: Some(request) }.encode_to_vec())).concat();
    tagged(FRAMED + tag_of(WATCH_PATH), body)
}

pub fn examples() -> Vec<Vec<u8>> {
    let put =
        |key: &str| PutRequest { key: key.into(), value: "n1".into(), lease: 7, prev_kv: true, ..Default::default() };
    let range = RangeRequest { key: "/".into(), range_end: "0".into(), limit: 1, revision: 3, ..Default::default() };
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Mod.into());
    let sorted = RangeRequest { sort_order, sort_target, keys_only: true, min_mod_revision: 2, ..range.clone() };
    let delete = DeleteRangeRequest { key: "/a/l".into(), range_end: vec![0], prev_kv: true };
    let txn = |target: CompareTarget, expected, success: Vec<Operation>| TxnRequest {
        compare: vec![Compare {
            target: target.into(),
            key: "/a/leader".into(),
            expected: Some(expected),
            ..Default::default()
        }],
        success: success.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect(),
        failure: vec![RequestOp { request: Some(Operation::Range(range.clone())) }],
    };
    let inner = txn(CompareTarget::Mod, Expected::ModRevision(3), vec![Operation::DeleteRange(delete.clone())]);
    let outer = txn(
        CompareTarget::Value,
        Expected::Value("n1".into()),
        vec![Operation::Put(put("/a/config")), Operation::Txn(inner)],
    );
    let token = Auth::new(Some(PASSWORD)).authenticate("root", PASSWORD, 1 << 40).unwrap();
    let examples = [
        vec![call(&range), call(&sorted)],
        vec![call(&LeaseGrantRequest { ttl: 30, id: 0 }), call(&put("/b"))],
        vec![call(&outer)],
        vec![call(&delete), call(&CompactionRequest { revision: 3 })],
        vec![watch()],
        vec![call(&LeaseKeepAliveRequest { id: 7 }), call(&LeaseTimeToLiveRequest { id: 7, keys: true })],
        vec![call(&LeaseLeasesRequest {}), call(&LeaseRevokeRequest { id: 7 })],
        vec![call(&MemberListRequest::default()), call(&StatusRequest {}), call(&AlarmRequest::default())],
        vec![call(&AuthenticateRequest { name: "root".into(), password: PASSWORD.into() }), tagged(TOKEN, token)],
        vec![tagged(GET, "/v2/keys/a/%6ceader"), tagged(BASIC_AUTH, "Basic cm9vdDpzZWNyZXQ=")],
        vec![tagged(GET, "/version"), tagged(GET, "/health")],
    ];
    examples.map(pieces::join).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MIB;
    use crate::memory::peak_during;

    #[test]
    fn a_transaction_of_many_empty_operations_is_not_decoded() {
        let txn = TxnRequest { success: vec![RequestOp::default()], ..TxnRequest::default() };
        let txn = framed(&txn.encode_to_vec().repeat(800_000));
        // This starts the endpoint.
        read(b"");
        for body in [[framed(b""), txn.clone()].concat(), txn] {
            let input = tagged(FRAMED + tag_of(TxnRequest::PATH), body);
            let peak = peak_during(|| assert_eq!(read(&input), None));
            assert!(peak < 4 * MIB, "it took {peak} bytes");
        }
    }
}

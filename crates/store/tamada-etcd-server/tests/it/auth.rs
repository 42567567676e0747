//! Tests of passwords and tokens, and of unsupported calls.

use prost::Message;
use tamada_etcd_proto::*;
use tonic::Code;

use crate::caller::GrpcClient;
use crate::store::{EndpointAuth, Store};

async fn with_password(voters: usize) -> Store {
    Store::new(voters, EndpointAuth { password: Some("secret".into()), tls: None }).await
}

fn get_request() -> RangeRequest {
    RangeRequest { key: b"a".to_vec(), ..RangeRequest::default() }
}

fn log_in(name: &str, password: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.into(), password: password.into() }
}

#[track_caller]
fn refused<T: std::fmt::Debug>(answer: Result<T, tonic::Status>, code: Code, text: &str) {
    let status = answer.expect_err("it is refused");
    assert_eq!((status.code(), status.message()), (code, text));
}

#[tokio::test]
async fn every_voter_accepts_a_token() {
    let store = with_password(3).await;
    let token = store.client(0).await.send(log_in("anybody", "secret")).await.expect("the right password").token;
    for index in 0..3 {
        store.client(index).await.with("token", &token).send(get_request()).await.expect("the read is allowed");
        // Clients behind a gateway send the token in this header.
        store.client(index).await.with("authorization", &token).send(get_request()).await.expect("the read is allowed");
    }
}

#[tokio::test]
async fn bad_credentials_get_etcds_errors() {
    let store = with_password(1).await;
    let anonymous = store.client(0).await;
    refused(anonymous.send(get_request()).await, Code::InvalidArgument, "etcdserver: user name is empty");
    let bad_token = store.client(0).await.with("token", "1900000000.abcdef");
    refused(bad_token.send(get_request()).await, Code::Unauthenticated, "etcdserver: invalid auth token");
    refused(anonymous.send(log_in("", "secret")).await, Code::InvalidArgument, "etcdserver: user name is empty");
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    refused(anonymous.send(log_in("root", "guess")).await, Code::InvalidArgument, wrong);
}

/// `Authenticate` is the only exception.
#[tokio::test]
async fn every_call_requires_authentication() {
    async fn assert_rejected<C: Call>(anonymous: &GrpcClient, request: C)
    where
        C::Answer: std::fmt::Debug,
    {
        refused(anonymous.send(request).await, Code::InvalidArgument, "etcdserver: user name is empty");
    }
    let store = with_password(1).await;
    let anonymous = store.client(0).await;
    assert_rejected(&anonymous, get_request()).await;
    assert_rejected(&anonymous, PutRequest::default()).await;
    assert_rejected(&anonymous, DeleteRangeRequest::default()).await;
    assert_rejected(&anonymous, TxnRequest::default()).await;
    assert_rejected(&anonymous, CompactionRequest::default()).await;
    assert_rejected(&anonymous, LeaseGrantRequest::default()).await;
    assert_rejected(&anonymous, LeaseRevokeRequest::default()).await;
    assert_rejected(&anonymous, LeaseKeepAliveRequest::default()).await;
    assert_rejected(&anonymous, LeaseTimeToLiveRequest::default()).await;
    assert_rejected(&anonymous, LeaseLeasesRequest::default()).await;
    assert_rejected(&anonymous, MemberListRequest::default()).await;
    assert_rejected(&anonymous, AlarmRequest::default()).await;
    assert_rejected(&anonymous, StatusRequest::default()).await;
    let requests = futures_util::stream::iter([WatchRequest::default()]);
    let watch = anonymous.open_stream::<_, WatchResponse>(WATCH_PATH, requests).await.map(|_| ());
    refused(watch, Code::InvalidArgument, "etcdserver: user name is empty");
}

#[tokio::test]
async fn login_without_password_reports_auth_disabled() {
    let store = Store::single_voter().await;
    let caller = store.client(0).await;
    let reason = "etcdserver: authentication is not enabled";
    refused(caller.send(log_in("root", "secret")).await, Code::FailedPrecondition, reason);
    caller.with("token", "stale").send(get_request()).await.expect("the read is allowed");
}

#[derive(Clone, PartialEq, Message)]
struct Nothing {}

#[tokio::test]
async fn unsupported_calls_return_unimplemented() {
    let store = Store::single_voter().await;
    let caller = store.client(0).await;
    for path in [
        "/etcdserverpb.Auth/AuthStatus",
        "/etcdserverpb.Auth/UserAdd",
        "/etcdserverpb.Cluster/MemberAdd",
        "/etcdserverpb.Cluster/MemberRemove",
        "/etcdserverpb.Maintenance/Defragment",
        "/etcdserverpb.Maintenance/Hash",
        "/etcdserverpb.Maintenance/HashKV",
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Maintenance/MoveLeader",
        "/v3electionpb.Election/Campaign",
        "/v3lockpb.Lock/Lock",
    ] {
        let status = caller.send_to::<_, Nothing>(path, Nothing {}).await.expect_err("it is refused");
        assert_eq!(status.code(), Code::Unimplemented, "{path}");
        assert!(status.message().contains(path) && status.message().contains("not supported"), "{status}");
    }
}

#[tokio::test]
async fn a_login_has_at_most_4_kib() {
    let store = with_password(1).await;
    let client = store.client(0).await;
    client.send(log_in(&"x".repeat(4000), "secret")).await.expect("it fits");
    let status = client.send(log_in(&"x".repeat(4096), "secret")).await.expect_err("it is too long");
    assert_eq!(status.code(), Code::OutOfRange);
}

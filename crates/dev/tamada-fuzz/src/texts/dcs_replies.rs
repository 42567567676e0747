//! The HTTP replies of Consul and of etcd's v2 API, and etcd's metrics.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_dcs::local_state::Keys;
use tamada_dcs_backends::etcd_shared::discovery::client_urls;
use tamada_dcs_backends::etcd3::quota;
use tamada_dcs_backends::http::{Bytes, Endpoint, HeaderName, HeaderValue, Response, Verdict};
use tamada_dcs_backends::readers::{self, Access, Api, Outcome, Range, Rollback};
use tamada_net::tls::ClientOptions;

use super::Reader::{self, Text};
use super::{beginnings, owned, reads_back};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes, and the reply is held a few times.
pub const MEMORY_LIMIT: usize = 48 * MIB;

pub(super) const READERS: &[Reader] = &[
    Text(|text| response(text).is_some_and(consul_listing), || owned(&[CONSUL_KEYS, "404\nx-consul-index: 9\n\n"])),
    Text(|text| response(text).is_some_and(consul_transaction), || owned(&CONSUL_TRANSACTIONS)),
    Text(consul_minimum_ttl, || owned(&["Invalid Session TTL '5000000000', must be between [1m10.5s=24h0m0s]"])),
    Text(|text| response(text).is_some_and(etcd_keys), etcd_replies),
    Text(etcd_member, || owned(&[r#"{"id":"8e9e","clientURLs":["http://10.0.0.1:2379","https://[fd00::1]"]}"#])),
    Text(|text| quota::percent(text).is_some(), || owned(&[ETCD_METRICS])),
];

/// A line with the status, lines with headers, an empty line, and the body.
fn response(text: &str) -> Option<Response> {
    let (head, body) = text.split_once("\n\n")?;
    let mut lines = head.lines();
    let header = |line: &str| {
        let (name, value) = line.split_once(": ")?;
        HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok())
    };
    Some(Response {
        endpoint: Endpoint::parse("http://dcs.invalid")?,
        status: lines.next()?.parse().ok()?,
        headers: lines.take(100).filter_map(header).collect(),
        body: Bytes::from(body.to_owned()),
    })
}

/// A reply that ends early must not pass for one with fewer keys, such as a cluster without a leader.
#[track_caller]
fn assert_parts_are_refused(whole: &Response, is_accepted: impl Fn(&Response) -> bool) {
    for part in beginnings(whole.text().trim_end()) {
        assert!(!is_accepted(&Response { body: whole.body.slice(..part.len()), ..whole.clone() }), "{part}");
    }
}

fn body(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

const CONSUL_KEYS: &str = r#"200
x-consul-index: 42

[{"Key":"service/main/leader","Value":"bjE=","Session":"adf4238a","ModifyIndex":40},
{"Key":"service/main/sync","Value":null,"ModifyIndex":42},{"Key":"service/main2/config","Value":"e30=","ModifyIndex":7}]"#;

/// A listing has every key of this cluster that the reply has, and no other.
fn consul_listing(response: Response) -> bool {
    const PREFIX: &str = "service/main/";
    let api = Api::new(Vec::new(), ClientOptions::default(), Access::default(), "consul.token");
    let read = |response: &Response| api.listing(Range::Prefix(PREFIX), response);
    let Ok(listing) = read(&response) else { return false };
    assert!(response.header("x-consul-index").is_some(), "the reply may be a proxy's");
    if response.status != 404 {
        assert_eq!(response.status, 200);
        let sent = body(&response);
        let keys = sent.as_array().unwrap().iter().map(|entry| entry["Key"].as_str().unwrap());
        assert!(keys.filter(|key| key.starts_with(PREFIX)).eq(listing.entries.iter().map(|entry| entry.key.as_str())));
        assert_parts_are_refused(&response, |part| read(part).is_ok());
    }
    true
}

const CONSUL_TRANSACTIONS: [&str; 5] = [
    concat!("200\n\n", r#"{"Results":[{"KV":{"Key":"a","ModifyIndex":43}}],"Errors":null}"#),
    concat!("409\n\n", r#"{"Errors":[{"OpIndex":0,"What":"index 4 != 3"},{"OpIndex":1,"What":"invalid session"}]}"#),
    concat!("409\n\n", r#"{"Errors":[{"OpIndex":1,"What":"failed to lock key \"a\" due to lock delay"}]}"#),
    "500\n\nNo cluster leader",
    "429\nretry-after: 1\n\nrate limit exceeded",
];

fn consul_transaction(response: Response) -> bool {
    match readers::classify(&response) {
        Verdict::RetryAfter { .. } => assert_eq!(response.status, 429),
        Verdict::NextEndpoint { maybe_applied, .. } => assert!(maybe_applied || response.text().contains("No ")),
        Verdict::Accept if response.status == 200 => {
            if readers::last_index(&response).is_err() {
                return false;
            }
            assert_parts_are_refused(&response, |part| readers::last_index(part).is_ok());
        }
        Verdict::Accept => {
            let (sent, reply) = (json!([{"KV": {"Verb": "check-index"}}, {"KV": {"Verb": "lock"}}]), body(&response));
            let Some(cause) = readers::rollback(&sent, &reply) else { return false };
            let names_check = reply["Errors"].as_array().unwrap().iter().any(|error| error["OpIndex"] == 0);
            assert!(cause != Rollback::CheckFailed || names_check, "another failure is taken for a conflict");
        }
    }
    true
}

/// The TTL is multiplied, and added to the clock.
fn consul_minimum_ttl(text: &str) -> bool {
    assert!(readers::minimum_ttl(text) <= Some(Duration::from_secs(24 * 3600)));
    reads_back(text, readers::minimum_ttl, |ttl| format!("Invalid Session TTL [{}ms=24h]", ttl.as_millis()))
}

const ETCD_TREE: &str = r#"{"action":"get","node":{"key":"/service/main","dir":true,"nodes":[
{"key":"/service/main/leader","value":"a","expiration":"2030-01-01T00:00:00Z","ttl":30,"modifiedIndex":40},
{"key":"/service/main/members","dir":true,"nodes":[{"key":"/service/main/members/a","value":"{}","modifiedIndex":7}]}]}}"#;
const ETCD_EVENT: &str = r#"{"action":"expire","node":{"key":"/service/main/leader","modifiedIndex":43},
"prevNode":{"key":"/service/main/leader","value":"a","modifiedIndex":40}}"#;
const ETCD_METRICS: &str = "etcd_mvcc_db_total_size_in_bytes 20480\netcd_server_quota_backend_bytes 2.147483648e+09\n";

fn etcd_replies() -> Vec<String> {
    let replies = [
        (200, ETCD_TREE),
        (200, ETCD_EVENT),
        (412, r#"{"errorCode":101,"message":"Compare failed","cause":"[a != b]","index":42}"#),
        (400, r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared"}"#),
        (200, r#"{"health":"true"}"#),
    ];
    let headers = "x-etcd-cluster-id: cdf818194e3a8c32\nx-etcd-index: 42\nx-raft-term: 2";
    replies.map(|(status, body)| format!("{status}\n{headers}\n\n{body}")).into()
}

fn etcd_keys(response: Response) -> bool {
    assert!(readers::header(&response).revision >= 0);
    let Ok(outcome) = readers::outcome(&response) else { return readers::without_v2(&response).is_some() };
    assert!(response.header("x-etcd-cluster-id").is_some(), "the reply may be a proxy's");
    assert_eq!(matches!(outcome, Outcome::Event(_)), (200..300).contains(&response.status));
    assert!(response.status < 500, "a write that may have been applied is taken for a conflict");
    let nodes = outcome.nodes();
    for item in outcome.items(&Keys::new("/service/main")) {
        let key = Some(format!("/service/main/{}", item.key));
        assert!(nodes.iter().any(|node| node.key == key), "{key:?} is of another cluster");
    }
    assert_parts_are_refused(&response, |part| readers::outcome(part).is_ok());
    true
}

fn etcd_member(text: &str) -> bool {
    client_urls(&serde_json::from_str(text).unwrap_or_default()).count() > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_directories_do_not_multiply_a_reply() {
        let (open, close) = (r#"{"nodes":["#.repeat(60), "]}".repeat(60));
        let tree = format!(r#"{open}{{"a":[{}0]}}{close}"#, "[0],".repeat(10_000));
        let reply = response(&format!("200\nx-etcd-cluster-id: 1\n\n{{\"node\":{tree}}}")).unwrap();
        let peak = crate::memory::peak_during(|| assert!(readers::outcome(&reply).is_ok()));
        assert!(peak < MEMORY_LIMIT / 2, "{peak} bytes");
    }
}

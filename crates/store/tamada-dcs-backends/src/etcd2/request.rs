//! Builds the requests of `/v2/keys`. Keys are absolute.
//!
//! Every write may be repeated: it is conditional, or writing it twice has the same result.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tamada_dcs::kv::Precondition;
use tamada_model::KeyVersion;

use crate::http::header::CONTENT_TYPE;
use crate::http::{HeaderValue, Method, Repeat, Request};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// Reads one key with a quorum.
pub fn get(key: &[u8]) -> Request {
    Request::get(path(key, &["quorum=true".into()]))
}

pub fn list(directory: &[u8]) -> Request {
    Request::get(path(directory, &["recursive=true".into(), "quorum=true".into()]))
}

/// Waits for the first event below the directory that is newer than `index`.
pub fn wait(directory: &[u8], index: i64) -> Request {
    let from = format!("waitIndex={}", index.saturating_add(1));
    Request::get(path(directory, &["recursive=true".into(), "wait=true".into(), from]))
}

/// What a write compares.
#[derive(Clone, Copy)]
pub struct Compare<'a> {
    pub precondition: &'a Precondition,
    /// Versions start again when etcd loses its data, so writes of the lock also compare its value.
    pub value: Option<&'a [u8]>,
}

impl<'a> From<&'a Precondition> for Compare<'a> {
    fn from(precondition: &'a Precondition) -> Self {
        Self { precondition, value: None }
    }
}

pub fn put(key: &[u8], value: &[u8], ttl: Option<Duration>, compare: Compare<'_>) -> Request {
    let mut query = compare.parameters();
    query.extend(ttl.map(|ttl| format!("ttl={}", ttl.as_secs())));
    let body = format!("value={}", percent_encode(value, ESCAPED));
    Request::write(Method::PUT, path(key, &query), body, Repeat::Allowed)
        .header(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))
}

pub fn delete(key: &[u8], compare: Compare<'_>) -> Request {
    Request::write(Method::DELETE, path(key, &compare.parameters()), "", Repeat::Allowed)
}

pub fn delete_directory(directory: &[u8]) -> Request {
    Request::write(Method::DELETE, path(directory, &["recursive=true".into()]), "", Repeat::Allowed)
}

impl Compare<'_> {
    fn parameters(self) -> Vec<String> {
        let version = match self.precondition {
            Precondition::None => None,
            Precondition::Absent => Some("prevExist=false".to_owned()),
            Precondition::Version(version) => Some(format!("prevIndex={}", index(version))),
        };
        // etcd rejects an empty `prevValue`.
        let value = self.value.filter(|value| !value.is_empty());
        version.into_iter().chain(value.map(|value| format!("prevValue={}", percent_encode(value, ESCAPED)))).collect()
    }
}

/// A version that is no index matches no key. It must not become 0, with which etcd compares nothing.
pub fn index(version: &KeyVersion) -> i64 {
    version.as_str().parse().ok().filter(|index| *index > 0).unwrap_or(i64::MAX)
}

fn path(key: &[u8], query: &[String]) -> String {
    let separator = if query.is_empty() { "" } else { "?" };
    format!("/v2/keys{}{separator}{}", percent_encode(key, ESCAPED), query.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conditional_write_never_becomes_unconditional() {
        for version in ["0", "", "-1", "x&y"] {
            let precondition = Precondition::Version(KeyVersion::new(version));
            assert_eq!(delete(b"/k", (&precondition).into()).path, format!("/v2/keys/k?prevIndex={}", i64::MAX));
        }
    }
}

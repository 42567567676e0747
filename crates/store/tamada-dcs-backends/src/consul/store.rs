//! Reads of Consul's KV store, and blocking queries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_model::{ConsulConsistency, KeyVersion};
use tamada_os::clock::Deadline;

use crate::consul::api::{Api, json, malformed, refuses_name};
use crate::http::Response;

/// Without this, a deposed Raft leader could answer from its old state.
const CONSISTENT: &str = "consistent";
/// Keeps a server that answers blocking queries at once from causing a busy loop.
const PAUSE_WITHOUT_PROGRESS: Duration = Duration::from_millis(50);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The full name, without a leading slash.
    pub key: String,
    pub value: Vec<u8>,
    /// Consul's `ModifyIndex`.
    pub index: u64,
    pub session: Option<String>,
}

/// The response to a read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    pub entries: Vec<Entry>,
    /// The index of the last change to these keys, including deletions that Consul still remembers.
    pub index: u64,
}

#[derive(Clone, Copy)]
pub enum Range<'a> {
    Key(&'a str),
    Prefix(&'a str),
}

impl Listing {
    pub fn find(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.key == key)
    }
}

impl<'a> Range<'a> {
    fn name(self) -> &'a str {
        match self {
            Self::Key(name) | Self::Prefix(name) => name,
        }
    }

    fn contains(self, key: &str) -> bool {
        match self {
            Self::Key(name) => key == name,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// The narrowest range that includes this one, and whose name Consul 1.21.5 accepts in a path. That release
    /// refuses the colons of an IPv6 address, but only there: it lists such keys, and writes them in a transaction.
    fn with_plain_name(self) -> Self {
        let is_unusual = |c: char| !c.is_ascii_alphanumeric() && !",_./-?&=".contains(c);
        self.name().split_once(is_unusual).map_or(self, |(plain, _)| Self::Prefix(plain))
    }

    fn permission(self) -> String {
        match self {
            Self::Key(key) => format!("read access to the key \"{key}\""),
            // Consul denies a listing only with `enable_key_list_policy`, and `read` is not enough then.
            Self::Prefix(prefix) => format!("list access to the keys under \"{prefix}\""),
        }
    }

    fn path_and_query(self) -> (String, Vec<&'a str>) {
        let query = match self {
            Self::Key(_) => Vec::new(),
            Self::Prefix(_) => vec!["recurse"],
        };
        (format!("kv/{}", self.name()), query)
    }
}

impl Api {
    /// A linearizable read. A read by prefix omits the keys that the token may not read.
    pub async fn read(&self, range: Range<'_>, deadline: Deadline) -> Result<Listing, DcsError> {
        loop {
            let is_restricted = self.restricts_names.load(Ordering::Relaxed);
            let (path, mut query) = self.requested(range).path_and_query();
            query.push(CONSISTENT);
            let response = self.get(&path, &query, deadline).await?;
            if is_restricted || !refuses_name(&response) {
                return self.listing(range, &response);
            }
            self.restricts_names.store(true, Ordering::Relaxed);
        }
    }

    pub async fn read_key(&self, key: &str, deadline: Deadline) -> Result<Option<Entry>, DcsError> {
        Ok(self.read(Range::Key(key), deadline).await?.entries.pop())
    }

    /// The first `limit` names that start with `prefix`.
    pub async fn key_names(&self, prefix: &str, limit: u16, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let response = self.get(&format!("kv/{prefix}"), &["keys"], deadline).await?;
        let names = self.array(Range::Prefix(prefix), &response)?;
        Ok(names.iter().filter_map(Value::as_str).take(limit.into()).map(str::to_owned).collect())
    }

    /// A blocking query: returns when the keys may have changed since `previous`, or after `wait`.
    ///
    /// The next query must use the index of this result even if it is lower, as it is after a restore. Consul would not
    /// report any change below the old index.
    pub async fn read_after(
        &self,
        range: Range<'_>,
        previous: &Listing,
        consistency: ConsulConsistency,
        wait: Duration,
    ) -> Result<Listing, DcsError> {
        let (path, mut query) = self.requested(range).path_and_query();
        // Index 0 would not block.
        let blocking = format!("index={}&wait={}ms", previous.index.max(1), wait.as_millis());
        query.push(&blocking);
        query.extend(match consistency {
            ConsulConsistency::Default => None,
            ConsulConsistency::Consistent => Some(CONSISTENT),
            ConsulConsistency::Stale => Some("stale"),
        });
        let listing = self.listing(range, &self.long_poll(&path, &query, Deadline::after(wait * 2)).await?)?;
        if listing == *previous {
            tokio::time::sleep(PAUSE_WITHOUT_PROGRESS).await;
        }
        Ok(listing)
    }

    fn requested<'a>(&self, range: Range<'a>) -> Range<'a> {
        if self.restricts_names.load(Ordering::Relaxed) { range.with_plain_name() } else { range }
    }

    pub fn listing(&self, range: Range<'_>, response: &Response) -> Result<Listing, DcsError> {
        let entries = self.array(self.requested(range), response)?;
        let is_wanted = |found: &Option<Entry>| found.as_ref().is_none_or(|found| range.contains(&found.key));
        let entries = entries.iter().map(entry).filter(is_wanted).collect::<Option<_>>();
        // The header also distinguishes "no such key" from the 404 of a proxy or of another server.
        let index = response.header("x-consul-index").and_then(|index| index.parse().ok());
        entries.zip(index).map(|(entries, index)| Listing { entries, index }).ok_or_else(|| malformed(response))
    }

    fn array(&self, range: Range<'_>, response: &Response) -> Result<Vec<Value>, DcsError> {
        match response.status {
            404 => Ok(Vec::new()),
            200 => match json(response)? {
                Value::Array(values) => Ok(values),
                _ => Err(malformed(response)),
            },
            _ => Err(self.rejection(response, &range.permission())),
        }
    }
}

fn entry(object: &Value) -> Option<Entry> {
    Some(Entry {
        key: object["Key"].as_str()?.to_owned(),
        value: STANDARD.decode(object["Value"].as_str().unwrap_or_default()).ok()?,
        index: object["ModifyIndex"].as_u64()?,
        session: object["Session"].as_str().filter(|id| !id.is_empty()).map(str::to_owned),
    })
}

/// A version that is not a number becomes an index that no key has.
pub fn index(version: &KeyVersion) -> u64 {
    version.as_str().parse().unwrap_or(0)
}

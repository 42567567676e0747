//! Transactions (`/v1/txn`), through which every key is written: checks, then writes, all or nothing.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tamada_dcs::DcsError;
use tamada_os::clock::Deadline;

use crate::consul::api::{Api, json, malformed};
use crate::consul::store::Entry;
use crate::http::{ApiError, Response};

/// Patroni's sessions have a lock-delay of 1 ms, and Tamada's have none.
const FIRST_LOCK_DELAY_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_LOCK_DELAY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Txn {
    operations: Vec<Value>,
}

/// How Consul has answered a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// With the index of the last key that was written. Consul reports none for a deletion.
    Applied(u64),
    CheckFailed,
    /// The session of a [`Txn::lock`] has ended.
    SessionLost,
}

pub struct Commit {
    pub outcome: Outcome,
    /// Another attempt of the transaction may have been applied, or may still be.
    pub maybe_applied_earlier: bool,
}

impl Commit {
    pub fn maybe_applied(&self) -> bool {
        self.maybe_applied_earlier || matches!(self.outcome, Outcome::Applied(_))
    }
}

impl Txn {
    pub fn if_absent(self, key: &str) -> Self {
        self.with(json!({"Verb": "check-not-exists", "Key": key}))
    }

    pub fn if_at(self, key: &str, index: u64) -> Self {
        self.with(json!({"Verb": "check-index", "Key": key, "Index": index}))
    }

    /// The session is compared too, because a Consul that has lost its data uses the same indexes again.
    pub fn if_unchanged(self, key: &str, found: Option<&Entry>) -> Self {
        let Some(entry) = found else { return self.if_absent(key) };
        let txn = self.if_at(key, entry.index);
        match &entry.session {
            Some(session) => txn.with(json!({"Verb": "check-session", "Key": key, "Session": session})),
            None => txn,
        }
    }

    /// The key is deleted first, so that it always gets a new index. Newer versions of Consul skip a write that changes
    /// nothing, and a delayed write for the old index would then still succeed.
    pub fn set(self, key: &str, value: impl AsRef<[u8]>) -> Self {
        self.delete(key).with(json!({"Verb": "set", "Key": key, "Value": STANDARD.encode(value)}))
    }

    /// Writes the key under `session`, whichever session holds it now. Consul's own condition would be of no use: it
    /// also lets a session take a key that has none.
    pub fn lock(self, key: &str, value: impl AsRef<[u8]>, session: &str) -> Self {
        self.delete(key).with(json!({"Verb": "lock", "Key": key, "Value": STANDARD.encode(value), "Session": session}))
    }

    pub fn delete(self, key: &str) -> Self {
        self.with(json!({"Verb": "delete", "Key": key}))
    }

    pub fn delete_tree(self, prefix: &str) -> Self {
        self.with(json!({"Verb": "delete-tree", "Key": prefix}))
    }

    fn with(mut self, operation: Value) -> Self {
        self.operations.push(json!({"KV": operation}));
        self
    }
}

/// Why Consul has rolled a transaction back, the most important first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rollback {
    Denied(String),
    CheckFailed,
    SessionLost,
    LockDelay(String),
    Other(String),
}

impl Api {
    /// Waits out a lock-delay, as far as the deadline allows.
    pub async fn commit(&self, txn: Txn, deadline: Deadline) -> Result<Commit, ApiError> {
        let body = Value::Array(txn.operations);
        let (mut maybe_applied_earlier, mut pause) = (false, FIRST_LOCK_DELAY_PAUSE);
        loop {
            let answer = self.put("txn", Some(&body), |_| false, deadline).await;
            let answer = answer.map_err(|error| error.after_write(maybe_applied_earlier))?;
            maybe_applied_earlier |= answer.maybe_applied_earlier;
            let response = &answer.response;
            let permission = || format!("write access to the key {}", body[0]["KV"]["Key"]);
            let error = match response.status {
                200 => {
                    let index = last_index(response).map_err(|error| ApiError::from(error).after_write(true))?;
                    return Ok(Commit { outcome: Outcome::Applied(index), maybe_applied_earlier });
                }
                409 => match json(response).ok().and_then(|reply| rollback(&body, &reply)) {
                    Some(Rollback::CheckFailed) => {
                        return Ok(Commit { outcome: Outcome::CheckFailed, maybe_applied_earlier });
                    }
                    Some(Rollback::SessionLost) => {
                        return Ok(Commit { outcome: Outcome::SessionLost, maybe_applied_earlier });
                    }
                    Some(Rollback::LockDelay(_)) if pause * 2 < deadline.left() => {
                        tokio::time::sleep(pause).await;
                        pause = (pause * 2).min(LONGEST_LOCK_DELAY_PAUSE);
                        continue;
                    }
                    Some(Rollback::LockDelay(reason)) => DcsError::unreachable(format!("Consul {reason}")),
                    Some(Rollback::Denied(reason)) => self.denied(&response.endpoint, &reason, &permission()),
                    Some(Rollback::Other(reason)) => DcsError::refused(format!("Consul rejects the write: {reason}")),
                    None => malformed(response),
                },
                _ => self.rejection(response, &permission()),
            };
            return Err(ApiError::from(error).after_write(maybe_applied_earlier));
        }
    }
}

pub fn last_index(response: &Response) -> Result<u64, DcsError> {
    let reply = json(response)?;
    let results = reply.get("Results").ok_or_else(|| malformed(response))?;
    Ok(results.as_array().and_then(|results| results.last()?["KV"]["ModifyIndex"].as_u64()).unwrap_or(0))
}

pub fn rollback(operations: &Value, reply: &Value) -> Option<Rollback> {
    let classify = |error: &Value| {
        let reason = error["What"].as_str()?.to_owned();
        let verb = operations[usize::try_from(error["OpIndex"].as_u64()?).ok()?]["KV"]["Verb"].as_str()?;
        Some(if reason.starts_with("Permission denied") {
            Rollback::Denied(reason)
        } else if verb.starts_with("check-") {
            Rollback::CheckFailed
        } else if reason.starts_with("invalid session") {
            Rollback::SessionLost
        } else if reason.ends_with("due to lock delay") {
            Rollback::LockDelay(reason)
        } else {
            Rollback::Other(reason)
        })
    };
    reply["Errors"].as_array()?.iter().filter_map(classify).min()
}

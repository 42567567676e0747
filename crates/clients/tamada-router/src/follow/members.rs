//! Reads the DCS through the members, for a router that has no access of its own.
//!
//! A member reads the DCS after the request has arrived, and says so. Each such answer is therefore at least as new as the
//! previous one, whichever members gave them. Any other answer only tells where the members are.

mod address_book;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde_json::Value;
use tamada_api::client::{CallError, Client};
use tamada_api::routes;
use tamada_os::locked;
use tamada_wire::rest::{MemberStatus, TopologyDocument};

use self::address_book::AddressBook;
pub use self::address_book::KnownMembers;
use super::check::{base_url, is_same_scope};
use super::source::Reading;

/// The next member is asked too if the previous one has not answered within this time.
const NEXT_AFTER: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = routes::Topology::ROUTE.timeout;

pub struct Members {
    client: Client,
    scope: String,
    book: Mutex<AddressBook>,
}

/// Why an address gave no answer that the router can use.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// It may work later.
    #[error("{0}")]
    NoResponse(String),
    /// The address, `scope` or a certificate is wrong.
    #[error("{0}")]
    Mismatch(String),
}

impl Members {
    pub fn new(client: Client, scope: &str) -> Self {
        Self { client, scope: scope.to_owned(), book: Mutex::default() }
    }

    /// An empty list is ignored: a change to the DCS needs a restart.
    pub fn configure(&self, urls: &[String], data_dir: Option<&PathBuf>) {
        if !urls.is_empty() {
            let urls = urls.iter().map(|url| base_url(url).to_owned()).collect();
            locked(&self.book).configure(&self.scope, urls, data_dir);
        }
    }

    pub async fn read(&self) -> Reading {
        let reading = self.ask_in_turn().await;
        if let Reading::Current(document) | Reading::Outdated(document) = &reading {
            locked(&self.book).learn(document);
        }
        reading
    }

    async fn ask_in_turn(&self) -> Reading {
        let mut urls = locked(&self.book).urls().into_iter();
        let (mut requests, mut errors) = (FuturesUnordered::new(), Vec::new());
        let mut outdated: Option<TopologyDocument> = None;
        loop {
            requests.extend(urls.next().map(|url| async move { (self.ask_known(&url).await, url) }));
            let answer = tokio::select! {
                biased;
                answer = requests.next() => answer,
                () = tokio::time::sleep(NEXT_AFTER), if urls.len() > 0 => continue,
            };
            match answer {
                Some((Ok(document), url)) if document.is_current => {
                    locked(&self.book).prefer(url);
                    return Reading::Current(document);
                }
                Some((Ok(mut document), _)) => {
                    let merged = outdated.get_or_insert_with(|| document.clone());
                    document.members.append(&mut merged.members);
                    merged.members = document.members;
                }
                Some((Err(error), url)) => errors.push(format!("{url}: {error}")),
                None => break,
            }
        }
        errors.sort();
        outdated.map_or_else(|| Reading::NoMember(errors.join("; ")), Reading::Outdated)
    }

    async fn ask_known(&self, url: &str) -> Result<TopologyDocument, MemberError> {
        let document = ask(&self.client, &self.scope, url).await?;
        locked(&self.book).check_identity(url, document.system_id).map_err(MemberError::Mismatch)?;
        Ok(document)
    }
}

/// Asks each address once, as the router would.
pub async fn try_members(client: &Client, scope: &str, urls: &[String]) -> Vec<Result<(), MemberError>> {
    join_all(urls.iter().map(|url| async { ask(client, scope, base_url(url)).await.map(drop) })).await
}

async fn ask(client: &Client, scope: &str, url: &str) -> Result<TopologyDocument, MemberError> {
    let (status, body) = get(client, &format!("{url}{}", routes::Topology::ROUTE.path)).await?;
    let document = match TopologyDocument::parse(&body) {
        None if MemberStatus::of(&body).scope.is_some() => {
            let (_, cluster) = get(client, &format!("{url}{}", routes::Cluster::ROUTE.path)).await?;
            TopologyDocument::parse_legacy(&body, &cluster)
        }
        document => document,
    };
    match document {
        Some(document) if is_same_scope(&document.scope, scope) => Ok(document),
        Some(other) => Err(MemberError::Mismatch(format!("it is in the cluster {}, not {scope}", other.scope))),
        None => Err(MemberError::Mismatch(format!("it is not a member's REST API (HTTP status {status})"))),
    }
}

async fn get(client: &Client, url: &str) -> Result<(u16, Value), MemberError> {
    match client.poll(url, TIMEOUT).await {
        Ok(response) => Ok((response.status, serde_json::from_slice(&response.body).unwrap_or_default())),
        Err(CallError::Impossible(error)) => Err(MemberError::Mismatch(error)),
        Err(CallError::Unreachable(detail)) if detail.cause.is_some() => Err(MemberError::Mismatch(detail.text)),
        Err(error @ (CallError::Unreachable(_) | CallError::Unanswered(_))) => {
            Err(MemberError::NoResponse(error.to_string()))
        }
    }
}

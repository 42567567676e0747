//! Watches the cluster's objects and pods, and sends a notification when a key changes or the lock expires.
//!
//! A watch that the server ends is resumed at its last revision. After any other end, such as 410 Gone for a revision
//! that the server no longer has, the next watch starts with a new list.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_dcs::kv::WatchOps;
use tamada_dcs::notify::{ChangeSender, KeyEvent};
use tamada_model::{KeyVersion, Mono};
use tamada_os::clock::mono;
use tamada_wire::keys::RENEWAL;
use tracing::debug;

use crate::http::{Deadline, Lines, Request};
use crate::kubernetes::api;
use crate::kubernetes::backend::{Collection, Kubernetes, no_revision};
use crate::kubernetes::object::{self, Object};

/// The server is asked to end each watch after this time.
const WATCH_DURATION: Duration = Duration::from_secs(300);

/// One open watch.
struct Stream {
    collection: Collection,
    lines: Lines,
    opened_at: Mono,
    /// The revision of the last event, or of the list before the first.
    delivered: u64,
    /// The same, or a later one that a bookmark has confirmed.
    resume_at: u64,
}

type Versions = BTreeMap<String, KeyVersion>;

impl WatchOps for Kubernetes {
    async fn watch(&self, sender: &ChangeSender) {
        let Err(reason) = self.watch_all(sender).await;
        self.state().pod_freshness.is_watched = false;
        debug!("watch ended: {reason}");
    }
}

impl Kubernetes {
    async fn watch_all(&self, sender: &ChangeSender) -> Result<Infallible, DcsError> {
        let deadline = self.request_deadline();
        self.bypass.discover(&self.api, deadline).await;
        let open_pods = async {
            if self.names.has_members { self.list_and_open(Collection::Pods).await.map(Some) } else { Ok(None) }
        };
        let (objects, pods) = tokio::try_join!(self.list_and_open(Collection::Objects), open_pods)?;
        self.state().pod_freshness.is_watched = true;
        let follow_pods = async {
            match pods {
                Some(pods) => self.follow(pods).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = self.follow(objects) => ended,
            ended = follow_pods => ended,
            never = self.announce(sender) => Ok(never),
            never = self.keep_discovering() => Ok(never),
        }
    }

    /// Compares the keys after each change of the caches, and at the moment at which the lock expires.
    async fn announce(&self, sender: &ChangeSender) -> Infallible {
        let (mut known, mut expires_at) = self.versions();
        sender.notify();
        loop {
            match expires_at {
                Some(at) => drop(tokio::time::timeout(mono().until(at), self.updated.notified()).await),
                None => self.updated.notified().await,
            }
            let renewal = self.item(&self.state(), RENEWAL);
            renewal.inspect(|renewal| sender.saw_renewal(&renewal.value));
            let current;
            (current, expires_at) = self.versions();
            sender.handle_relative(&self.local, events(&known, &current));
            known = current;
        }
    }

    /// The version of each key, and when the lock expires.
    fn versions(&self) -> (Versions, Option<Mono>) {
        let (state, now) = (self.state(), mono());
        let versions = self.items(&state, now).into_iter().map(|item| (item.key, item.version)).collect();
        (versions, state.lock.held(now).map(|lock| lock.expires_at))
    }

    async fn keep_discovering(&self) -> Infallible {
        loop {
            self.bypass.wait_until_due().await;
            self.bypass.discover(&self.api, self.request_deadline()).await;
        }
    }

    async fn list_and_open(&self, collection: Collection) -> Result<Stream, DcsError> {
        let revision = self.refresh(collection, self.request_deadline()).await?;
        let lines = self.open_watch(collection, revision).await?;
        Ok(Stream { collection, lines, opened_at: mono(), delivered: revision, resume_at: revision })
    }

    async fn open_watch(&self, collection: Collection, revision: u64) -> Result<Lines, DcsError> {
        let seconds = WATCH_DURATION.as_secs();
        let query = format!("&watch=true&allowWatchBookmarks=true&resourceVersion={revision}&timeoutSeconds={seconds}");
        let request = match collection {
            Collection::Objects => Request::get(self.names.selection_path(self.names.resource) + &query),
            Collection::Pods => api::watch_metadata(self.names.selection_path("pods") + &query),
        };
        self.api.stream(request, self.request_deadline()).await
    }

    /// Applies the events. A watch can hang without an error, which shows when it does not deliver a change that a
    /// read or a write has seen.
    async fn follow(&self, mut stream: Stream) -> Result<Infallible, DcsError> {
        let ended = |reason: &str| Err(DcsError::unreachable(reason.to_owned()));
        let (mut awaited, mut check_at) = (0, self.request_deadline());
        loop {
            let next = stream.lines.next(Deadline::after(WATCH_DURATION * 2));
            match check_at.limit(next).await.transpose()? {
                Some(Some(line)) => self.apply_event(&mut stream, &line)?,
                // The caller pauses before it starts again.
                Some(None) if mono().since(stream.opened_at) < WATCH_DURATION / 2 => {
                    return ended("the server closed it");
                }
                Some(None) => {
                    stream.lines = self.open_watch(stream.collection, stream.resume_at).await?;
                    stream.opened_at = mono();
                }
                None if stream.delivered < awaited => return ended("it has missed a change"),
                None if mono().since(stream.opened_at) > WATCH_DURATION * 2 => {
                    return ended("the server did not end it");
                }
                None => {
                    check_at = self.request_deadline();
                    let mut state = self.state();
                    let cache = state.cache(stream.collection);
                    if cache.revision() < stream.delivered {
                        return ended("the server's revision went back");
                    }
                    awaited = cache.last_change();
                }
            }
        }
    }

    fn apply_event(&self, stream: &mut Stream, line: &[u8]) -> Result<(), DcsError> {
        let event: Value = serde_json::from_slice(line).unwrap_or_default();
        let parse = || Object::parse(&event["object"]).ok_or_else(no_revision);
        match event["type"].as_str() {
            Some("ADDED" | "MODIFIED") => {
                let object = parse()?;
                stream.delivered = object.revision;
                self.change_cache(stream.collection, None, |cache| cache.apply_write(object.into()));
            }
            Some("DELETED") => {
                let object = parse()?;
                stream.delivered = object.revision;
                self.change_cache(stream.collection, None, |cache| cache.apply_deletion(&object));
            }
            Some("BOOKMARK") => {}
            Some(_) | None => {
                let message = event["object"]["message"].as_str().unwrap_or("the server sent an unknown event");
                return Err(DcsError::unreachable(message.to_owned()));
            }
        }
        stream.resume_at = object::revision(&event["object"]).ok_or_else(no_revision)?;
        match stream.collection {
            Collection::Pods => self.state().pod_freshness.complete_at = mono(),
            Collection::Objects => {}
        }
        Ok(())
    }

    fn request_deadline(&self) -> Deadline {
        Deadline::after(self.local.times().retry_timeout)
    }
}

fn events<'a>(before: &'a Versions, after: &'a Versions) -> impl Iterator<Item = (&'a str, KeyEvent)> {
    let deleted = before.keys().filter(|key| !after.contains_key(*key)).map(|key| (key.as_str(), KeyEvent::Deleted));
    let written = after.iter().filter_map(|(key, version)| match before.get(key) {
        None => Some((key.as_str(), KeyEvent::Created)),
        Some(previous) => (previous != version).then_some((key.as_str(), KeyEvent::Changed)),
    });
    deleted.chain(written)
}

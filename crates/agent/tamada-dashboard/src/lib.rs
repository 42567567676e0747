//! The dashboard at `/ui`: the files of its page, and the overview of the cluster that the page polls.
//!
//! A request never waits: it gets the latest overview, so any number of tabs costs the cluster as much as one. The
//! overviews come from a thread that starts with the first request and ends soon after the last.

mod actions;
mod cards;
mod collect;
mod events;
mod files;
mod history;
mod incident;
mod member;
mod overview;
mod verdict;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tamada_api::server::DashboardReply;
use tamada_config::Layers;
use tamada_model::{Mono, Report};
use tamada_os::{clock, locked};
use tamada_wire::events::EventList;
use tokio::sync::watch;
use tracing::subscriber::NoSubscriber;

/// The thread ends when no overview was requested for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Dashboard {
    layers: watch::Receiver<Arc<Layers>>,
    reports: watch::Receiver<Arc<Report>>,
    events: watch::Receiver<Arc<EventList>>,
    /// `Some` while the thread runs.
    session: Arc<Mutex<Option<Session>>>,
}

struct Session {
    last_request: Mono,
    overview: Option<Bytes>,
}

impl Dashboard {
    pub fn new(
        layers: watch::Receiver<Arc<Layers>>,
        reports: watch::Receiver<Arc<Report>>,
        events: watch::Receiver<Arc<EventList>>,
    ) -> Self {
        Self { layers, reports, events, session: Arc::default() }
    }

    /// `path` is what follows `/ui/`. Never blocks.
    pub fn get(&self, path: &str) -> DashboardReply {
        if path != "state" {
            return files::get(path);
        }
        match self.latest_overview() {
            Some(body) => DashboardReply::File { content_type: "application/json", body },
            None => DashboardReply::Collecting,
        }
    }

    fn latest_overview(&self) -> Option<Bytes> {
        let (now, mut session) = (clock::now().mono, locked(&self.session));
        if let Some(session) = &mut *session {
            session.last_request = now;
            return session.overview.clone();
        }
        let dashboard = self.clone();
        match std::thread::Builder::new().name("dashboard".into()).spawn(move || dashboard.run()) {
            Ok(_) => *session = Some(Session { last_request: now, overview: None }),
            Err(error) => log_failure(&error),
        }
        None
    }

    fn run(&self) {
        let _end = EndOfSession(self);
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return log_failure(&error),
        };
        // The DCS clients would repeat the agent's own warnings in its log. Their errors are shown on the page.
        let _quiet = tracing::subscriber::set_default(NoSubscriber::default());
        runtime.block_on(async {
            tokio::select! {
                () = collect::run(self) => {}
                () = self.idle() => {}
            }
        });
        // A DNS lookup may still block one of the runtime's threads.
        runtime.shutdown_background();
    }

    async fn idle(&self) {
        loop {
            let deadline = locked(&self.session).as_ref().map(|session| session.last_request + IDLE_TIMEOUT);
            match deadline.map(|deadline| clock::now().mono.until(deadline)) {
                Some(left) if !left.is_zero() => tokio::time::sleep(left).await,
                Some(_) | None => return,
            }
        }
    }

    fn publish(&self, overview: &serde_json::Value) {
        let body = Bytes::from(overview.to_string());
        if let Some(session) = &mut *locked(&self.session) {
            session.overview = Some(body);
        }
    }
}

/// Drops the last overview when the thread ends, also by a panic. The next request starts a new thread.
struct EndOfSession<'a>(&'a Dashboard);

impl Drop for EndOfSession<'_> {
    fn drop(&mut self) {
        *locked(&self.0.session) = None;
    }
}

fn log_failure(error: &io::Error) {
    tracing::warn!("the dashboard's thread could not be started: {error}");
}

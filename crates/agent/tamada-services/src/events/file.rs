//! Keeps the events in a file beside the data directory, where a clone or a rewind does not touch them.

use std::sync::Arc;
use std::time::Duration;

use tamada_model::MemberName;
use tamada_wire::events::{EventList, EventsFile};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Shared;

/// A member whose disk hangs goes on with the other members' events.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Reads the file, and from then on writes it after every change.
pub(super) async fn load(shared: &Arc<Shared>) {
    let (done, is_done) = oneshot::channel::<()>();
    shared.context.runner.spawn("event-file", (shared.clone(), Some(done)), |(shared, done)| {
        Box::pin(async move {
            // After a restart, the file is older than what this member knows.
            if let Some(_done) = done.take() {
                read(shared).await;
            }
            keep_written(shared).await;
        })
    });
    let _ = timeout(READ_TIMEOUT, is_done).await;
}

async fn read(shared: &Shared) {
    let postgres = shared.context.postgres.clone();
    let Ok(Some(text)) = spawn_blocking(move || postgres.read_events_file()).await else { return };
    match serde_json::from_str::<EventsFile>(&text) {
        Ok(file) if file.scope != shared.scope => {}
        Ok(mut file) => {
            shared.merge(file.events.all());
            shared.leader.send_replace(file.leader.map(MemberName::new));
            // The configuration may lack a channel until the DCS has been read, so none is dropped here.
            shared.channels.send_modify(|channels| channels.append(&mut file.channels));
        }
        Err(error) => tracing::warn!("ignoring the damaged file of events: {error}"),
    }
}

async fn keep_written(shared: &Shared) {
    let (mut list, mut leader) = (shared.list.subscribe(), shared.leader.subscribe());
    let (mut channels, mut has_failed) = (shared.channels.subscribe(), false);
    loop {
        tokio::select! {
            _ = list.changed() => {}
            _ = leader.changed() => {}
            _ = channels.changed() => {}
            () = sleep(RETRY_DELAY), if has_failed => {}
        }
        let events = list.borrow_and_update().clone();
        let leader = leader.borrow_and_update().as_ref().map(MemberName::to_string);
        let channels = channels.borrow_and_update().clone();
        let file = EventsFile { scope: shared.scope.clone(), leader, channels, events: EventList::clone(&events) };
        let postgres = shared.context.postgres.clone();
        let written = spawn_blocking(move || postgres.write_events_file(&serde_json::to_string(&file)?)).await;
        if let (Ok(Err(error)), false) = (&written, has_failed) {
            tracing::info!("could not write the file of events, and will retry: {error}");
        }
        has_failed = !matches!(written, Ok(Ok(())));
    }
}

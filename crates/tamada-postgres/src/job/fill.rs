//! Runs a program that fills the data directory: initdb, pg_basebackup or a custom method.
//!
//! Marker files say that the directory is incomplete for as long as the program runs, so that an interrupted copy is never
//! started.

use std::convert::Infallible;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::oneshot;

use super::JobHand;
use crate::inspect::data_dir;
use crate::markers::{self, Places, Underway};
use crate::process::child;
use crate::storage::staging::{Destinations, Targets};
use crate::storage::{Layout, preserve};
use crate::{PgError, Postgres};

const MARK_EVERY: Duration = Duration::from_millis(20);
const MARK_WITHIN: Duration = Duration::from_secs(60);

/// What the program expects to find in the data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Filler {
    /// initdb or pg_basebackup: an empty directory, which the agent chooses.
    Tool,
    /// A custom method: the data directory, empty or absent.
    Script,
    /// A custom method with `keep_data`: whatever is there.
    ScriptKeepingData,
}

impl Postgres {
    /// Runs a replica method and returns its exit code. A failure is cleaned up.
    pub(super) async fn run_replica_method(
        &self,
        filler: Filler,
        destinations: &Destinations,
        command: impl FnOnce(&Targets) -> Command,
        hand: &JobHand,
    ) -> Result<i32, PgError> {
        let ended = self.fill_directory(filler, destinations, command, hand).await;
        if !matches!(ended, Ok(0)) {
            self.clean_up_copy(filler).await?;
        }
        ended
    }

    /// Returns the program's exit code. After a failure its files are still there.
    pub(super) async fn fill_directory(
        &self,
        filler: Filler,
        destinations: &Destinations,
        command: impl FnOnce(&Targets) -> Command,
        hand: &JobHand,
    ) -> Result<i32, PgError> {
        self.memory().copy_layout = None;
        if hand.cancel.is_cancelled() {
            return Err(PgError::Cancelled);
        }
        let layout = self.begin_copy(filler, destinations.clone()).await?;
        let run = async {
            let (layout, targets) = self.make_room(layout, filler, destinations.clone()).await?;
            let started = |group| self.0.notes.name_group(Underway::Copy, group);
            let code = self.marked_inside(child::run_told(command(&targets), &hand.cancel, started)).await?;
            Ok::<_, PgError>((code, layout, targets))
        };
        let ended = run.await;
        let markers = self.0.notes.clone();
        self.files(move |config| {
            if !matches!(ended, Ok((0, ..))) {
                markers.end_leftover_work(Underway::Copy);
            }
            preserve::restore(&markers)?;
            let (code, layout, targets) = ended?;
            if code == 0 {
                markers::mark_inside(&targets.data_dir);
                layout.unstage(&targets)?;
                layout.complete()?;
                erase_markers(&config.data_dir, &markers)?;
                markers.erase(Underway::Rewind);
                markers.erase(Underway::RewindSource);
            }
            Ok(code)
        })
        .await
    }

    /// Records the layout and writes the markers. Nothing is removed yet.
    async fn begin_copy(&self, filler: Filler, destinations: Destinations) -> Result<Layout, PgError> {
        let (markers, major) = (self.0.notes.clone(), self.0.program_version.major());
        let layout = self.files(move |config| {
            markers.end_leftover_work(Underway::Copy);
            preserve::restore_interrupted(&markers)?;
            let mut layout = Layout::survey(config, &markers)?;
            layout.exclude_shared(major);
            match filler {
                Filler::Tool => layout.check_destinations(&destinations, major)?,
                Filler::ScriptKeepingData if data_dir::is_complete(&config.data_dir, &markers) => {
                    layout.take_fingerprint();
                }
                Filler::Script | Filler::ScriptKeepingData => {}
            }
            layout.claim(&destinations, major);
            layout.save(&markers);
            write_marker(&markers);
            Ok(layout)
        });
        let layout = layout.await?;
        self.memory().copy_layout = Some(layout.clone());
        Ok(layout)
    }

    async fn make_room(
        &self,
        mut layout: Layout,
        filler: Filler,
        destinations: Destinations,
    ) -> Result<(Layout, Targets), PgError> {
        let (markers, major) = (self.0.notes.clone(), self.0.program_version.major());
        self.files(move |config| {
            let in_place = Targets { data_dir: config.data_dir.clone(), wal_dir: None, mapping: Default::default() };
            let targets = match filler {
                Filler::Tool => {
                    layout.clear(major, &markers)?;
                    layout.targets(&destinations)
                }
                Filler::Script => {
                    layout.clear(major, &markers)?;
                    preserve::set_aside(&config.data_dir, layout.obstacles(config), &markers)?;
                    in_place
                }
                Filler::ScriptKeepingData => {
                    markers::mark_inside(&config.data_dir);
                    in_place
                }
            };
            Ok((layout, targets))
        })
        .await
    }

    /// Removes what a failed or cancelled copy wrote. With `keep_data` nothing is removed: data that the method has not
    /// changed is usable again, and changed data waits for the next attempt.
    async fn clean_up_copy(&self, filler: Filler) -> Result<(), PgError> {
        let Some(mut layout) = self.memory().copy_layout.take() else { return Ok(()) };
        let (markers, major) = (self.0.notes.clone(), self.0.program_version.major());
        self.files(move |config| {
            // The marker no longer names a process group, whose number may be reused.
            write_marker(&markers);
            if filler != Filler::ScriptKeepingData {
                return layout.roll_back(major, &markers);
            }
            tracing::info!("Leaving data directory uncleaned");
            if layout.is_unchanged() || layout.is_empty(major) {
                return erase_markers(&config.data_dir, &markers);
            }
            markers::mark_inside(&config.data_dir);
            if config.data_dir.join("PG_VERSION").exists() {
                tracing::warn!(
                    "the failed method has changed the data, so PostgreSQL is not started until a copy succeeds"
                );
            }
            Ok(())
        })
        .await
    }

    /// Keeps the inner note alive while `run` writes.
    async fn marked_inside<T>(&self, run: impl Future<Output = T>) -> T {
        let (at_work, ended) = oneshot::channel();
        let run = async {
            let done = run.await;
            drop(at_work);
            done
        };
        tokio::join!(run, self.keep_marking(ended)).0
    }

    /// Ends with no note on its way: one that was written after the copy had been found complete would stay for ever.
    async fn keep_marking(&self, mut ended: oneshot::Receiver<Infallible>) {
        loop {
            tokio::select! {
                _ = &mut ended => return,
                () = tokio::time::sleep(MARK_EVERY) => {}
            }
            let data_dir = self.data_dir();
            // A disk that hangs holds up the program as well.
            let _ = self.0.disk.work(MARK_WITHIN, move || markers::mark_inside(&data_dir)).await;
        }
    }
}

pub(super) fn write_marker(markers: &Places) {
    if let Err(error) = markers.write(Underway::Copy) {
        tracing::warn!("could not write the marker of this copy ({error}); if it is interrupted, clean up by hand");
    }
}

/// The data directory is complete.
fn erase_markers(data_dir: &std::path::Path, markers: &Places) -> Result<(), PgError> {
    markers::unmark_inside(data_dir).map_err(PgError::file("removing the marker in", data_dir))?;
    markers.erase(Underway::Copy);
    markers.erase(Underway::Layout);
    Ok(())
}

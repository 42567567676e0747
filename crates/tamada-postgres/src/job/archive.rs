//! Archives WAL that a stopped server has not archived itself.

use std::path::Path;
use std::time::Duration;

use tamada_model::ControlState;
use tamada_net::clock::Deadline;

use super::{CancelToken, JobHandle};
use crate::Postgres;
use crate::inspect::control;
use crate::inspect::wal_sample::SegmentPosition;
use crate::process::child;
use crate::wal;

impl Postgres {
    /// Archives the segments marked `.ready`, which a rewind or a single-user recovery would lose.
    pub(super) async fn archive_ready(&self, handle: &JobHandle) {
        let Some(command) = self.archive_command().await else { return };
        let ready = self.files(|config| Ok(wal::ready_segments(&config.data_dir))).await.unwrap_or_default();
        for segment in ready {
            if !self.archive(&command, &segment, handle.cancel.clone()).await {
                return;
            }
            // If the status file cannot be renamed, the segment is archived twice, which an archive has to tolerate.
            let _ = self.files(move |config| Ok(wal::mark_done(&config.data_dir, &segment))).await;
        }
    }

    /// Archives the segment with the shutdown checkpoint when a cluster is demoted to a standby cluster. Nothing more
    /// is written to that segment on its timeline. The timeout is short, because the site has no standby leader
    /// meanwhile.
    ///
    /// PostgreSQL archives only full segments, and the shutdown checkpoint starts a new one. A site that follows
    /// through the archive alone would be promoted without that record, and this whole cluster would need a rewind.
    pub(super) async fn archive_last_segment(&self, handle: &JobHandle) {
        self.refresh_control(Deadline::after(CONTROL_TIMEOUT)).await;
        let control = self.shared().control.clone().filter(|control| control.state == ControlState::ShutDown);
        let segment = control.and_then(|control| {
            let place = SegmentPosition::at(control.checkpoint, control::segment_size(&control)?)?;
            Some(place.file_name(control.checkpoint_timeline?))
        });
        let (Some(segment), Some(command)) = (segment, self.archive_command().await) else { return };
        handle.cancel.with_timeout(LAST_SEGMENT_TIMEOUT, |cancel| self.archive(&command, &segment, cancel)).await;
    }

    async fn archive_command(&self) -> Option<String> {
        let mode = self.setting_after_restart("archive_mode").await;
        let command = self.setting_after_restart("archive_command").await;
        command.filter(|line| !line.is_empty() && matches!(mode.as_deref(), Some("on" | "always")))
    }

    /// Returns whether the segment was archived.
    async fn archive(&self, command: &str, segment: &str, cancel: CancelToken) -> bool {
        let path = Path::new("pg_wal").join(segment);
        let line = wal::expand(command, &path.to_string_lossy(), segment);
        tracing::info!("Trying to archive {segment}: {line}");
        let mut shell = tokio::process::Command::new("/bin/sh");
        shell.arg("-c").arg(&line).current_dir(self.data_dir());
        let archived = matches!(child::run(shell, &cancel).await, Ok(0));
        if !archived {
            tracing::info!("Failed to archive WAL segment {segment}");
        }
        archived
    }
}

const CONTROL_TIMEOUT: Duration = Duration::from_secs(60);

/// The default `ttl`.
const LAST_SEGMENT_TIMEOUT: Duration = Duration::from_secs(30);

//! WAL that a stopped server has not archived itself (ha-loop.md 15.7, 23.9).

use std::path::Path;
use std::time::Duration;

use tamada_model::ControlState;

use super::{CancelToken, JobHandle};
use crate::Postgres;
use crate::clock::Deadline;
use crate::inspect::control;
use crate::inspect::wal_sample::SegmentPosition;
use crate::process::child;
use crate::wal;

impl Postgres {
    /// Segments that were not archived yet would be lost by what follows.
    pub(super) async fn archive_ready(&self, handle: &JobHandle) {
        let Some(command) = self.archive_command().await else { return };
        let ready = self.files(|config| Ok(wal::ready_segments(&config.data_dir))).await.unwrap_or_default();
        for segment in ready {
            if !self.archive(&command, &segment, handle.cancel.clone()).await {
                return;
            }
            // If the note cannot be changed, the segment is archived a second time, which archives must bear.
            let _ = self.files(move |config| Ok(wal::mark_done(&config.data_dir, &segment))).await;
        }
    }

    /// 1. A cluster is demoted. The one that it is to follow has followed it from its archive alone.
    /// 2. PostgreSQL archives whole segments, and its shutdown checkpoint is the first record of a new one.
    /// 3. The other is promoted without that record, and the whole cluster has to be rewound for it.
    ///
    /// Therefore that segment is archived as it is. Nothing more will be written to it on its timeline. But the site has no
    /// standby leader meanwhile: an archive that hangs is not waited for.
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

    /// Whether it is in the archive now.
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

/// For one segment: as long as a leader may be away by default.
const LAST_SEGMENT_TIMEOUT: Duration = Duration::from_secs(30);

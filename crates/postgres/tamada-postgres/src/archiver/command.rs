//! Runs the server's `archive_command` for one file.

use std::path::Path;

use tamada_process::child;

use super::Archiver;
use crate::{CancelToken, PgError, wal};

impl Archiver {
    /// `None` also with an `archive_library`, which only the server can run.
    pub(crate) async fn archive_command(&self) -> Option<String> {
        let is_set = |value: &String| !value.is_empty();
        self.configurator
            .setting_after_restart("archive_mode")
            .await
            .filter(|mode| mode == "on" || mode == "always")?;
        match self.configurator.setting_after_restart("archive_library").await.filter(is_set) {
            Some(_) => None,
            None => self.configurator.setting_after_restart("archive_command").await.filter(is_set),
        }
    }

    /// `path` is absolute, or relative to the data directory.
    pub(crate) async fn archive(&self, command: &str, path: &Path, cancel: &CancelToken) -> Result<(), PgError> {
        let segment = path.file_name().unwrap_or_default().to_string_lossy();
        let line = wal::expand(command, &path.to_string_lossy(), &segment);
        tracing::info!("Trying to archive {segment}: {line}");
        let failure = match child::run(child::shell_in(&self.files.data_dir(), &line), cancel).await {
            Ok(0) => return Ok(()),
            Ok(code) => PgError::Exited {
                tool: "archive_command".into(),
                code: code.to_string(),
                detail: "see the agent's output".into(),
            },
            Err(error) => error.into(),
        };
        tracing::info!("Failed to archive WAL segment {segment}");
        Err(failure)
    }
}

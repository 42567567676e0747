//! Checks that WAL archiving survives the upgrade. The new cluster begins at timeline 1 again, so in the old archive its
//! history files would collide with the old ones, and its standbys would follow those.

use std::path::PathBuf;

use tamada_model::document::scalar_text;

use super::programs::{Program, isolated};
use super::trial::Trial;
use super::{Step, refused};
use crate::PgError;

/// pgBackRest's exit code for a version of PostgreSQL that it does not know.
const UNSUPPORTED_VERSION: &str = "46";

/// PostgreSQL runs the command in the data directory, so `$(cat PG_VERSION)` changes exactly with the cluster.
fn separates_versions(command: &str) -> bool {
    ["", ":", "true", "/bin/true", "/usr/bin/true", "exit 0", "cd ."].contains(&command.trim())
        || command.contains("cat PG_VERSION")
}

/// The verb `archive-push` is no sign of it: pg_probackup has the same.
fn runs_pgbackrest(command: &str) -> bool {
    command.contains("pgbackrest") || command.contains("--stanza")
}

impl Step<'_> {
    /// Returns pgBackRest's program, if the member uses it.
    pub(super) async fn check_archive_commands(&self, warnings: &mut Vec<String>) -> Result<Option<PathBuf>, PgError> {
        let config = self.member.config();
        let mut commands = vec![("restore_command", config.recovery_conf.get("restore_command").map(scalar_text))];
        // The command that came with restored data is dropped with that data.
        let kept = self.member.0.conf.with(|conf| conf.kept_restore_command.clone());
        let active = self.member.0.configurator.setting_after_restart("restore_command").await;
        commands.push(("restore_command", active.filter(|command| kept.as_ref() != Some(command))));
        if self.member.0.configurator.setting_after_restart("archive_mode").await.as_deref() != Some("off") {
            for name in ["archive_command", "archive_library"] {
                commands.push((name, self.member.0.configurator.setting_after_restart(name).await));
            }
        }
        let mut program = config.pgbackrest.as_ref().map(|pgbackrest| pgbackrest.program.clone());
        for (name, command) in commands.into_iter().filter_map(|(name, command)| Some((name, command?))) {
            if !runs_pgbackrest(&command) {
                if separates_versions(&command) {
                    continue;
                }
                return Err(refused(format!(
                    "{name} would use the old version's WAL archive for the new one: put $(cat PG_VERSION) into the \
                     command's path, or set {name} to '' now and to a new archive after the upgrade"
                )));
            } else if program.is_none() {
                let warning = "backup.pgbackrest.stanza is not set, so archiving fails after the upgrade until you run \
                               pgbackrest stanza-upgrade; then take a full backup";
                warnings.push(warning.to_owned());
                program = Some("pgbackrest".into());
            }
        }
        Ok(program)
    }
}

impl Trial<'_> {
    /// Creates a stanza for the empty new cluster in a repository of its own. Returns a warning if that proves nothing.
    pub async fn try_pgbackrest(&self, program: PathBuf) -> Result<Option<String>, PgError> {
        let (to, directory) = (self.marker.to, self.marker.trial_dir());
        let create = Program("pgbackrest", isolated(&program))
            .args(["--no-config", "--stanza=tamada-trial", "--no-online", "--log-level-file=off", "stanza-create"])
            .path("--pg1-path", &self.directory(to))
            .path("--repo1-path", &directory)
            .path("--lock-path", &directory);
        match self.step.run_program(create, Some(self.marker)).await {
            Ok(()) => Ok(None),
            Err(PgError::Cancelled) => Err(PgError::Cancelled),
            Err(PgError::Exited { code, detail, .. }) if code == UNSUPPORTED_VERSION => Err(refused(format!(
                "pgBackRest is too old for PostgreSQL {to}: install a newer one on every host ({}: {detail})",
                program.display()
            ))),
            Err(error) => Ok(Some(format!("pgBackRest may not support PostgreSQL {to}: {}", error.with_causes()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_archiver_is_not_taken_for_pgbackrest() {
        assert!(runs_pgbackrest("/opt/wrapper --stanza=main archive-push %p"));
        assert!(!runs_pgbackrest("pg_probackup archive-push -B /backups --instance main --wal-file-name=%f"));
    }
}

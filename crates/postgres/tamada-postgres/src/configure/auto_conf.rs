//! The recovery settings that a restore tool leaves in `postgresql.auto.conf`.

use std::fs;
use std::path::PathBuf;

use tamada_model::{Ctl, PostgresConfig};

use super::parameters::Parameters;
use super::{files, recovery};
use crate::PgError;
use crate::inspect::data_dir::has_backup_label;
use crate::markers::{Marker, Markers};

fn path(config: &PostgresConfig) -> PathBuf {
    config.data_dir.join("postgresql.auto.conf")
}

pub(crate) fn recovery_settings(config: &PostgresConfig) -> Parameters {
    recovery_settings_in(&fs::read_to_string(path(config)).unwrap_or_default())
}

pub fn recovery_settings_in(text: &str) -> Parameters {
    let normalized = text.lines().filter_map(|line| line.split_once('=')).map(|(name, value)| {
        let quote = if value.trim().starts_with('\'') { "" } else { "'" };
        format!("{} = {quote}{}{quote}\n", name.trim().to_ascii_lowercase(), value.trim())
    });
    let mut settings = files::assignments(&normalized.collect::<String>());
    settings.retain(|name, _| recovery::is_recovery_parameter(name));
    settings
}

/// Adds settings at the end, where they take precedence over all configuration files.
pub(crate) fn append(config: &PostgresConfig, settings: &[(&str, &str)]) -> Result<(), PgError> {
    let path = path(config);
    let mut text = match path.exists() {
        true => fs::read_to_string(&path).map_err(PgError::file("reading", &path))? + "\n",
        false => String::new(),
    };
    settings.iter().for_each(|(name, value)| files::setting(&mut text, name, value));
    files::write(config, &path, &text)
}

/// The `restore_command` that came with this standby's data. Without it, a restored backup never gets the WAL that
/// makes it consistent.
///
/// The agent removes recovery settings from `postgresql.auto.conf`, so this saves the command before the first start.
/// It is saved outside the data directory, because it may name paths of this host and must not reach a clone.
pub(crate) fn keep_restore_command(config: &PostgresConfig, markers: &Markers) -> Result<Option<String>, PgError> {
    if has_backup_label(&config.data_dir) {
        let settings = recovery_settings(config);
        if let Some((name, value)) = recovery::target(&settings) {
            tracing::warn!(
                "{name} = '{value}' in the restored postgresql.auto.conf is ignored, because a replica replays all \
                 WAL; a point-in-time recovery needs {} or bootstrap.method",
                Ctl::in_group(config.group(), "pitr")
            );
        }
        if let Some(command) = settings.get("restore_command").filter(|command| !command.is_empty()) {
            let failed = PgError::file("saving the restore_command next to", &config.data_dir);
            markers.write_text(Marker::RestoreCommand, command).map_err(failed)?;
            tracing::info!("keeping the restore_command of the restored data, for use while none is configured");
        }
    }
    Ok(markers.read(Marker::RestoreCommand))
}

//! Holds back the subscriptions and jobs of restored data, from before its promotion.
//!
//! The hold begins as a file in the data directory, so that an abort discards it with the data. The new leader moves it
//! to the dynamic configuration, where it binds every member.

use std::fs;

use tamada_model::PostgresConfig;
use tamada_model::hold::{Hold, SUBSCRIPTIONS, SWITCHES};
use tamada_pg_client::Client;

use super::parameters::Parameters;
use super::{Configurator, files};
use crate::connect::{HEARTBEAT, StatementTimeout};
use crate::{PgError, wal};

const FILE: &str = "tamada.hold";

/// Whether the parameter is a switch that is off, and that `ALTER SYSTEM` could turn on at the next start.
pub(crate) fn is_pinned(name: &str, value: &str) -> bool {
    SWITCHES.iter().any(|switch| switch.needs_restart && switch.parameter == name && switch.off == value)
}

impl Configurator {
    /// `Some` if the data was restored, and the DCS may not know that yet.
    pub async fn restored_hold(&self) -> Result<Option<Hold>, PgError> {
        if let Some(known) = self.restored_hold.get() {
            return Ok(known);
        }
        let read = self.files.run(|config| {
            let path = config.data_dir.join(FILE);
            wal::if_found(fs::read_to_string(&path)).map_err(PgError::file("reading", &path))
        });
        let found = read.await?.as_deref().map(Hold::parse);
        Ok(self.restored_hold.with(|known| known.get_or_insert(found).clone()))
    }

    /// Before a start, because the data may have been replaced.
    pub(crate) fn reread_restored_hold(&self) {
        self.restored_hold.set(None);
    }

    /// It takes effect with the next start.
    pub(crate) async fn set_restored_hold(&self, hold: Hold) -> Result<(), PgError> {
        let text = hold.to_string();
        self.files.run(move |config| files::write_durably(&config.data_dir.join(FILE), &text)).await?;
        self.restored_hold.set(Some(Some(hold)));
        Ok(())
    }

    /// Removes the file if the configuration in force has taken its place.
    pub async fn end_restored_hold(&self) -> Result<(), PgError> {
        if self.restored_hold().await?.is_some_and(|hold| hold.0.is_subset(&self.config.get().hold.0)) {
            self.files.run(|config| files::remove(&config.data_dir.join(FILE))).await?;
            self.restored_hold.set(Some(None));
        }
        Ok(())
    }

    pub(super) async fn apply_hold(&self, config: &PostgresConfig, parameters: &mut Parameters) -> Result<(), PgError> {
        for switch in self.restored_hold().await?.unwrap_or_default().union(&config.hold).0 {
            parameters.retain(|name, _| !name.eq_ignore_ascii_case(switch.parameter));
            parameters.insert(switch.parameter.to_owned(), switch.off.to_owned());
        }
        Ok(())
    }

    /// On a server that has paused at its target: holds what its promotion would start. Returns whether it has to be
    /// restarted for that.
    pub(crate) async fn hold_at_target(&self) -> Result<bool, PgError> {
        let mut client = self.connector.connect_locally(HEARTBEAT, StatementTimeout::Unlimited).await?;
        client.timeout = Some(self.config.get().retry_timeout);
        // An extension's parameter is listed only if its library is loaded.
        let settings = client.query_rows("SELECT name, setting FROM pg_catalog.pg_settings").await?;
        let (mut seen, mut running) = (Vec::new(), Hold::default());
        if !has_enabled_subscription(&mut client).await? {
            seen.push(SUBSCRIPTIONS.work);
        }
        for switch in &SWITCHES {
            let row = settings.iter().find(|row| row.get(0) == Some(switch.parameter));
            if let Some(row) = row.filter(|_| !seen.contains(&switch.work)) {
                seen.push(switch.work);
                running.0.extend((row.text(1) != switch.off).then_some(switch));
            }
        }
        self.set_restored_hold(self.restored_hold().await?.unwrap_or_default().union(&running)).await?;
        Ok(!running.is_empty())
    }

    /// A bootstrap cannot query its data before the promotion, so it begins with a hold that it may not need.
    pub(crate) async fn lift_needless_hold(&self, client: &mut Client) -> Result<(), PgError> {
        if self.restored_hold().await?.is_some() && !has_enabled_subscription(client).await? {
            self.set_restored_hold(Hold::default()).await?;
        }
        Ok(())
    }
}

async fn has_enabled_subscription(client: &mut Client) -> Result<bool, PgError> {
    Ok(client.query_row("SELECT bool_or(subenabled) FROM pg_catalog.pg_subscription").await?.boolean(0))
}

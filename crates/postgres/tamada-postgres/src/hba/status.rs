//! What a member reports to `tamadactl hba`: its rules, whether the server has loaded them, and its objection to others.

use std::time::Duration;

use tamada_pg_client::hba::line;

use super::Hba;
use super::lockout::Lockout;
use crate::PgError;
use crate::configure::access::AccessFile;
use crate::configure::converge::fingerprint;
use crate::configure::files;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Status {
    /// The configured rules, or else those in the file.
    pub rules: Option<Vec<String>>,
    pub is_running: bool,
    pub is_loaded: bool,
    pub problem: Option<String>,
}

pub enum Objection {
    /// With PostgreSQL's message.
    Invalid(String),
    LocksOut(Lockout),
    Unchecked(PgError),
}

impl Hba {
    pub async fn status(&self) -> Status {
        let config = self.config.get();
        let (text, files) = self.read_hba().await.unzip();
        let configured = AccessFile::Hba.entries(&config, self.lifecycle.get().role);
        let wanted = configured.map(|entries| files::access_file_text(&self.addresses(&config).expand(entries)));
        let is_running = self.connector.postmaster().is_some();
        let (last_good, loaded, mut pending) = self
            .conf
            .with(|conf| (conf.last_good.access(AccessFile::Hba).cloned(), conf.reload.loaded, conf.pending.all()));
        // A text becomes the last good one when a connection after the reload has found no error in it.
        let is_verified = wanted.is_some() && last_good == wanted;
        Status {
            is_running,
            is_loaded: is_running && is_verified && text == wanted && loaded == files,
            rules: configured.map(|entries| line::rules(entries)).or_else(|| Some(line::rules(&[text?]))),
            problem: pending.remove(AccessFile::Hba.name()),
        }
    }

    /// The text of the file itself, whatever is configured.
    pub async fn text(&self) -> Option<String> {
        Some(self.read_hba().await?.0)
    }

    /// Changes nothing.
    pub async fn check(&self, entries: &[String]) -> Result<(), Objection> {
        let config = self.config.get();
        let after = self.addresses(&config).expand(&line::rules(entries));
        let invalid = self.first_invalid(&after).await;
        if let Ok(Some(message)) = invalid {
            return Err(Objection::Invalid(message));
        }
        let Some((text, _)) = self.read_hba().await else {
            return Err(Objection::Unchecked(PgError::Misconfigured("its pg_hba.conf cannot be read".to_owned())));
        };
        match self.lockout(&line::rules(&[text]), &after).await {
            Some(lockout) => Err(Objection::LocksOut(lockout)),
            None => invalid.map(drop).map_err(Objection::Unchecked),
        }
    }

    /// The file, and the fingerprint of all files that a reload reads. A disk that hangs costs one thread, which is not
    /// the HA cycle's.
    async fn read_hba(&self) -> Option<(String, u64)> {
        let config = self.config.get();
        let read = move || {
            let text = std::fs::read_to_string(AccessFile::Hba.path(&config)).ok()?;
            Some((text, fingerprint(&files::loaded_by_server(&config))))
        };
        self.reads.run(READ_TIMEOUT, read).await.ok()?
    }
}

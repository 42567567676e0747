//! `POST /tamada/backups/trial`: a member tries a repository before `tamadactl backups setup` stores it.

use serde::{Deserialize, Serialize};
use tamada_model::Document;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TrialRequest {
    /// The proposed `backup.repository`. Without one, the member reads the repository that it has.
    pub repository: Option<String>,
    /// The dynamic configuration that will be stored with it, if more changes. Tamada 0.3.0 ignores this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configuration: Option<Document>,
    /// Proposed S3 keys and a proposed passphrase, encrypted as in the DCS key `secrets`.
    pub secrets: Option<String>,
    /// The number of the directory that the member leaves in the repository. Without one, it removes them all.
    pub mark: Option<u64>,
    /// Tamada 0.3.0 ignores this, and responds with `Passed`.
    #[serde(default)]
    pub step: TrialStep,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialStep {
    #[default]
    Try,
    /// Only reads the repository, and needs no running PostgreSQL.
    ListStanzas,
    /// The repository is stored. The member removes the placeholders for archiving that `ALTER SYSTEM` has set, and fails
    /// until PostgreSQL has the repository's `archive_command`.
    Apply,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum TrialResponse {
    Passed {
        /// The marks that the member finds in the repository.
        marks: Vec<u64>,
        /// pgBackRest's configuration file on the member, unless it is the default one.
        config_file: Option<String>,
        /// Whether `archive_mode` is still off.
        needs_restart: bool,
        /// pgBackRest's `repo-host`. Backups can be taken only there.
        repository_host: Option<String>,
        /// `None` for the operator's own configuration, and from Tamada 0.6.0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        encryption: Option<Encryption>,
    },
    Stanzas {
        names: Vec<String>,
    },
    Applied {
        needs_restart: bool,
    },
    Failed {
        reason: String,
    },
}

/// Whether a member would encrypt what it writes to the repository.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encryption {
    On,
    /// It has no passphrase, or `backup.encrypted` is off.
    Off,
    /// The stanza exists, and is not encrypted. The trial has passed only with `backup.encrypted` off.
    PlainStanza,
}

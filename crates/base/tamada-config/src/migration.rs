//! What `tamada init migrate` asks of the running cluster. `tamada-init` edits the host's file, and `tamada-ctl` does this.

use std::path::Path;

use tamada_model::{Document, MemberName};

/// The message for the operator, with its hints.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MigrationRefused(pub String);

/// One database host.
pub struct Migration<'a> {
    pub file: &'a Path,
    /// The content of the file.
    pub local: &'a Document,
    pub name: MemberName,
    /// The rule that `tamada init` wrote for each member, with `{members}` as its address.
    pub member_rule: String,
    /// The keys of the file's `backup.pgbackrest` that `/config` may have.
    pub backup: Document,
}

pub trait RunningCluster: Sync {
    /// Makes all checks, and changes nothing. Returns the cluster's future rules, or `None` if they must stay in the file.
    fn check(&self, host: &Migration) -> Result<Option<Vec<String>>, MigrationRefused>;

    /// Makes the checks again, and writes what `/config` lacks.
    fn share(&self, host: &Migration) -> Result<(), MigrationRefused>;

    fn reload(&self, host: &Migration) -> Result<(), MigrationRefused>;
}

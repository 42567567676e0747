//! The wanted text of `pg_hba.conf` and `pg_ident.conf`.
//!
//! The first matching rule wins, so leaving one out can admit clients that it was meant to stop. A list with a bad entry
//! is therefore refused whole, as PostgreSQL does on reload, and the last good file stays.

use std::path::PathBuf;

use tamada_model::{PendingConfiguration, PostgresConfig, Role};

use super::last_good::LastGood;
use super::parameters::{Parameters, role_class};
use super::pending::Step;
use super::{Configurator, files};
use crate::hba::Addresses;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AccessFile {
    Hba,
    Ident,
}

impl AccessFile {
    pub const ALL: [Self; 2] = [Self::Hba, Self::Ident];

    pub fn name(self) -> &'static str {
        match self {
            Self::Hba => "pg_hba.conf",
            Self::Ident => "pg_ident.conf",
        }
    }

    /// The parameter that moves the file elsewhere, and out of the agent's care.
    pub fn parameter(self) -> &'static str {
        match self {
            Self::Hba => "hba_file",
            Self::Ident => "ident_file",
        }
    }

    pub fn path(self, config: &PostgresConfig) -> PathBuf {
        config.config_dir.join(self.name())
    }

    pub fn entries(self, config: &PostgresConfig, role: Role) -> Option<&Vec<String>> {
        let (by_role, common) = match self {
            Self::Hba => (&config.role_pg_hba, &config.pg_hba),
            Self::Ident => (&config.role_pg_ident, &config.pg_ident),
        };
        by_role.get(role_class(role)).or(common.as_ref())
    }

    pub(crate) fn text(self, entries: &[String], addresses: &Addresses) -> String {
        match self {
            Self::Hba => files::access_file_text(&addresses.expand(entries)),
            Self::Ident => files::access_file_text(entries),
        }
    }
}

impl Configurator {
    /// The text of each file that the configuration has a list for.
    pub(crate) fn wanted_access(
        &self,
        config: &PostgresConfig,
        parameters: &Parameters,
        role: Role,
    ) -> Vec<(AccessFile, String)> {
        let addresses = self.hba.addresses(config);
        self.conf.with(|conf| {
            let (wanted, problems) = texts(config, parameters, role, &addresses, &mut conf.last_good);
            conf.pending.report(Step::Access, problems);
            wanted
        })
    }
}

/// Also returns why a list is not applied.
fn texts(
    config: &PostgresConfig,
    parameters: &Parameters,
    role: Role,
    addresses: &Addresses,
    last_good: &mut LastGood,
) -> (Vec<(AccessFile, String)>, PendingConfiguration) {
    let (mut wanted, mut problems) = (Vec::new(), PendingConfiguration::new());
    for file in AccessFile::ALL.into_iter().filter(|file| !parameters.contains_key(file.parameter())) {
        let Some(entries) = file.entries(config, role) else {
            // The operator edits this file from now on.
            last_good.record.access.remove(&file);
            continue;
        };
        let text = file.text(entries, addresses);
        let rejection = malformed(file, entries).or_else(|| last_good.block_reason(file, &text));
        let Some(rejection) = rejection else {
            wanted.push((file, text));
            continue;
        };
        let kept = last_good.access(file).cloned();
        let outcome = if kept.is_some() { "keeping the previous rules" } else { "there are no previous rules to keep" };
        problems.insert(file.name().to_owned(), format!("{} is not applied: {rejection}; {outcome}", file.name()));
        // An empty list, or one that PostgreSQL would misread, leaves the file as initdb or the clone made it.
        let is_writable = !entries.is_empty() && !text.contains('\0');
        wanted.extend(kept.or(is_writable.then_some(text)).map(|text| (file, text)));
    }
    (wanted, problems)
}

/// An entry may have several lines, as in Patroni. It is not quoted: it may hold an LDAP or RADIUS secret.
fn malformed(file: AccessFile, entries: &[String]) -> Option<String> {
    if let Some(index) = entries.iter().position(|entry| entry.contains('\0')) {
        return Some(format!("entry {} contains a NUL character", index + 1));
    }
    let is_rule = |line: &str| line.trim_start().starts_with(|first: char| first != '#');
    let has_rules = entries.iter().flat_map(|entry| entry.lines()).any(is_rule);
    (file == AccessFile::Hba && !has_rules).then(|| "the list has no rules".to_owned())
}

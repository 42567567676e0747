//! The secrets that are stored in the cluster and override those in the hosts' files.
//!
//! The DCS and each agent have a copy. Copies are merged, in any order with the same result, so a secret survives as
//! long as one copy has it.

pub mod copy;
pub(crate) mod overlay;
mod sealed;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use overlay::{login, passphrase, role_login};
pub(crate) use sealed::derive_password;
pub use sealed::{Keys, NoRandomness, SealError, Sealed, random_password};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Name {
    Replication,
    Rewind,
    Superuser,
    RestApi,
    Webhook,
    /// The access key of the backup repository as the user, and its secret as the value.
    S3,
    /// That of the backup repository. Only the operator stores it, which shows that a copy exists outside the hosts.
    Passphrase,
    /// No secret: the names of the agents' roles in a restored cluster. Like a password, they override the files, and an
    /// agent needs them before it has read the DCS.
    Roles,
}

impl Name {
    pub const ALL: [Name; 8] = [
        Name::Replication,
        Name::Rewind,
        Name::Superuser,
        Name::RestApi,
        Name::Webhook,
        Name::S3,
        Name::Passphrase,
        Name::Roles,
    ];

    pub fn text(self) -> &'static str {
        match self {
            Name::Replication => "replication",
            Name::Rewind => "rewind",
            Name::Superuser => "superuser",
            Name::RestApi => "restapi",
            Name::Webhook => "webhook",
            Name::S3 => "s3",
            Name::Passphrase => "passphrase",
            Name::Roles => "roles",
        }
    }

    /// Whether this is the password of a PostgreSQL role.
    pub fn is_role(self) -> bool {
        matches!(self, Name::Replication | Name::Rewind | Name::Superuser)
    }

    fn is_for_witnesses(self) -> bool {
        matches!(self, Name::RestApi | Name::Webhook)
    }

    /// The setting whose key encrypts it.
    pub fn key_setting(self) -> &'static str {
        if self.is_for_witnesses() { "secrets.restapi_key" } else { "secrets.key" }
    }

    /// How many former values are kept. The data of a member that was down, or of a backup, knows only an old password.
    fn former_limit(self) -> usize {
        match self {
            Name::Replication | Name::Rewind | Name::Superuser => 32,
            Name::RestApi => 1,
            Name::Webhook | Name::S3 | Name::Passphrase | Name::Roles => 0,
        }
    }
}

/// The steps in which the REST API's password changes. Each begins when all members have reached the one before, so no
/// member refuses another's failsafe request, even if the DCS fails in between.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Servers accept both passwords, and clients send the old one.
    Accepted,
    /// Servers accept both, and clients send the new one.
    Sent,
    Complete,
}

/// One secret. The greater of two entries is the newer one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// Rises with every new value. It follows the clock, so it also exceeds those in copies that are out of reach.
    pub generation: u64,
    pub stage: Stage,
    /// Empty: the file's value applies.
    pub value: String,
    /// The user whose password this is.
    pub user: String,
    /// For a role: what `pg_authid.rolpassword` should be.
    pub verifier: Option<String>,
    /// Earlier values with their generations.
    pub former: BTreeSet<(u64, String)>,
    /// For temporary S3 keys: the session token. Tamada 0.3.0 drops it from its own copy, but in a merge the entry that
    /// has it is the greater one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

impl Entry {
    pub fn new(name: Name, generation: u64, user: &str, value: &str) -> Self {
        Self {
            generation,
            stage: if name == Name::RestApi { Stage::Accepted } else { Stage::Complete },
            value: value.to_owned(),
            user: user.to_owned(),
            verifier: None,
            former: BTreeSet::new(),
            token: None,
        }
    }

    /// The generation and the stage as one number, which members report. The next generation must exceed it.
    pub fn revision(&self) -> u64 {
        self.generation.saturating_add(self.stage as u64)
    }

    /// `None` if the change is complete.
    pub fn in_next_stage(&self) -> Option<Self> {
        match self.stage {
            Stage::Accepted => Some(Self { stage: Stage::Sent, ..self.clone() }),
            Stage::Sent => Some(Self { stage: Stage::Complete, ..self.clone() }),
            Stage::Complete => None,
        }
    }

    fn values(&self) -> impl Iterator<Item = (u64, String)> {
        self.former.iter().cloned().chain([(self.generation, self.value.clone())])
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "generation {} ({:?})", self.generation, self.stage)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Secrets(BTreeMap<Name, Entry>);

impl Secrets {
    pub fn get(&self, name: Name) -> Option<&Entry> {
        self.0.get(&name)
    }

    pub fn entries(&self) -> impl Iterator<Item = (Name, &Entry)> {
        self.0.iter().map(|(name, entry)| (*name, entry))
    }

    /// The newer entry wins, and the other's values become former ones.
    pub fn add(&mut self, name: Name, entry: Entry) {
        let known = self.0.remove(&name).unwrap_or_else(|| entry.clone());
        let mut former: BTreeSet<_> = known.values().chain(entry.values()).collect();
        let newer = known.max(entry);
        former.remove(&(newer.generation, newer.value.clone()));
        self.0.insert(name, Entry { former: former.into_iter().rev().take(name.former_limit()).collect(), ..newer });
    }

    pub fn merged(mut self, other: Secrets) -> Self {
        other.0.into_iter().for_each(|(name, entry)| self.add(name, entry));
        self
    }

    /// A role has one password, however many purposes it serves.
    pub fn of_role(&self, user: &str) -> Option<&Entry> {
        self.all_of_role(user).max()
    }

    fn all_of_role(&self, user: &str) -> impl Iterator<Item = &Entry> {
        self.entries().filter(move |(name, entry)| name.is_role() && entry.user == user).map(|(_, entry)| entry)
    }
}

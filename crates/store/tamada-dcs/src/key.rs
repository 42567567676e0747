//! The keys that [`update`](crate::update()) can change: what is read for each, and how its new value is written.

use std::time::Duration;

use tamada_model::{Cluster, Document, Versioned};
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::keys::{claims_json, roster_json};

use crate::{AuxiliaryKey, BoxFuture, Dcs, DcsError, WriteResult};

pub trait Key {
    /// What a change decides by. It has the key's version.
    type Read: Clone;
    type Value;

    fn read<'d>(&self, dcs: &'d dyn Dcs, timeout: Duration) -> BoxFuture<'d, Result<Self::Read, DcsError>>;

    /// Writes the value if the key is still as in `read`. A task that repairs the key in every round, from a read that it
    /// has anyway, needs only this.
    fn swap<'d>(
        &self,
        dcs: &'d dyn Dcs,
        read: &Self::Read,
        value: Self::Value,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult>;
}

/// A key that is read with all the others, so that a change can depend on them. Only the key itself is compared.
pub trait ClusterKey {
    type Value;

    fn write<'d>(dcs: &'d dyn Dcs, read: &Cluster, value: Self::Value, timeout: Duration)
    -> BoxFuture<'d, WriteResult>;
}

impl<K: ClusterKey> Key for K {
    type Read = Cluster;
    type Value = K::Value;

    fn read<'d>(&self, dcs: &'d dyn Dcs, timeout: Duration) -> BoxFuture<'d, Result<Cluster, DcsError>> {
        dcs.read(timeout)
    }

    fn swap<'d>(
        &self,
        dcs: &'d dyn Dcs,
        read: &Cluster,
        value: K::Value,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        K::write(dcs, read, value, timeout)
    }
}

/// `/config`. A missing one is a conflict, because the DCS could create it only unconditionally.
pub struct Config;

impl ClusterKey for Config {
    type Value = Document;

    fn write<'d>(dcs: &'d dyn Dcs, read: &Cluster, value: Document, timeout: Duration) -> BoxFuture<'d, WriteResult> {
        match &read.config {
            Some(key) => dcs.set_config(&value, Some(&key.version), timeout),
            None => Box::pin(std::future::ready(WriteResult::Conflict)),
        }
    }
}

/// `/pitr` or `/upgrade`, according to the value.
pub struct Operation;

impl ClusterKey for Operation {
    type Value = tamada_model::Operation;

    fn write<'d>(
        dcs: &'d dyn Dcs,
        read: &Cluster,
        value: Self::Value,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        dcs.set_operation(&value, value.version_in(read), timeout)
    }
}

/// `/claim`.
pub struct Claims;

impl ClusterKey for Claims {
    type Value = tamada_model::Claims;

    fn write<'d>(
        dcs: &'d dyn Dcs,
        read: &Cluster,
        value: Self::Value,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        let version = read.claims.as_ref().map(|key| &key.version);
        dcs.set_auxiliary(AuxiliaryKey::Claim, claims_json(value), version, timeout)
    }
}

/// `/roster`. The value is written with its next generation.
pub struct Roster;

impl ClusterKey for Roster {
    type Value = tamada_model::Roster;

    fn write<'d>(
        dcs: &'d dyn Dcs,
        read: &Cluster,
        mut value: Self::Value,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        value.generation = value.generation.saturating_add(1);
        let version = read.roster.as_ref().map(|key| &key.version);
        dcs.set_auxiliary(AuxiliaryKey::Roster, roster_json(&value), version, timeout)
    }
}

/// `/backups`. The value is written with its next generation.
pub struct Backups;

impl ClusterKey for Backups {
    type Value = BackupTasks;

    fn write<'d>(
        dcs: &'d dyn Dcs,
        read: &Cluster,
        mut value: BackupTasks,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        let version = read.backups.as_ref().map(|key| &key.version);
        dcs.set_auxiliary(AuxiliaryKey::Backups, value.next_value(), version, timeout)
    }
}

/// `/secrets`, as sealed text.
pub struct Secrets;

impl ClusterKey for Secrets {
    type Value = String;

    fn write<'d>(dcs: &'d dyn Dcs, read: &Cluster, value: String, timeout: Duration) -> BoxFuture<'d, WriteResult> {
        dcs.set_auxiliary(AuxiliaryKey::Secrets, value, read.secrets.as_ref().map(|key| &key.version), timeout)
    }
}

/// One key alone, as text. The value `None` deletes it.
impl Key for AuxiliaryKey {
    type Read = Option<Versioned<String>>;
    type Value = Option<String>;

    fn read<'d>(&self, dcs: &'d dyn Dcs, timeout: Duration) -> BoxFuture<'d, Result<Self::Read, DcsError>> {
        dcs.read_auxiliary(*self, timeout)
    }

    fn swap<'d>(
        &self,
        dcs: &'d dyn Dcs,
        read: &Self::Read,
        value: Option<String>,
        timeout: Duration,
    ) -> BoxFuture<'d, WriteResult> {
        match (value, read.as_ref().map(|key| &key.version)) {
            (Some(value), version) => dcs.set_auxiliary(*self, value, version, timeout),
            (None, Some(version)) => dcs.delete_auxiliary(*self, version, timeout),
            // A deleted key has no version, for which the backends report this one too.
            (None, None) => Box::pin(std::future::ready(WriteResult::Done(tamada_model::KeyVersion::new("0")))),
        }
    }
}

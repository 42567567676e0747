//! The state that all key-value backends keep for one member: the key prefix, its name, timeouts and last writes.
//!
//! The last writes are cached only to skip writing the same value again. Every read and every watch event corrects the
//! cache.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tamada_dcs_lock::known::SeenRecord;
use tamada_model::{DcsScope, DcsTimeouts, KeyVersion, MemberName};
use tamada_os::locked;
use tamada_wire::keys::{Entry, FAILSAFE, RENEWAL, STATUS, member_key, status_json};
use tracing::{debug, error, warn};

use crate::Renewal;
use crate::backend::Item;

/// How many keys of a namespace are searched for other clusters.
pub const NAMESPACE_SEARCH_LIMIT: u16 = 10_000;

/// The key prefix of one cluster.
#[derive(Clone, Debug)]
pub struct Keys {
    /// With trailing slash, so that `zabbix` does not include `zabbix2`.
    prefix: String,
}

impl Keys {
    pub fn new(base: &str) -> Self {
        Self { prefix: format!("{}/", base.trim_end_matches('/')) }
    }

    pub fn key(&self, relative: &str) -> Vec<u8> {
        format!("{}{relative}", self.prefix).into_bytes()
    }

    pub fn relative<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        std::str::from_utf8(key.strip_prefix(self.prefix.as_bytes())?).ok()
    }

    /// The range of all keys with the prefix: from `…/` to `…0`, because `0` follows `/` in ASCII.
    pub fn whole_range(&self) -> (Vec<u8>, Vec<u8>) {
        let start = self.prefix.clone().into_bytes();
        let mut end = start.clone();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        (start, end)
    }

    /// The prefix one level up, which all clusters of the namespace share.
    pub fn namespace(&self) -> Self {
        Self::new(self.prefix.trim_end_matches('/').rsplit_once('/').map_or("", |(namespace, _)| namespace))
    }

    /// The other clusters that have an `initialize` key among `keys`.
    pub fn other_clusters<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
        let namespace = self.namespace();
        let others = keys.filter(|key| self.relative(key).is_none());
        others.filter_map(|key| Some(namespace.relative(key)?.strip_suffix("/initialize")?.to_owned())).collect()
    }
}

pub struct LocalState {
    pub keys: Keys,
    /// A client that runs tasks of its own shares these.
    pub times: Arc<Mutex<DcsTimeouts>>,
    me: MemberName,
    /// Whether this member held the lock at the last reply. The leader is not notified of changes to `/status`, and
    /// does not warn when its lock is under an earlier lease.
    leading: AtomicBool,
    /// Whether this client has ever written a member key. The client of a virtual IP's lock never does.
    is_member: AtomicBool,
    /// Whether a failure to write `/status` was logged since its last write.
    status_failure_logged: AtomicBool,
    last_written: Mutex<LastWritten>,
}

/// The values that this member last wrote.
#[derive(Default)]
struct LastWritten {
    /// The member key. Cleared when a read or a watch event shows another value, so that a deleted key is written
    /// again.
    member: Option<(String, Published)>,
    /// `/status` and `/failsafe`. Cleared when the lock is acquired or lost and when a read shows another value, so
    /// that an overwritten key is corrected even while the LSN does not advance.
    status: Option<String>,
    failsafe: Option<String>,
}

/// The member key as it was last written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Published {
    /// As reads show it in [`crate::kv::Item::session`].
    pub session: Option<String>,
    pub version: KeyVersion,
}

/// The keys that are written together with the lock: its record, and those of a renewal that have changed.
#[derive(Clone, Default, Debug)]
pub struct PendingWrites {
    /// The record that the new one follows.
    pub seen_record: SeenRecord,
    renewal: Option<String>,
    status: Option<String>,
    failsafe: Option<String>,
}

impl PendingWrites {
    pub(crate) fn set_renewal(&mut self, record: String, seen: SeenRecord) {
        (self.renewal, self.seen_record) = (Some(record), seen);
    }

    fn has_status(&self) -> bool {
        self.status.is_some() || self.failsafe.is_some()
    }

    /// After the DCS has refused the keys: leaves out `/status` and `/failsafe`, or else the record. Returns false if
    /// there was nothing left.
    pub fn shrink(&mut self) -> bool {
        let had_status = self.has_status();
        self.clear_status();
        had_status || self.renewal.take().is_some()
    }

    pub fn clear_status(&mut self) {
        (self.status, self.failsafe) = (None, None);
    }

    /// The keys, relative to the cluster's prefix, and their values.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let keys = [(RENEWAL, self.renewal.clone()), (STATUS, self.status.clone()), (FAILSAFE, self.failsafe.clone())];
        keys.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

impl LocalState {
    pub fn new(scope: DcsScope) -> Self {
        Self {
            keys: Keys::new(&scope.base),
            times: Arc::new(Mutex::new(scope.timeouts)),
            me: scope.name,
            leading: AtomicBool::new(false),
            is_member: AtomicBool::new(false),
            status_failure_logged: AtomicBool::new(false),
            last_written: Mutex::default(),
        }
    }

    pub fn times(&self) -> DcsTimeouts {
        *locked(&self.times)
    }

    pub fn set_times(&self, times: DcsTimeouts) {
        *locked(&self.times) = times;
    }

    pub fn me(&self) -> &MemberName {
        &self.me
    }

    pub fn name(&self) -> Vec<u8> {
        self.me.as_str().as_bytes().to_vec()
    }

    pub fn is_me(&self, value: &[u8]) -> bool {
        value == self.me.as_str().as_bytes()
    }

    pub fn member_key(&self) -> Vec<u8> {
        self.keys.key(&member_key(&self.me))
    }

    pub fn is_leading(&self) -> bool {
        self.leading.load(Ordering::Relaxed)
    }

    /// Records whether this member holds the lock.
    pub fn set_leading(&self, is_leader: bool) {
        let was_leader = self.leading.swap(is_leader, Ordering::Relaxed);
        if was_leader != is_leader {
            let mut last_written = locked(&self.last_written);
            last_written.status = None;
            last_written.failsafe = None;
        }
    }

    /// The last write of the member key, if it had this value.
    pub fn published(&self, value: &str) -> Option<Published> {
        let last_written = locked(&self.last_written);
        last_written.member.as_ref().filter(|(written, _)| written == value).map(|(_, published)| published.clone())
    }

    /// The member key as it was last written.
    pub fn published_item(&self) -> Option<Item> {
        let (value, Published { session, version }) = locked(&self.last_written).member.clone()?;
        Some(Item { key: member_key(&self.me), value: value.into_bytes(), version, session })
    }

    pub fn set_published(&self, value: String, published: Published) {
        self.is_member.store(true, Ordering::Relaxed);
        locked(&self.last_written).member = Some((value, published));
    }

    /// Makes the next touch write the member key again.
    pub fn forget_published(&self) {
        locked(&self.last_written).member = None;
    }

    /// A lease without keys is not renewed, so its expiry is no error.
    pub fn log_expired_lease(&self, message: &str) {
        match self.lease_has_keys() {
            true => error!("{message}"),
            false => debug!("a lease without keys has expired; requesting a new one"),
        }
    }

    fn lease_has_keys(&self) -> bool {
        self.is_leading() || self.is_member.load(Ordering::Relaxed)
    }

    /// The parts of the renewal that differ from what was last written.
    pub fn pending_writes(&self, renewal: &Renewal) -> PendingWrites {
        let last_written = locked(&self.last_written);
        let status = renewal.status.as_ref().map(status_json);
        let failsafe = renewal.failsafe.as_ref().map(|members| tamada_wire::json::compact(&members.clone().into()));
        PendingWrites {
            status: status.filter(|value| last_written.status.as_ref() != Some(value)),
            failsafe: failsafe.filter(|value| last_written.failsafe.as_ref() != Some(value)),
            ..PendingWrites::default()
        }
    }

    /// For a renewal that had to leave out its pending keys. Warns once, until they are written again.
    pub fn log_status_not_written(&self, reason: &str) {
        match self.status_failure_logged.swap(true, Ordering::Relaxed) {
            true => debug!("could not write the status key: {reason}"),
            false => warn!("could not write the status key: {reason}"),
        }
    }

    pub fn remember(&self, pending: &PendingWrites) {
        self.status_failure_logged.fetch_and(!pending.has_status(), Ordering::Relaxed);
        let mut last_written = locked(&self.last_written);
        if pending.status.is_some() {
            last_written.status.clone_from(&pending.status);
        }
        if pending.failsafe.is_some() {
            last_written.failsafe.clone_from(&pending.failsafe);
        }
    }

    /// Forgets each cached value that differs from the `entries` of a read, because another client has changed the key.
    pub fn forget_overwritten(&self, entries: &[Entry<'_>]) {
        let find = |key: &str| entries.iter().find(|entry| entry.key == key);
        let has = |key, value: &String| find(key).is_some_and(|entry| entry.value == value.as_bytes());
        let member = find(&member_key(&self.me));
        let is_published = |(value, published): &(String, Published)| {
            member.is_some_and(|entry| entry.session == published.session && entry.value == value.as_bytes())
        };
        let mut last_written = locked(&self.last_written);
        last_written.member.take_if(|published| !is_published(published));
        last_written.status.take_if(|value| !has(STATUS, value));
        last_written.failsafe.take_if(|value| !has(FAILSAFE, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_has_keys_while_the_lock_is_held_and_once_a_member_key_was_written() {
        let timeouts = tamada_model::Settings::default().dcs_timeouts();
        let local = LocalState::new(DcsScope { base: "/service/main".into(), name: MemberName::new("a"), timeouts });
        local.set_leading(true);
        assert!(local.lease_has_keys());
        local.set_leading(false);
        local.forget_published();
        assert!(!local.lease_has_keys());
        local.set_published(String::new(), Published { session: None, version: KeyVersion::new("1") });
        // A read has shown that the key expired with its lease.
        local.forget_overwritten(&[]);
        assert!(local.lease_has_keys());
    }

    #[test]
    fn the_key_range_excludes_clusters_with_longer_names() {
        let keys = Keys::new("/service/zabbix");
        assert_eq!(keys.whole_range(), (b"/service/zabbix/".to_vec(), b"/service/zabbix0".to_vec()));
        assert_eq!(keys.relative(b"/service/zabbix/members/a"), Some("members/a"));
        assert_eq!(keys.relative(b"/service/zabbix2/leader"), None);
    }
}

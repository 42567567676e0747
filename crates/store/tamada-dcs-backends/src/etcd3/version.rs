//! The warning about etcd releases that can revoke a live lease.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tamada_os::locked;
use tracing::warn;

use crate::http::Endpoint;

#[derive(Default)]
pub struct VersionCheck {
    warned: Mutex<BTreeSet<String>>,
}

impl VersionCheck {
    /// Warns once for each affected version.
    pub fn warn_once(&self, endpoint: &Endpoint, version: &str) {
        if let Some(fixed) = fixed_in(version)
            && locked(&self.warned).insert(version.to_owned())
        {
            warn!(
                "etcd {version} at {endpoint} can revoke a live lease when its raft leader stalls, which can cause a \
                 failover while the primary still accepts writes; upgrade etcd to {fixed} or later"
            );
        }
    }
}

/// The release to upgrade to; `None` if this one is not affected, or is not a version number.
pub(super) fn fixed_in(version: &str) -> Option<&'static str> {
    // The embedded store's etcd endpoint reports the protocol version that it implements, and does not have the bug.
    if version.contains("+tamada") {
        return None;
    }
    let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
    match (numbers.next()??, numbers.next()??, numbers.next()??) {
        (3, 0..=3, _) | (3, 4, 0..=30) => Some("3.4.31"),
        (3, 5, 0..=12) => Some("3.5.13"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_fix_are_affected() {
        for (version, fixed) in [
            ("3.3.27", Some("3.4.31")),
            ("3.4.30", Some("3.4.31")),
            ("3.4.31", None),
            ("3.5.0-beta.4", Some("3.5.13")),
            ("3.5.12", Some("3.5.13")),
            ("3.5.13", None),
            ("3.6.0", None),
            ("3.5.0+tamada.0.1.0", None),
            ("", None),
        ] {
            assert_eq!(fixed_in(version), fixed, "{version}");
        }
    }
}

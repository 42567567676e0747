//! The certificates that the store refuses. The agents decide which, and write a key for each.

use tamada_net::tls::Fingerprint;

use super::{LocalNode, Node};
use crate::Keys;

/// Followed by a certificate's fingerprint. The value is the name of the host that had it.
pub const REVOKED_CERTIFICATES: &str = "tamada-store/certificates/revoked/";

impl Node {
    /// Completes once this node has applied the revocation, and so at its first poll if it already has.
    pub(super) async fn until_revoked(&self, certificate: Fingerprint) {
        let key = Keys::One(format!("{REVOKED_CERTIFICATES}{certificate}").into());
        loop {
            let mut changes = self.machine.watch(key.clone(), None);
            if !self.stored(key.clone()).is_empty() {
                return;
            }
            // A snapshot ends the watch, and may have the key too.
            let _ = changes.next().await;
        }
    }
}

impl LocalNode {
    pub async fn until_revoked(&self, certificate: Fingerprint) {
        self.node.until_revoked(certificate).await;
    }
}

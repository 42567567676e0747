//! Strict mode with `local_only` or `remote_only`: no standby in an excluded site confirms a commit.
//!
//! Such a standby is never a candidate. But the parameter is derived from the key before a promotion and while there is
//! no candidate, so it has to leave the key too. The former leader's remote standbys may be its successor's local ones.

use crate::types::decision::Note;

use super::quorum::Names;
use super::{SyncStep, SyncView, listed};

impl SyncView<'_> {
    /// The quorum stays, so every set that can elect by the new key could elect by the old one.
    pub(super) fn without_excluded_sites(&self) -> Option<SyncStep> {
        let (me, settings) = (self.view.me, self.view.settings);
        if !settings.synchronous_mode_strict || self.key.leader.as_ref() != Some(&me.name) {
            return None;
        }
        let (mode, standbys) = (settings.synchronous_cross_site, self.key.standbys.iter().cloned());
        let (kept, excluded): (Names, Names) =
            standbys.partition(|name| mode.allows(me.site.as_ref(), self.cluster.site_of(name)));
        if excluded.is_empty() {
            return None;
        }
        let text = format!("Removing [{}] from /sync: synchronous_cross_site is {}", listed(&excluded), mode.text());
        let quorum = self.key.quorum as usize;
        let (quorum, kept) = if quorum < kept.len() { (quorum, kept) } else { (0, Names::new()) };
        Some(self.key(quorum, kept, Note::info(text)))
    }
}

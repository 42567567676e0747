//! The REST addresses at which the router looks for its cluster, and the file that keeps them over a restart.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tamada_model::SystemId;
use tamada_wire::rest::TopologyDocument;
use tokio::sync::watch;
use tracing::warn;

use crate::follow::check::base_url;

const FILE: &str = "members.json";
const MAX_FORMER_MEMBERS: usize = 16;
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct AddressBook {
    known: KnownMembers,
    /// The address that gave the last current answer.
    preferred: Option<String>,
    /// The file, and the channel to the task that writes it.
    file: Option<(PathBuf, watch::Sender<KnownMembers>)>,
}

/// The content of the file.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct KnownMembers {
    /// The rest was learnt with this `scope` and this `router.members`.
    scope: String,
    configured: Vec<String>,
    database_system_identifier: Option<String>,
    members: Vec<String>,
    /// Most recent first. A stopped member has no key, and may be the first to come back.
    former_members: Vec<String>,
}

impl AddressBook {
    /// Another list may be meant for another cluster, such as a restored copy, so what was learnt is then forgotten.
    pub fn configure(&mut self, scope: &str, configured: Vec<String>, data_dir: Option<&PathBuf>) {
        let path = data_dir.map(|directory| directory.join(FILE));
        let applies = |known: &KnownMembers| known.scope == scope && known.configured == configured;
        if !applies(&self.known) {
            let stored = path.as_deref().and_then(load).filter(applies);
            self.known =
                stored.unwrap_or(KnownMembers { scope: scope.to_owned(), configured, ..KnownMembers::default() });
            self.preferred = None;
        }
        if self.file.as_ref().map(|(path, _)| path) != path.as_ref() {
            self.file = path.map(|path| {
                let (sender, contents) = watch::channel(KnownMembers::default());
                tokio::spawn(keep_written(path.clone(), contents));
                (path, sender)
            });
        }
    }

    /// In the order in which they are asked.
    pub fn urls(&self) -> Vec<String> {
        let KnownMembers { members, configured, former_members, .. } = &self.known;
        distinct(self.preferred.iter().chain(members).chain(configured).chain(former_members))
    }

    pub fn prefer(&mut self, url: String) {
        self.preferred = Some(url);
    }

    /// An address that has left the cluster may since belong to another of the same name. A present member may report a
    /// new identifier, as after a major upgrade.
    pub fn check_identity(&self, url: &str, found: Option<SystemId>) -> Result<(), String> {
        let Some(expected) = &self.known.database_system_identifier else { return Ok(()) };
        let found = found.map_or_else(|| "none".to_owned(), |id| id.to_string());
        if found == *expected || self.known.members.iter().any(|member| member == url) {
            return Ok(());
        }
        Err(format!(
            "it is in another cluster of this name (system identifier {found}, not {expected}); to use that one, \
             delete {FILE} in router.data_dir and restart the router"
        ))
    }

    pub fn learn(&mut self, document: &TopologyDocument) {
        let urls = document.members.values().filter_map(|member| member.api_url.as_deref());
        let members: Vec<_> = urls.map(|url| base_url(url).to_owned()).collect();
        if members.is_empty() {
            return;
        }
        let known = &mut self.known;
        known.former_members =
            distinct(known.members.iter().chain(&known.former_members).filter(|url| !members.contains(url)));
        known.former_members.truncate(MAX_FORMER_MEMBERS);
        known.members = members;
        if let Some(id) = document.system_id {
            known.database_system_identifier = Some(id.to_string());
        }
        if let Some((_, contents)) = &self.file {
            contents.send_if_modified(|old| std::mem::replace(old, known.clone()) != *known);
        }
    }
}

fn distinct<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    urls.filter(|url| seen.insert(*url)).cloned().collect()
}

fn load(path: &Path) -> Option<KnownMembers> {
    match std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(known) => Some(known),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            warn!("router: cannot read {} ({error}); starting from router.members", path.display());
            None
        }
    }
}

/// No route waits for the disk.
async fn keep_written(path: PathBuf, mut contents: watch::Receiver<KnownMembers>) {
    let mut has_failed = false;
    while contents.changed().await.is_ok() {
        let (file, known) = (path.clone(), contents.borrow_and_update().clone());
        let written = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(file.with_file_name(""))?;
            tamada_os::file::replace(&file, serde_json::to_vec_pretty(&known)?, 0o644)
        });
        let Err(error) = written.await.unwrap_or_else(|error| Err(error.into())) else {
            has_failed = false;
            continue;
        };
        if !std::mem::replace(&mut has_failed, true) {
            warn!("router: cannot write {} ({error}); a restart would forget new members", path.display());
        }
        tokio::time::sleep(WRITE_RETRY_INTERVAL).await;
        if contents.has_changed().is_ok() {
            contents.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_format_4_is_read() {
        let known =
            load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fixtures/format-4/operations").join(FILE))
                .unwrap();
        let url = |host: u8| format!("https://127.0.0.{host}:8008");
        assert_eq!((known.scope.as_str(), known.configured), ("main", [1, 2, 3, 4].map(url).to_vec()));
        assert!(known.members.contains(&url(1)) && known.former_members.contains(&url(4)));
        assert!(known.database_system_identifier.is_some());
    }
}

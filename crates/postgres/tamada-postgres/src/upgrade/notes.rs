//! The file `pg_stat/tamada.upgrade.json` in the new data: what the work after the upgrade must know of the time before.
//!
//! It is complete before the standbys link, and never changes afterwards. It lies among PostgreSQL's own files, so every
//! standby, clone and backup has it, and any later primary can compare it with the catalogs.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::rebuilds::Stale;
use super::{Step, refused, unique_indexes};
use crate::PgError;

pub(super) const FILE: &str = "pg_stat/tamada.upgrade.json";

/// Autovacuum analyzes neither kind, so their statistics are the operator's choice.
const ANALYZED_BY_HAND: &str = "SELECT oid FROM pg_class c WHERE relkind IN ('p', 'f') AND EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)";

/// The OIDs of relations, which `pg_upgrade` keeps, by the name of their database.
pub(super) type Relations = BTreeMap<String, BTreeSet<u32>>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// The partitioned and foreign tables that had statistics.
    pub analyzed: Relations,
    /// The relations whose contents the new version may compute differently, and why.
    pub suspects: Relations,
    pub causes: BTreeSet<String>,
    /// What has to be rebuilt of them.
    pub(super) stale: Vec<Stale>,
    /// The warnings of `pg_upgrade` that name no relation, so that no catalog shows their cure.
    pub warnings: BTreeSet<String>,
}

impl Step<'_> {
    /// What only the old version can tell.
    pub(super) async fn take_notes(&self, databases: &[String], to: tamada_model::PgMajor) -> Result<Notes, PgError> {
        let mut notes = self.inherited_suspects().await?;
        for database in databases {
            let client = &mut self.session(Some(database)).await?;
            unique_indexes::require_none_disabled(client, database).await?;
            let analyzed = client.query_rows(ANALYZED_BY_HAND).await?.into_iter().filter_map(|row| row.number(0));
            notes.analyzed.insert(database.clone(), analyzed.collect());
            notes.add_text_search(client, database, to).await?;
        }
        Ok(notes)
    }

    /// Empty if the data has not been through an upgrade.
    pub(super) async fn load_notes(&self, data_dir: &Path) -> Result<Notes, PgError> {
        let path = data_dir.join(FILE);
        let load = move |_: &_| match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Notes::default()),
            read => serde_json::from_slice(&read.map_err(PgError::file("reading", &path))?)
                .map_err(|error| refused(format!("{} is damaged ({error}); delete it", path.display()))),
        };
        self.files.run(load).await
    }

    pub(super) async fn save_notes(&self, notes: &Notes, data_dir: &Path) -> Result<(), PgError> {
        let (directory, text) = (PathBuf::from(data_dir), format!("{:#}\n", serde_json::json!(notes)));
        let save = move |_: &_| {
            // A backup may read the data with the group's access.
            let (path, mode) = (directory.join(FILE), fs::metadata(&directory).map(|it| it.mode() & 0o640));
            mode.and_then(|mode| tamada_os::file::replace(&path, text, mode)).map_err(PgError::file("writing", &path))
        };
        self.files.run(save).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notes_of_format_4_are_read_whole() {
        crate::testing::assert_read_whole("format-4/operations/tamada.upgrade.json", |bytes| {
            serde_json::to_string(&serde_json::from_slice::<Notes>(bytes).unwrap()).unwrap()
        });
    }
}

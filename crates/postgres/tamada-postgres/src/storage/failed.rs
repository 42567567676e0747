//! Keeps the files of a failed bootstrap in `<directory>.failed`, for diagnosis.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use tamada_model::PgMajor;

use super::{Layout, ownership, tree};
use crate::PgError;

/// Marks a `.failed` directory as the agent's. Only such a one is replaced after the next failure.
const TAG: &str = "tamada.failed";

/// How many names are tried: `.failed`, `.failed.1` and so on.
const NAMES: u8 = 10;

impl Layout {
    /// Moves the cluster's files to the `.failed` directories as far as possible, and links those to each other.
    pub fn keep_for_diagnosis(&mut self, major: PgMajor) -> Result<(), PgError> {
        self.check_no_other_data()?;
        self.follow_links();
        self.exclude_shared(major);
        let mut files = self.internal_files()?;
        // pg_control moves first, so that a half moved directory does not look like a database.
        files.sort_by_key(|file| tree::name(file) != "global");
        let Some(kept) = keep(&self.data_dir, &files) else { return Ok(()) };
        let links = tree::entries(&kept.join("pg_tblspc"))?.into_iter().chain([kept.join("pg_wal")]);
        for link in links {
            let Some(directory) = ownership::link_target(&link).map(|target| tree::resolved(&target)) else { continue };
            match keep(&directory, &self.external_files(&directory, major)?) {
                Some(kept) => tree::link(&kept, &link)?,
                // The next bootstrap uses the directory, so the kept files must not link to it.
                None => tree::remove(&link)?,
            }
        }
        Ok(())
    }
}

/// Moves `files` out of `directory`, and returns their new directory. A file that cannot be renamed stays.
pub(super) fn keep(directory: &Path, files: &[PathBuf]) -> Option<PathBuf> {
    if files.iter().all(|file| file.is_symlink()) || tree::is_mount_point(&tree::resolved(directory)) {
        return None;
    }
    let kept = create(directory).inspect_err(|error| tracing::error!("{}", error.with_causes())).ok()?;
    tracing::info!("moving the contents of {} to {}", directory.display(), kept.display());
    for file in files {
        if let Err(error) = fs::rename(file, kept.join(file.file_name().unwrap_or_default())) {
            tracing::warn!("could not move {}: {error}", file.display());
        }
    }
    Some(kept)
}

fn create(directory: &Path) -> Result<PathBuf, PgError> {
    let first = tree::sibling(&tree::resolved(directory), "failed");
    let mut names = std::iter::once(first.clone()).chain((1..NAMES).map(|n| tree::sibling(&first, &n.to_string())));
    let is_free = |path: &PathBuf| !tree::exists(path) || (path.join(TAG).exists() && tree::remove(path).is_ok());
    let path = names.find(is_free).unwrap_or(first);
    let created = fs::DirBuilder::new().mode(0o700).create(&path).and_then(|()| fs::write(path.join(TAG), ""));
    created.map_err(PgError::file("creating directory", &path))?;
    Ok(path)
}

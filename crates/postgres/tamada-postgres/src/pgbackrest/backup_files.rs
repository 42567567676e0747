//! Finds out what the repository has of each backup, for [`Catalog::restorability`].
//!
//! Only pgBackRest knows whether it can use a manifest, and it must download one to say so. A manifest has a line for
//! each file of the database. So the answer is kept until the listing of the backup's directory shows a change.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tamada_backup::{BackupFiles, Catalog};
use tamada_model::Mono;
use tamada_os::clock::{self, Deadline};

use super::{PgBackRest, Repository, one_line};
use crate::PgError;

/// pgBackRest holds a whole manifest in memory.
const CONCURRENCY: usize = 4;
/// How many older backups a periodic check lists again.
const OLDER_PER_CHECK: usize = 2;
/// pgBackRest quotes the line that it cannot parse, which may be anything.
const MAX_QUOTE_CHARS: usize = 160;
/// pgBackRest's errors that are about a manifest itself. Any other is about the way to it.
const DEFECTS: [&str; 5] = ["FormatError", "JsonFormatError", "ChecksumError", "CryptoError", "FileMissingError"];

/// Which of the backups that are known already are looked at again. A removed directory is noticed in any case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recheck {
    /// Before a decision: each directory is listed, and the newest manifest is read even if it looks the same.
    All,
    /// For the periodic check, whose cost must not grow with the backups: the newest, and the others in turn.
    InTurn,
}

/// By the repository's name and number, and the backup's label.
pub(super) type Inspections = BTreeMap<(String, Option<u32>), BTreeMap<String, Inspection>>;

/// The state of one backup's own directory.
#[derive(Clone)]
pub(super) struct Inspection {
    at: Mono,
    /// The size and the time of the manifest and of its copy.
    stamp: [Value; 2],
    files: BackupFiles,
}

impl PgBackRest {
    /// Sets the `files` of each backup, the newest first, and leaves half of the repository's time to the caller.
    pub(super) async fn inspect_backups(
        &self,
        repository: &Repository,
        catalog: &mut Catalog,
        references: &BTreeMap<String, Vec<String>>,
        recheck: Recheck,
    ) {
        let repository = Repository { deadline: Deadline::after(repository.deadline.left() / 2), ..repository.clone() };
        let listed = catalog.backups.iter().rev().map(|backup| &backup.label);
        // An offline backup is not in the catalog, but can be a base.
        let unlisted: BTreeSet<&String> =
            references.values().flatten().filter(|base| !references.contains_key(*base)).collect();
        let labels: Vec<String> = listed.chain(unlisted).cloned().collect();
        let found = Box::pin(self.inspect_all(&repository, &labels, recheck)).await;
        for backup in &mut catalog.backups {
            let bases = references.get(&backup.label).map_or(&[][..], Vec::as_slice);
            backup.files = match &found {
                Ok(found) => with_bases(&backup.label, bases, found),
                Err(error) => unknown(error),
            };
        }
    }

    /// The reason if pgBackRest cannot use the manifest now, whatever was known of it.
    pub(super) async fn manifest_defect(&self, repository: &Repository, label: &str) -> Option<String> {
        match self.inspect(repository, label, None).await {
            BackupFiles::BadManifest(why) => Some(why),
            BackupFiles::NotRead | BackupFiles::Unknown(_) | BackupFiles::Present | BackupFiles::Missing(_) => None,
        }
    }

    async fn inspect_all(
        &self,
        repository: &Repository,
        labels: &[String],
        recheck: Recheck,
    ) -> Result<BTreeMap<String, BackupFiles>, PgError> {
        let Some((newest, older)) = labels.split_first() else { return Ok(BTreeMap::new()) };
        let directories = repository.json(&["repo-ls", &format!("backup/{}", repository.config.stanza)]).await?;
        let key = key(repository);
        let mut known = self.inspections.with(|all| {
            let known = all.entry(key).or_default();
            known.retain(|label, _| !directories[label].is_null());
            known.clone()
        });
        let due = due(older, &known, recheck);
        if recheck == Recheck::All {
            known.remove(newest);
        }
        let (mut found, mut inspections) = (BTreeMap::new(), Vec::new());
        for label in labels {
            match known.remove(label) {
                _ if directories[label].is_null() => {
                    found.insert(label.clone(), BackupFiles::Missing(label.clone()));
                }
                Some(last) if label != newest && !due.contains(&label) => {
                    found.insert(label.clone(), last.files);
                }
                last => inspections.push(async move { (label.clone(), self.inspect(repository, label, last).await) }),
            }
        }
        found.extend(stream::iter(inspections).buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
        Ok(found)
    }

    /// "Unknown" is not kept, and ends the earlier answer. That stays only if the time is used up, as by many other backups.
    async fn inspect(&self, repository: &Repository, label: &str, last: Option<Inspection>) -> BackupFiles {
        let result = match (read_directory(repository, label, last.clone()).await, last) {
            (Err(PgError::TimedOut(_)), Some(last)) => Ok(last),
            (result, _) => result,
        };
        let (key, kept) = (key(repository), result.as_ref().ok().cloned());
        self.inspections.with(|all| {
            let known = all.entry(key).or_default();
            known.remove(label);
            known.extend(kept.map(|kept| (label.to_owned(), kept)));
        });
        result.map_or_else(|error| unknown(&error), |inspection| inspection.files)
    }
}

fn key(repository: &Repository) -> (String, Option<u32>) {
    (repository.config.repository_name(), repository.config.repo)
}

/// The known ones of the `older` backups that are listed again.
fn due<'l>(older: &'l [String], known: &BTreeMap<String, Inspection>, recheck: Recheck) -> Vec<&'l String> {
    let mut due: Vec<&String> = older.iter().filter(|label| known.contains_key(*label)).collect();
    if recheck == Recheck::InTurn {
        due.sort_by_key(|label| known[*label].at);
        due.truncate(OLDER_PER_CHECK);
    }
    due
}

async fn read_directory(repository: &Repository, label: &str, last: Option<Inspection>) -> Result<Inspection, PgError> {
    let entries = repository.json(&["repo-ls", &format!("backup/{}/{label}", repository.config.stanza)]).await?;
    let stamp = ["backup.manifest", "backup.manifest.copy"].map(|name| entries[name].clone());
    let is_unchanged = |last: &Inspection| last.stamp == stamp && !matches!(last.files, BackupFiles::Missing(_));
    let files = match last.filter(is_unchanged) {
        _ if entries["pg_data"].is_null() && entries["bundle"].is_null() => BackupFiles::Missing(label.to_owned()),
        // With only the copy, pgBackRest takes the backup for an unfinished one.
        _ if stamp[0].is_null() => BackupFiles::BadManifest("backup.manifest is missing".to_owned()),
        Some(last) => last.files,
        // Before pgBackRest 2.41, `--set` has no output as JSON.
        None => manifest_status(
            &repository.run(&["info", &format!("--set={label}")]).await?,
            label,
            repository.config.group,
        )?,
    };
    Ok(Inspection { at: clock::mono(), stamp, files })
}

/// Reads the output of `info --set`, which exits with 0 whatever it finds. After an error it lists no backup.
pub fn manifest_status(output: &str, label: &str, group: Option<i64>) -> Result<BackupFiles, PgError> {
    if output.lines().any(|line| line.ends_with(&format!(" backup: {label}"))) {
        return Ok(BackupFiles::Present);
    }
    let causes = output.split_once("unable to load backup manifest file").map_or("", |(_, causes)| causes);
    let causes = causes.lines().skip(1).filter_map(|line| line.trim().split_once(": "));
    let causes: Vec<_> = causes.filter(|(kind, _)| kind.ends_with("Error") && !kind.contains(' ')).collect();
    match causes.first() {
        Some((_, why)) if causes.iter().all(|(kind, _)| DEFECTS.contains(kind)) => {
            let why: String = why.chars().filter(|c| !c.is_control()).take(MAX_QUOTE_CHARS).collect();
            Ok(BackupFiles::BadManifest(one_line(&why, group)))
        }
        Some(_) | None => {
            let status = output.split_once("status: ").map_or(output, |(_, status)| status);
            Err(PgError::Misconfigured(one_line(status.split("cipher: ").next().unwrap_or(status), group)))
        }
    }
}

/// A restore reads the files of the bases, but not their manifests.
fn with_bases(label: &str, bases: &[String], found: &BTreeMap<String, BackupFiles>) -> BackupFiles {
    let own = found.get(label).cloned().unwrap_or(BackupFiles::NotRead);
    let bases = || bases.iter().filter_map(|base| found.get(base));
    let missing = bases().find(|base| matches!(base, BackupFiles::Missing(_)));
    let unknown = bases().find(|base| matches!(base, BackupFiles::Unknown(_)));
    match own {
        BackupFiles::Present | BackupFiles::Unknown(_) => missing.or(unknown).cloned().unwrap_or(own),
        BackupFiles::NotRead | BackupFiles::Missing(_) | BackupFiles::BadManifest(_) => own,
    }
}

fn unknown(error: &PgError) -> BackupFiles {
    BackupFiles::Unknown(match error {
        PgError::TimedOut(_) => "pgBackRest has not read it in time".to_owned(),
        error => error.with_causes(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_an_error_about_the_manifest_itself_makes_it_bad() {
        let status = |causes: [&str; 2]| {
            let output = format!(
                "stanza: m\n    status: error (other)\n      [X] unable to load backup manifest file 'a' or 'b':\n      \
                 {}\n    cipher: none\n",
                causes.join("\n      ")
            );
            manifest_status(&output, "F", None).map_err(|error| error.to_string())
        };
        let (garbled, refused) = ("FormatError: at line 47: t\x1bwo", "FileOpenError: [13] Permission denied");
        let bad = Ok(BackupFiles::BadManifest("at line 47: two".into()));
        assert_eq!(status([garbled, "FileMissingError: b"]), bad);
        assert!(status([garbled, refused]).unwrap_err().ends_with(refused), "the copy may be good");
        assert!(status(["ServiceError: 503", "ServiceError: 503"]).is_err());
        assert!(manifest_status("    status: error (requested backup not found)\n", "F", None).is_err());
        assert_eq!(
            manifest_status("    status: ok\n\n        full backup: F\n", "F", None).unwrap(),
            BackupFiles::Present
        );
    }

    #[test]
    fn a_periodic_check_lists_only_the_backups_that_have_waited_longest() {
        let labels: Vec<String> = (0..50).map(|number| number.to_string()).collect();
        let inspection = |number: u64| Inspection {
            at: Mono::default() + Duration::from_secs((number + 10) % 50),
            stamp: Default::default(),
            files: BackupFiles::Present,
        };
        let known: BTreeMap<_, _> = labels.iter().cloned().zip((0..).map(inspection)).collect();
        assert_eq!(due(&labels, &known, Recheck::InTurn), ["40", "41"]);
        assert_eq!(due(&labels, &known, Recheck::All).len(), 50);
    }
}

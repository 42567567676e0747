//! Lists the archived segments and reads the timeline history files. `pgbackrest info` names only the lowest and the
//! highest segment, which shows neither gaps nor abandoned timelines.

use std::collections::BTreeMap;
use std::path::Path;

use tamada_backup::{Branch, Catalog, WalRun, WalTail};
use tamada_model::{Lineage, Lsn, SegmentSize, Timeline, WalBytes, Wall};

use super::{Repository, info};
use crate::PgError;
use crate::inspect::history;

/// The reason in a history file after a promotion at the end of the WAL. PostgreSQL does not translate it.
const NO_TARGET: &str = "no recovery target specified";

/// The modification time of each file, by its path in the repository.
pub type Listing = BTreeMap<String, Wall>;

/// Completes the stanza's catalog, except for the tails.
pub(super) async fn read(repository: &Repository, stanza: info::Stanza) -> Result<Catalog, PgError> {
    let listing = list(repository, &stanza.archives, &["--recurse"]).await?;
    let branches = read_branches(repository, &listing).await?.into_values().collect();
    Ok(Catalog { wal: runs(&listing, stanza.catalog.segment_size), branches, ..stanza.catalog })
}

pub(super) async fn list(repository: &Repository, archives: &[String], options: &[&str]) -> Result<Listing, PgError> {
    let mut listing = Listing::new();
    for archive in archives {
        let entries = repository.json(&[&["repo-ls"], options, &[archive.as_str()]].concat()).await?;
        listing.append(&mut parse_listing(archive, &entries));
    }
    Ok(listing)
}

pub fn parse_listing(archive: &str, entries: &serde_json::Value) -> Listing {
    let files = entries.as_object().into_iter().flatten().filter(|(_, entry)| entry["type"] == "file");
    files.filter_map(|(path, entry)| Some((format!("{archive}/{path}"), info::time(&entry["time"])?))).collect()
}

/// What the archive has of one timeline's history file.
pub(crate) enum ArchivedHistory {
    /// The file itself. Timeline 1 needs none.
    Complete,
    /// Its entries, which the file of a later timeline or the cluster's history repeats.
    FromDescendant(String),
    Missing,
}

impl ArchivedHistory {
    /// The file that a replay needs in `pg_wal`, if the archive lacks it.
    pub fn substitute(self, timeline: Timeline) -> Option<String> {
        match self {
            ArchivedHistory::Complete => None,
            ArchivedHistory::FromDescendant(text) => Some(text),
            // No other timeline is known to lead to this one, so the backup is on it, and the replay needs no entry.
            ArchivedHistory::Missing => Some(format!("# The history file of timeline {timeline} was not archived.\n")),
        }
    }
}

pub(super) async fn history(
    repository: &Repository,
    archives: &[String],
    timeline: Timeline,
    own: Option<Lineage>,
) -> Result<ArchivedHistory, PgError> {
    if timeline == Timeline::FIRST {
        return Ok(ArchivedHistory::Complete);
    }
    let mut known = read_branches(repository, &list(repository, archives, &[]).await?).await?;
    // The cluster's timeline is planned with even before its file is archived.
    for (timeline, fork) in own.iter().flat_map(Lineage::spans).filter_map(|span| Some((span.timeline, span.fork?))) {
        let branch = Branch { timeline, parent: fork.timeline, at: fork.lsn, is_restore: false, archived_at: None };
        known.entry(timeline).or_insert(branch);
    }
    Ok(match known.get(&timeline) {
        None => ArchivedHistory::Missing,
        Some(branch) if branch.archived_at.is_some() => ArchivedHistory::Complete,
        Some(branch) => ArchivedHistory::FromDescendant(history_text(branch, &known)),
    })
}

/// The history file of the timeline that begins at `branch`.
pub fn history_text(branch: &Branch, known: &BTreeMap<Timeline, Branch>) -> String {
    let parent = |child: &&Branch| known.get(&child.parent).filter(|parent| parent.timeline < child.timeline);
    let line = |branch: &Branch| {
        let reason = if branch.is_restore { "at a recovery target" } else { NO_TARGET };
        format!("{}\t{}\t{reason}\n", branch.parent, branch.at)
    };
    let ancestors: Vec<&Branch> = std::iter::successors(Some(branch), parent).collect();
    ancestors.into_iter().rev().map(line).collect()
}

pub(super) fn history_files(listing: &Listing) -> BTreeMap<Timeline, &str> {
    listing
        .keys()
        .filter(|path| path.ends_with(".history"))
        .filter_map(|path| Some((history::timeline_of(Path::new(file_name(path)))?, path.as_str())))
        .collect()
}

async fn read_branches(repository: &Repository, listing: &Listing) -> Result<BTreeMap<Timeline, Branch>, PgError> {
    let paths = history_files(listing);
    let archived: BTreeMap<Timeline, Wall> = paths.iter().map(|(timeline, path)| (*timeline, listing[*path])).collect();
    let mut known = BTreeMap::new();
    // A history file describes all ancestors, so only the newest one and those of abandoned timelines are fetched.
    for (timeline, path) in paths.iter().rev() {
        if !known.contains_key(timeline) {
            let text = repository.run(&["repo-get", path]).await?;
            for branch in branches(*timeline, &text, &archived) {
                known.entry(branch.timeline).or_insert(branch);
            }
        }
    }
    Ok(known)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub fn runs(listing: &Listing, size: SegmentSize) -> Vec<WalRun> {
    // A segment is stored as NAME-CHECKSUM, with the extension of its compression. An upload in progress ends in `.tmp`.
    let segments: BTreeMap<(Timeline, Lsn), Wall> = listing
        .iter()
        .map(|(path, time)| (file_name(path), *time))
        .filter(|(name, _)| !name.ends_with(".tmp"))
        .filter_map(|(name, time)| Some((size.parse_file_name(name.split_once('-')?.0)?, time)))
        .collect();
    let mut runs: Vec<WalRun> = Vec::new();
    for ((timeline, start), archived_at) in segments {
        let end = start + WalBytes::new(size.bytes());
        let start = runs.pop_if(|run| (run.timeline, run.end) == (timeline, start)).map_or(start, |run| run.start);
        runs.push(WalRun { timeline, start, end, archived_at, tail: WalTail::default() });
    }
    runs
}

/// Each line of a history file ends one timeline. The next line, or the file's name, gives its child.
pub fn branches(timeline: Timeline, text: &str, archived: &BTreeMap<Timeline, Wall>) -> Vec<Branch> {
    let lines = history::lines(text);
    let children = lines.iter().skip(1).map(|(child, ..)| *child).chain([timeline.number()]);
    let branch = |((parent, at, reason), child): (&(u32, Lsn, String), u32)| {
        let (parent, timeline) = (Timeline::new(*parent)?, Timeline::new(child)?);
        let (is_restore, archived_at) = (reason.trim() != NO_TARGET, archived.get(&timeline).copied());
        Some(Branch { timeline, parent, at: *at, is_restore, archived_at })
    };
    lines.iter().zip(children).filter_map(branch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_segments_form_runs() {
        let names = [
            "0000000100000000/0000000100000000000000FF-2c31.lz4",
            "0000000100000001/000000010000000100000000-6ec8",
            "0000000100000001/000000010000000100000000.00000028.backup",
            "0000000100000001/000000010000000100000001-d6af.lz4.pgbackrest.tmp",
            "0000000100000001/000000010000000100000002-d6af.lz4",
            "0000000100000001/000000010000000100000003.partial-d6af.lz4",
            "00000002.history",
            "0000000200000001/000000020000000100000003-d6af.lz4",
        ];
        let listing: Listing = names
            .into_iter()
            .zip(0..)
            .map(|(name, time)| (name.to_owned(), Wall::from_micros(time * 1_000_000)))
            .collect();
        let text = |run: WalRun| format!("{} {}-{} at {}", run.timeline, run.start, run.end, run.archived_at.seconds());
        let runs: Vec<String> = runs(&listing, SegmentSize::DEFAULT).into_iter().map(text).collect();
        assert_eq!(runs, ["1 0/FF000000-1/1000000 at 1", "1 1/2000000-1/3000000 at 4", "2 1/3000000-1/4000000 at 7"]);
    }

    #[test]
    fn a_history_file_tells_restores_from_failovers() {
        let text = "1\t0/40000A0\tno recovery target specified\n\n2\t0/5000100\tbefore 2025-09-24 12:00:01.5+00\n\n";
        let found = branches(Timeline::new(4).unwrap(), text, &BTreeMap::new());
        let found: Vec<_> =
            found.iter().map(|branch| (branch.parent.number(), branch.timeline.number(), branch.is_restore)).collect();
        assert_eq!(found, [(1, 2, false), (2, 4, true)]);
    }
}

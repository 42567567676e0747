//! What the primary concludes from a repository: whether its WAL can be restored, who else writes there, and whether old
//! backups may expire.

use tamada_model::{Lineage, Lsn, Timeline, Wall};

use crate::histories::NOTICE_SECONDS;
use crate::{Backup, BackupFiles, Catalog, HistoryEnd, Restorability, Uncovered, WalRun};

/// What is wrong with one repository, as sentences for the operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepositoryCheck {
    /// Why the WAL that PostgreSQL counts as archived cannot be restored.
    pub unrestorable: Option<String>,
    pub cure: Option<Cure>,
    /// The repository could not be read, so the rest is unknown.
    pub is_incomplete: bool,
    pub foreign: Option<String>,
    /// The [`Catalog::foreign_timelines`].
    pub foreign_timelines: Vec<Timeline>,
    /// The [`Catalog::abandoned_timelines`].
    pub abandoned_timelines: Vec<Timeline>,
    /// The [`Catalog::mixed`] ones.
    pub mixed_timelines: Vec<Timeline>,
    /// Those of them in which other records were found.
    pub proven_mixed: Vec<Timeline>,
    /// One of those is being read again, and the next check goes on with that.
    pub is_under_review: bool,
    pub damaged: Option<String>,
    /// The [`Catalog::lost_backup`].
    pub lost_backup: Option<String>,
    /// The [`Catalog::useless_fulls`].
    pub useless_fulls: usize,
    pub expiry_held: Option<String>,
    pub short_of_space: Option<String>,
    /// The path and the inode of a repository that has a backup.
    pub directory: Option<(String, u64)>,
    /// How many segments the check has listed.
    pub segments: u32,
}

/// What would make a repository restorable again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cure {
    Backup,
    /// The newest segment is missing, so only the next one can show whether WAL still arrives.
    BackupIfWalArrives,
}

/// Files that this cluster's history has not written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Foreign {
    History(HistoryEnd),
    /// The history file, WAL or backups of another timeline with one of the cluster's IDs. A former primary may have
    /// written them.
    SameId(Timeline),
}

impl Foreign {
    /// The finding for the operator; `None` if there is nothing.
    pub fn describe(found: &[Self]) -> Option<String> {
        let (mut histories, mut texts) = (Vec::new(), Vec::new());
        for foreign in found {
            match foreign {
                Foreign::History(end) => histories.push(end.to_string()),
                Foreign::SameId(timeline) => texts.push(format!(
                    "timeline ID {timeline} was used twice: the archive has files of another server that ran on a \
                     timeline {timeline} of its own"
                )),
            }
        }
        if !histories.is_empty() {
            texts.push(format!("another cluster has written to the stanza: {}", histories.join("; ")));
        }
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}

impl Catalog {
    fn own_lineage(&self) -> Lineage {
        self.lineage(self.own.unwrap_or(self.newest_timeline()))
    }

    /// The number of archived segments on all timelines.
    pub fn segment_count(&self) -> u32 {
        let bytes: u64 = self.wal.iter().map(|run| run.end.bytes().saturating_sub(run.start.bytes())).sum();
        (bytes / self.segment_size.bytes()).try_into().unwrap_or(u32::MAX)
    }

    /// The newest backup in the cluster's history.
    pub fn last_own_backup(&self) -> Option<&Backup> {
        let own = self.own_lineage();
        self.backups.iter().rfind(|backup| backup.is_in(&own))
    }

    /// The backup from which the cluster's present state would be restored. If none can be, the newest.
    pub fn last_usable_backup(&self) -> Option<&Backup> {
        let own = self.own_lineage();
        let usable = self.backups.iter().rfind(|backup| backup.is_in(&own) && !self.restorability(backup).is_no());
        usable.or_else(|| self.last_own_backup())
    }

    /// Why one of the cluster's backups before the newest cannot be restored.
    pub fn lost_backup(&self) -> Option<String> {
        let own = self.own_lineage();
        let older = self.backups.iter().rev().filter(|backup| backup.is_in(&own)).skip(1);
        older.map(|backup| self.restorability(backup)).find(Restorability::is_no)?.problem()
    }

    /// How many full backups that cannot be restored would push an older, good one out of the retention.
    pub fn useless_fulls(&self) -> usize {
        let answers = self.backups.iter().filter(|backup| backup.kind == "full").map(|it| self.restorability(it));
        answers.skip_while(Restorability::is_no).filter(Restorability::is_no).count()
    }

    /// Checks that a backup and unbroken WAL lead to `archived`. A gap after it does not count, because an asynchronous
    /// `archive-push` stores segments out of order.
    pub fn check_reach(&self, archived: Lsn) -> Result<(), Uncovered> {
        let own = self.own_lineage();
        let backup = self.last_usable_backup().ok_or_else(|| match self.backups.is_empty() {
            true => Uncovered::NoBackup { stanza: self.stanza.clone(), group: self.group },
            false => Uncovered::NoBackupOnTimeline { timeline: own.timeline(), group: self.group },
        })?;
        let end = self.end_after(backup, &own)?.lsn;
        if end < archived {
            let segment = own.segment_name(self.segment_size, end);
            return Err(Uncovered::GapAfterLastBackup { backup: backup.label.clone(), segment });
        }
        Ok(())
    }

    /// Whether the cluster's segment that ends at `end` is in the archive.
    pub fn has_segment_before(&self, end: Lsn) -> bool {
        self.stretches(&self.own_lineage()).iter().any(|stretch| stretch.start < end && end <= stretch.end.lsn)
    }

    /// The recent WAL of timelines that the cluster left long before. It is from a former primary that has returned, or
    /// from an original that still runs. Only the time of its last commit tells which.
    pub fn late_runs(&self, now: Wall) -> Vec<WalRun> {
        let is_late = |run: &WalRun| {
            now.seconds_from(run.archived_at) < NOTICE_SECONDS && self.is_after_leaving(run.timeline, run.archived_at)
        };
        self.wal.iter().copied().filter(is_late).collect()
    }

    fn is_after_leaving(&self, timeline: Timeline, at: Wall) -> bool {
        let departures = self.own.map(|own| self.departures(own, timeline)).unwrap_or_default();
        let left = departures.into_iter().filter_map(|own| self.began(own)).max();
        left.is_some_and(|left| at.seconds_from(left) > NOTICE_SECONDS)
    }

    /// What other clusters have written while this one lived. `position` is the end of the primary's WAL, read after the
    /// archive. The [late runs](Self::late_runs) need their tails.
    pub fn foreign_histories(&self, position: Lsn, now: Wall) -> Vec<Foreign> {
        let (own, mut timelines) = (self.own_lineage(), self.foreign_timelines());
        let commits = self.late_runs(now).into_iter().filter_map(|run| Some((run.timeline, run.tail.last_commit?.1)));
        let last_backup = self.backups.last().map(|backup| (backup.timeline, backup.start));
        let late = commits.chain(last_backup).filter(|(timeline, at)| self.is_after_leaving(*timeline, *at));
        timelines.extend(late.map(|(timeline, _)| timeline));

        let is_outside = |run: &&WalRun| {
            run.timeline == own.timeline() && run.end > position
                || own.span(run.timeline).is_some_and(|span| run.start < self.segment_size.start_of(span.start()))
        };
        let mut same_ids: Vec<_> = self.wal.iter().filter(is_outside).map(|run| run.timeline).collect();
        same_ids.extend(self.collisions.iter().chain(&self.mixed));
        same_ids.extend(self.foreign_backups().iter().map(|it| it.timeline).filter(|it| !timelines.contains(it)));
        same_ids.sort();
        same_ids.dedup();
        let histories = timelines.into_iter().map(|timeline| Foreign::History(self.end_of(timeline)));
        histories.chain(same_ids.into_iter().map(Foreign::SameId)).collect()
    }

    /// The backup that a new one of this kind would be based on, if its files are not fit for that.
    ///
    /// When a second full backup has a bad manifest, the cause is in the database. Replacing each further backup by a
    /// full one would only fill the repository, so it is left to pgBackRest to refuse that base.
    pub fn broken_base(&self, kind: &str) -> Option<&Backup> {
        let fulls = || self.backups.iter().rev().filter(|backup| backup.kind == "full");
        let is_vain = fulls().take(2).filter(|full| matches!(full.files, BackupFiles::BadManifest(_))).count() == 2;
        let base = if kind == "diff" { fulls().next() } else { self.backups.last() };
        base.filter(|base| base.restorability_of_files().is_no() && !is_vain)
    }

    /// Why no backup may expire. pgBackRest counts every backup for the retention, and is sure to keep only the newest.
    pub fn expiry_hold(&self) -> Option<String> {
        if let Some(foreign) = self.foreign_backups().last() {
            return Some(format!("backup {} is another cluster's, and would count for the retention", foreign.label));
        }
        let (own, last) = (self.own_lineage(), self.backups.last()?);
        let answers: Vec<_> = self.backups.iter().map(|backup| (backup, self.restorability(backup))).collect();
        if let Some((_, unknown)) = answers.iter().rfind(|(_, answer)| matches!(answer, Restorability::Unknown(_))) {
            return unknown.clone().problem();
        }
        let usable = || answers.iter().filter(|(it, answer)| *answer == Restorability::Yes && it.is_in(&own));
        let intact = usable().rfind(|(it, _)| !it.is_damaged).map(|(it, _)| &it.label);
        // After an upgrade, the last good one may be of the former major version. Damaged pages are better than nothing.
        let good = intact.or(self.former_backups.last().map(|former| &former.label));
        let good = good.or(usable().next_back().map(|(it, _)| &it.label))?;
        let fault = match self.restorability(last) {
            _ if *good == last.label => return None,
            Restorability::No(_) => "cannot be restored",
            _ if last.is_damaged => "has damaged pages",
            Restorability::Yes | Restorability::Unknown(_) => "is not in the cluster's history",
        };
        Some(format!("backup {} {fault}, and {good} is the last good one", last.label))
    }
}

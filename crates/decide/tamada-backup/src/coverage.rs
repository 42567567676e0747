//! Chooses the backup and the timeline for a recovery target, or explains why the target cannot be reached.

use tamada_model::{Ctl, Lineage, Lsn, RecoveryTarget, RestorePlan, RestoreRequest, SystemId, Timeline, Wall};

use crate::ranges::Stretch;
use crate::{Backup, Catalog, FormerBackup, HistoryEnd, WalEnd};

/// How a target is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coverage {
    pub plan: RestorePlan,
    pub backup: Backup,
    /// What only the replay can show, as a sentence for the operator.
    pub caveat: Option<String>,
}

/// Why a target cannot be reached. The text says what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Uncovered {
    #[error(
        "stanza {stanza} holds backups of system ID {of_stanza}, but the cluster has {of_cluster}. Correct \
         backup.pgbackrest.stanza; after a major upgrade, run `pgbackrest stanza-upgrade` and take a backup. A \
         cluster that was restored from before an upgrade needs `{} --new NAME`",
        Ctl::in_group(*group, "backups stanza")
    )]
    OtherSystem { stanza: String, group: Option<i64>, of_stanza: SystemId, of_cluster: SystemId },
    #[error("the target {} is in the future: it is now {}", target.utc(), now.utc())]
    InTheFuture { target: Wall, now: Wall },
    #[error(
        "stanza {stanza} has no backup of the current data. Take or await one with `{}`",
        Ctl::in_group(*group, "backup")
    )]
    NoBackup { stanza: String, group: Option<i64> },
    #[error("the repository has no timeline {timeline}; its newest is {newest}")]
    UnknownTimeline { timeline: Timeline, newest: Timeline },
    /// They were written at the same time, and nothing says which is the cluster's.
    #[error(
        "the archive has several histories that were written at the same time, and nothing says which is this \
         cluster's: {}. Choose one with --target-timeline",
        .0.iter().map(HistoryEnd::to_string).collect::<Vec<_>>().join("; ")
    )]
    SeveralHistories(Vec<HistoryEnd>),
    #[error("no backup leads to timeline {timeline}. {}", see_ranges(*group))]
    NoBackupOnTimeline { timeline: Timeline, group: Option<i64> },
    /// The archive has the history file or WAL of another timeline with this ID.
    #[error(
        "timeline ID {0} was used twice, and the replay would follow the other timeline's files in the \
         archive. For an earlier state, name its timeline with --target-timeline"
    )]
    IdUsedTwice(Timeline),
    #[error("the repository has no backup \"{label}\". `{}` lists the backups", Ctl::in_group(*group, "backups"))]
    UnknownSet { label: String, group: Option<i64> },
    #[error(
        "the target needs backup {} of PostgreSQL {}, whose data a major upgrade or rollback has \
         replaced. Restore it by hand: {}",
        .0.label, .0.version, FormerBackup::RECIPE
    )]
    OtherVersion(FormerBackup),
    #[error(
        "backup {} ended at {} on timeline {}, which is not in the history of timeline {timeline}. Choose \
         another backup or timeline",
        backup.label,
        backup.stop_lsn,
        backup.timeline
    )]
    SetOnOtherBranch { backup: Box<Backup>, timeline: Timeline },
    #[error(
        "backup {} reaches back to {}, and the target {target} is earlier. Choose an older backup, or omit --set",
        backup.label,
        earliest(backup, target)
    )]
    SetTooLate { target: RecoveryTarget, backup: Box<Backup> },
    #[error(
        "the target {target} is before the end of the oldest backup, {}. The earliest possible target is {}",
        backup.label,
        earliest(backup, target)
    )]
    BeforeFirstBackup { target: RecoveryTarget, backup: Box<Backup> },
    /// The WAL that was written during the backup has expired or was never archived.
    #[error(
        "the archive lacks WAL that was written during backup {backup}, which began in segment {segment}. {}",
        see_ranges(*group)
    )]
    BackupLacksWal { backup: String, segment: String, group: Option<i64> },
    /// The backup cannot be restored, or that is unknown. The text is from [`Catalog::restorability`].
    #[error("{0}")]
    Unrestorable(String),
    #[error(
        "WAL segment {segment} is missing from the archive, between backup {backup} and the target {target}. {}",
        see_ranges(*group)
    )]
    Gap { target: RecoveryTarget, backup: String, segment: String, group: Option<i64> },
    /// No backup leads to the end of the archive.
    #[error("WAL segment {segment} is missing from the archive, after backup {backup}")]
    GapAfterLastBackup { backup: String, segment: String },
    /// The coverage holds once the missing WAL is archived.
    #[error(
        "the target {} is beyond the archive of timeline {}, which has the segment \
         {newest_segment} but not {missing_segment}: {}",
        coverage.plan.target,
        coverage.plan.timeline,
        beyond_archive(&coverage.plan, end, *is_abandoned)
    )]
    BeyondArchive {
        coverage: Box<Coverage>,
        end: Box<WalEnd>,
        is_abandoned: bool,
        newest_segment: String,
        missing_segment: String,
    },
}

impl Catalog {
    /// `cluster` is the system identifier in the DCS, if there is one.
    pub fn cover(&self, request: &RestoreRequest, cluster: Option<SystemId>, now: Wall) -> Result<Coverage, Uncovered> {
        let target = &request.target;
        self.check_system(cluster)?;
        if let RecoveryTarget::Time(target) = *target
            && target > now
        {
            return Err(Uncovered::InTheFuture { target, now });
        }
        if let Some(former) = self.former_backup_for(request) {
            return Err(Uncovered::OtherVersion(former.clone()));
        }
        if self.backups.is_empty() {
            return Err(Uncovered::NoBackup { stanza: self.stanza.clone(), group: self.group });
        }
        let timeline = self.choose_timeline(request)?;
        let lineage = self.lineage(timeline);
        let backup = match &request.set {
            Some(label) => self.check_set(label, target, timeline, &lineage)?,
            None => self.choose_backup(target, timeline, &lineage, &self.stretches(&lineage))?,
        };
        let end = &self.end_after(backup, &lineage)?;
        let plan = RestorePlan { target: target.clone(), backup: backup.label.clone(), timeline };
        let foreign = self.foreign_timelines().contains(&timeline);
        let foreign = foreign.then(|| format!("Timeline {timeline} was written by another cluster."));
        let caveats: Vec<String> =
            [foreign, damage(backup), caveat(target, backup, end)].into_iter().flatten().collect();
        let caveat = Some(caveats.join(" ")).filter(|text| !text.is_empty());
        let coverage = Coverage { plan, backup: backup.clone(), caveat };
        match &end.gap {
            _ if may_reach(end, target) => Ok(coverage),
            Some(segment) => {
                let (target, backup) = (target.clone(), backup.label.clone());
                Err(Uncovered::Gap { target, backup, segment: segment.clone(), group: self.group })
            }
            None => Err(Uncovered::BeyondArchive {
                coverage: Box::new(coverage),
                end: Box::new(end.clone()),
                is_abandoned: Ok(timeline) != self.default_timeline(),
                newest_segment: self.segment_size.file_name(end.timeline, Lsn::new(end.lsn.bytes().saturating_sub(1))),
                missing_segment: lineage.segment_name(self.segment_size, end.lsn),
            }),
        }
    }

    /// The newest good backup in the timeline's history, and the end of the archive, if no WAL is missing between them.
    pub fn cover_all_wal(&self, timeline: Timeline) -> Result<(Coverage, Lsn), Uncovered> {
        if self.backups.is_empty() {
            return Err(Uncovered::NoBackup { stanza: self.stanza.clone(), group: self.group });
        }
        let lineage = self.lineage(timeline);
        let backup = self.backups.iter().rfind(|backup| backup.is_in(&lineage));
        let backup = backup.ok_or(Uncovered::NoBackupOnTimeline { timeline, group: self.group })?;
        let backup = self.good_substitute(backup, &lineage).clone();
        let end = self.end_after(&backup, &lineage)?;
        if let Some(segment) = end.gap {
            return Err(Uncovered::GapAfterLastBackup { backup: backup.label, segment });
        }
        let plan = RestorePlan { target: RecoveryTarget::Lsn(end.last_lsn()), backup: backup.label.clone(), timeline };
        Ok((Coverage { plan, caveat: damage(&backup), backup }, end.lsn))
    }

    /// Like [`Self::cover_all_wal`], or else the last range of the timeline, which may end at a gap.
    pub fn cover_newest_range(&self, timeline: Timeline, now: Wall) -> Result<Coverage, Uncovered> {
        let why = match self.cover_all_wal(timeline) {
            Ok((coverage, _)) => return Ok(coverage),
            // An earlier range would lose archived commits, which takes the operator's decision.
            Err(why @ Uncovered::Unrestorable(_)) => return Err(why),
            Err(why) => why,
        };
        let end = self.ranges().into_iter().rfind(|range| range.timeline == timeline).ok_or(why)?.end;
        let last = end.tail.switch.unwrap_or(Lsn::new(end.lsn.bytes().saturating_sub(1)));
        self.cover(
            &RestoreRequest { target: RecoveryTarget::Lsn(last), set: None, timeline: Some(timeline) },
            None,
            now,
        )
    }

    /// A replay towards `end` that does not get beyond this position has left archived WAL out.
    pub fn passed_by_whole_replay(&self, end: &WalEnd) -> Lsn {
        let last_segment = self.segment_size.start_of(Lsn::new(end.lsn.bytes().saturating_sub(1)));
        if end.gap.is_some() { end.lsn } else { last_segment }
    }

    /// Where the replay of this plan runs out of WAL, unless it stops at its target.
    pub fn end_of_replay(&self, coverage: &Coverage) -> Result<WalEnd, Uncovered> {
        self.end_after(&coverage.backup, &self.lineage(coverage.plan.timeline))
    }

    /// For a backup that is damaged or cannot be restored, the newest better one whose replay passes through it.
    /// Otherwise the backup itself.
    fn good_substitute<'c>(&'c self, backup: &'c Backup, lineage: &Lineage) -> &'c Backup {
        let Some(stretch) = self.stretches(lineage).into_iter().find(|it| it.includes(backup)) else { return backup };
        let passes_through = |other: &&Backup| {
            other.stop_lsn <= backup.stop_lsn
                && other.is_in(lineage)
                && stretch.includes(other)
                && !self.would_be_misled(other, lineage.timeline())
        };
        let earlier = self.backups.iter().rev().filter(passes_through);
        let best = [backup].into_iter().chain(earlier).min_by_key(|it| (self.restorability(it).is_no(), it.is_damaged));
        best.filter(|best| !self.restorability(best).is_no()).unwrap_or(backup)
    }

    /// Where the replay of the backup runs out of WAL, if it is known to be restorable.
    pub(super) fn end_after(&self, backup: &Backup, lineage: &Lineage) -> Result<WalEnd, Uncovered> {
        if let Some(timeline) = self.misleading_id(backup, lineage.timeline()) {
            return Err(Uncovered::IdUsedTwice(timeline));
        }
        let stretch = self.stretches(lineage).into_iter().find(|stretch| stretch.includes(backup));
        let stretch = stretch.ok_or_else(|| Uncovered::BackupLacksWal {
            backup: backup.label.clone(),
            segment: lineage.segment_name(self.segment_size, backup.start_lsn),
            group: self.group,
        })?;
        self.restorability(backup).problem().map_or(Ok(stretch.end), |why| Err(Uncovered::Unrestorable(why)))
    }

    /// A time belongs to another version from that one's backup until this one's next timeline or backup. After a
    /// rollback, a replay would reach such a time too, but with the data from before the upgrade.
    fn former_backup_for(&self, request: &RestoreRequest) -> Option<&FormerBackup> {
        match (&request.set, &request.target) {
            (Some(label), _) => self.former_backups.iter().find(|former| former.label == *label),
            (None, RecoveryTarget::Time(time)) => {
                let timelines = self.branches.iter().filter_map(|branch| branch.archived_at);
                let own = timelines.chain(self.backups.iter().map(|backup| backup.start)).filter(|at| at <= time).max();
                self.former_backups
                    .iter()
                    .rfind(|former| end_of_second(former.stop) <= *time && own < Some(former.stop))
            }
            (None, RecoveryTarget::Lsn(_) | RecoveryTarget::Name(_)) => None,
        }
    }

    pub fn check_system(&self, cluster: Option<SystemId>) -> Result<(), Uncovered> {
        match cluster.filter(|cluster| *cluster != self.system_id) {
            Some(of_cluster) => Err(Uncovered::OtherSystem {
                stanza: self.stanza.clone(),
                group: self.group,
                of_stanza: self.system_id,
                of_cluster,
            }),
            None => Ok(()),
        }
    }

    /// An LSN or a name can exist on several timelines, and means the cluster's present one. A time is unambiguous
    /// within one cluster.
    fn choose_timeline(&self, request: &RestoreRequest) -> Result<Timeline, Uncovered> {
        let newest = self.newest_timeline();
        match (request.timeline, &request.target) {
            (Some(timeline), _) if self.timelines().contains(&timeline) => Ok(timeline),
            (Some(timeline), _) => Err(Uncovered::UnknownTimeline { timeline, newest }),
            (None, RecoveryTarget::Time(time)) => self.default_timeline().map(|_| self.timeline_at(*time)),
            (None, RecoveryTarget::Lsn(_) | RecoveryTarget::Name(_)) => self.default_timeline(),
        }
    }

    fn check_set(
        &self,
        label: &str,
        target: &RecoveryTarget,
        timeline: Timeline,
        lineage: &Lineage,
    ) -> Result<&Backup, Uncovered> {
        let backup = self.backups.iter().find(|backup| backup.label == label);
        let backup = backup.ok_or_else(|| Uncovered::UnknownSet { label: label.to_owned(), group: self.group })?;
        if !may_precede(backup, target) {
            return Err(Uncovered::SetTooLate { target: target.clone(), backup: Box::new(backup.clone()) });
        }
        if !backup.is_in(lineage) {
            return Err(Uncovered::SetOnOtherBranch { backup: Box::new(backup.clone()), timeline });
        }
        Ok(backup)
    }

    /// The newest backup before the target. The position of a name is unknown, so it gets the oldest backup from which
    /// the replay reaches the newest WAL.
    fn choose_backup(
        &self,
        target: &RecoveryTarget,
        timeline: Timeline,
        lineage: &Lineage,
        stretches: &[Stretch],
    ) -> Result<&Backup, Uncovered> {
        let candidates = || self.backups.iter().filter(|backup| backup.is_in(lineage));
        let first = candidates().next().ok_or(Uncovered::NoBackupOnTimeline { timeline, group: self.group })?;
        match target {
            RecoveryTarget::Time(_) | RecoveryTarget::Lsn(_) => {
                let newest = candidates().rfind(|backup| may_precede(backup, target));
                newest.map(|backup| self.good_substitute(backup, lineage)).ok_or_else(|| Uncovered::BeforeFirstBackup {
                    target: target.clone(),
                    backup: Box::new(first.clone()),
                })
            }
            RecoveryTarget::Name(_) => {
                let oldest_in = |stretch: &Stretch| {
                    candidates().find(|backup| stretch.includes(backup) && !self.restorability(backup).is_no())
                };
                Ok(stretches.iter().rev().find_map(oldest_in).unwrap_or(first))
            }
        }
    }
}

impl Backup {
    /// The first time that is certain to be after the backup. A recovery cannot stop earlier.
    pub fn earliest_target(&self) -> Wall {
        end_of_second(self.stop)
    }
}

fn end_of_second(time: Wall) -> Wall {
    Wall::from_micros((time.seconds() + 1).saturating_mul(1_000_000))
}

fn may_precede(backup: &Backup, target: &RecoveryTarget) -> bool {
    match target {
        RecoveryTarget::Time(time) => backup.earliest_target() <= *time,
        RecoveryTarget::Lsn(lsn) => backup.stop_lsn <= *lsn,
        RecoveryTarget::Name(_) => true,
    }
}

/// PostgreSQL recognizes a target time by the first transaction that ends after it, and an LSN by the first record that
/// starts at or after it.
fn may_reach(end: &WalEnd, target: &RecoveryTarget) -> bool {
    match target {
        RecoveryTarget::Time(time) => *time < end.tail.last_commit.map_or(end_of_second(end.archived_at), |(_, at)| at),
        RecoveryTarget::Lsn(lsn) => end.tail.switch.map_or(*lsn < end.lsn, |switch| *lsn <= switch),
        RecoveryTarget::Name(_) => true,
    }
}

fn damage(backup: &Backup) -> Option<String> {
    backup.is_damaged.then(|| format!("Backup {} has damaged pages, and so may the restored data.", backup.label))
}

fn caveat(target: &RecoveryTarget, backup: &Backup, end: &WalEnd) -> Option<String> {
    match target {
        RecoveryTarget::Time(_) if end.tail.last_commit.is_none() => Some(format!(
            "The time of the last archived commit is unknown; WAL was archived until {}. The recovery fails if no \
             transaction ended between the target and then.",
            end.archived_at.utc()
        )),
        RecoveryTarget::Time(_) | RecoveryTarget::Lsn(_) => None,
        RecoveryTarget::Name(name) => Some(format!(
            "The repository does not list restore points. The recovery stops at the first one named \"{name}\" after \
             {}, and fails if there is none until {}.",
            backup.stop.utc(),
            end.archived_at.utc()
        )),
    }
}

fn see_ranges(group: Option<i64>) -> String {
    format!("`{}` shows what can be restored", Ctl::in_group(group, "backups"))
}

/// The earliest target of the same kind that the backup allows.
fn earliest(backup: &Backup, target: &RecoveryTarget) -> RecoveryTarget {
    match target {
        RecoveryTarget::Time(_) | RecoveryTarget::Name(_) => RecoveryTarget::Time(backup.earliest_target()),
        RecoveryTarget::Lsn(_) => RecoveryTarget::Lsn(backup.stop_lsn),
    }
}

fn beyond_archive(plan: &RestorePlan, end: &WalEnd, is_abandoned: bool) -> String {
    let RestorePlan { target, timeline, .. } = plan;
    match (target, end.tail.last_commit) {
        (RecoveryTarget::Time(_), Some((lsn, time))) => {
            let option = if is_abandoned { format!(" --target-timeline {timeline}") } else { String::new() };
            format!(
                "its last commit is at {}, and a recovery needs a commit after the target. To restore all archived \
                 commits, use --target-lsn {lsn}{option}",
                time.utc()
            )
        }
        (RecoveryTarget::Time(_) | RecoveryTarget::Name(_), _) => {
            format!("its last segment was archived at {}. Choose an earlier target", end.archived_at.utc())
        }
        (RecoveryTarget::Lsn(_), _) => {
            format!("its WAL ends at {}. Choose an earlier target", end.tail.switch.unwrap_or(end.lsn))
        }
    }
}

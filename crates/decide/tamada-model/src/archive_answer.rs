//! What the backup repository has told a member before its promotion.

use std::fmt;

use crate::{Lsn, MemberName, Timeline, WalPoint};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArchiveAnswer {
    /// Why the repository could not be read, or has stopped answering.
    pub unread: Option<String>,
    /// How far the member has the archived WAL, after any replay.
    pub replayed_to: Option<Lsn>,
    pub lacks: Option<ArchivedCommits>,
}

/// Commits that the cluster has archived, and that a member does not have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchivedCommits {
    /// The end of the WAL that the member shares with the archive.
    pub after: WalPoint,
    /// The last timeline of the archived history.
    pub timeline: Timeline,
    /// `None`: the search for the last commit has failed.
    pub last: Option<Lsn>,
    /// Why the member cannot replay them; `None` if it was not meant to.
    pub obstacle: Option<String>,
}

impl ArchivedCommits {
    /// The command that restores all of them.
    pub fn recovery(&self, ctl: crate::Ctl<'_>, member: &MemberName) -> String {
        let command = format!("{} --member {member} --target-timeline {}", ctl.command("pitr"), self.timeline);
        match self.last {
            Some(last) => format!("{command} --target-lsn {last}"),
            None => format!("{command} --target-lsn LSN (the \"To LSN\" of `{}`)", ctl.command("backups")),
        }
    }
}

impl fmt::Display for ArchivedCommits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WalPoint { timeline, lsn } = self.after;
        write!(f, "the commits that this cluster has archived after {lsn} on timeline {timeline}")?;
        self.obstacle.as_ref().map_or(Ok(()), |obstacle| write!(f, " ({obstacle})"))
    }
}

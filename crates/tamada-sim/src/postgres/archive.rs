//! The WAL archive: what primaries have put there (`archive_command`), and what a standby that may not stream gets from it
//! (`restore_command`).

use super::{Net, PgModel};
use crate::Host;
use crate::Moment;
use crate::wal::Point;

/// How far each timeline has been archived, one per number: a file of that name is not overwritten.
///
/// A standby gets what goes on from its own data. PostgreSQL would go by the files' names alone, and might mix two histories
/// of one number; here the operator sees to it that there is one.
#[derive(Debug, Default)]
pub(super) struct Archive {
    ends: Vec<Point>,
    /// The same a round ago: whoever looks for more has all that by now.
    previous_ends: Vec<Point>,
}

impl PgModel {
    /// `archive_timeout` has passed: what a primary has written goes to the archive. Where another timeline of that number is
    /// in the way, an operator removes it for the one that `leads`.
    pub fn archive(&mut self, host: Host, is_leader: bool) {
        let Some(end) = self.node(host).point().filter(|_| self.is_writable(host)) else { return };
        let number = |point: Point| self.wal.timeline(point.0);
        match self.archive.ends.iter().position(|archived| number(*archived) == number(end)) {
            None => self.archive.ends.push(end),
            Some(place) if is_leader || self.wal.is_ancestor(self.archive.ends[place], end) => {
                self.archive.ends[place] = end
            }
            Some(_) => self.trace(host, "archive_command failed: another timeline of that number is there"),
        }
    }

    pub fn next_archive_round(&mut self) {
        self.archive.previous_ends = self.archive.ends.clone();
    }

    /// It has what was in the archive of the history that is led on `there`.
    pub fn has_restored(&self, host: Host, leader_end: Point) -> bool {
        let is_in_history = |archived: &&Point| self.wal.is_ancestor(**archived, leader_end);
        let own = self.node(host).point();
        self.archive
            .previous_ends
            .iter()
            .filter(is_in_history)
            .all(|archived| own.is_some_and(|own| self.wal.is_ancestor(*archived, own)))
    }

    /// A standby asks the archive for more, on the newest timeline that goes on from what it has.
    pub fn restore(&mut self, host: Host, now: Moment, net: &mut dyn Net) {
        self.now = now;
        let node = self.node(host);
        let Some(own) =
            node.point().filter(|_| node.is_responsive() && node.recovery().is_some() && self.restores(host))
        else {
            return;
        };
        let continues = |archived: &&Point| own.1 < archived.1 && self.wal.is_ancestor(own, **archived);
        let newest = self.archive.ends.iter().filter(continues).max_by_key(|archived| self.wal.timeline(archived.0));
        if let Some(newest) = newest.copied() {
            self.flushed(host, newest);
            self.catch_up(host);
            self.send_to_standbys(host, net);
        }
    }

    /// It gets its WAL from the archive, which forgets nothing.
    pub fn restores(&self, host: Host) -> bool {
        self.config.nostream_hosts.contains(&host)
    }
}

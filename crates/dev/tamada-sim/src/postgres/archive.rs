//! The WAL archive: primaries fill it with `archive_command`, and `nostream` standbys read it with `restore_command`.

use super::{Net, PgModel};
use crate::Host;
use crate::Moment;
use crate::wal::Point;

/// How far each timeline is archived. There is one entry per timeline ID, because archived files are not overwritten.
///
/// A standby restores only WAL that continues its own. Real PostgreSQL uses only file names and could mix two
/// histories with the same ID; the model assumes that the operator prevents that.
#[derive(Debug, Default)]
pub(super) struct Archive {
    ends: Vec<Point>,
    /// `ends` as of the previous round. Every restoring standby has had time to fetch that much.
    previous_ends: Vec<Point>,
}

impl PgModel {
    /// Archives a primary's WAL, as after `archive_timeout`. If another timeline with the same ID is in the archive,
    /// the operator replaces it with the leader's.
    pub fn archive(&mut self, host: Host, is_leader: bool) {
        let Some(end) = self.node(host).point().filter(|_| self.is_writable(host)) else { return };
        let number = |point: Point| self.wal.timeline(point.0);
        match self.archive.ends.iter().position(|archived| number(*archived) == number(end)) {
            None => self.archive.ends.push(end),
            Some(place) if is_leader || self.wal.is_ancestor(self.archive.ends[place], end) => {
                self.archive.ends[place] = end
            }
            Some(_) => self.trace(host, "archive_command failed: the archive has another timeline with this ID"),
        }
    }

    pub fn next_archive_round(&mut self) {
        self.archive.previous_ends = self.archive.ends.clone();
    }

    /// Whether the host has restored everything that the previous round archived of the history that leads to
    /// `leader_end`.
    pub fn has_restored(&self, host: Host, leader_end: Point) -> bool {
        let is_in_history = |archived: &&Point| self.wal.is_ancestor(**archived, leader_end);
        let own = self.node(host).point();
        self.archive
            .previous_ends
            .iter()
            .filter(is_in_history)
            .all(|archived| own.is_some_and(|own| self.wal.is_ancestor(*archived, own)))
    }

    /// A standby restores WAL from the newest archived timeline that continues its own.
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

    /// Whether the host gets its WAL from the archive, which never removes any.
    pub fn restores(&self, host: Host) -> bool {
        self.config.nostream_hosts.contains(&self.member_of(host))
    }
}

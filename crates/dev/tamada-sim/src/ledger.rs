//! A record of every client write and its outcome.

use std::time::Duration;

use crate::wal::Point;
use crate::{Host, Moment};

pub type WriteId = u64;

#[derive(Clone, Debug)]
pub struct Write {
    pub client: usize,
    pub sent_at: Moment,
    pub status: WriteStatus,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteStatus {
    /// In flight, or never answered.
    Pending,
    /// PostgreSQL acknowledged the commit. The reply may not have reached the client.
    Acknowledged {
        host: Host,
        at: Moment,
        /// The end of the commit record in the WAL.
        end: Point,
        /// The commit waited for synchronous standbys.
        synchronous: bool,
    },
    Refused,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    pub id: WriteId,
    pub host: Host,
    pub end: Point,
    pub synchronous: bool,
}

/// All writes, indexed by ID.
#[derive(Debug, Default)]
pub struct Ledger {
    writes: Vec<Write>,
    /// Acknowledged writes that a promotion discarded without violating an invariant.
    lost: u64,
    pub promotions: u64,
    pub takeovers: u64,
    pub longest_overlap: Duration,
    acknowledged: u64,
}

impl Ledger {
    pub fn begin(&mut self, client: usize, sent_at: Moment) -> WriteId {
        self.writes.push(Write { client, sent_at, status: WriteStatus::Pending });
        self.writes.len() as WriteId - 1
    }

    pub fn get(&self, id: WriteId) -> &Write {
        &self.writes[id as usize]
    }

    pub fn settle(&mut self, id: WriteId, status: WriteStatus) {
        let write = &mut self.writes[id as usize];
        if let (WriteStatus::Pending, WriteStatus::Acknowledged { .. }) = (write.status, status) {
            self.acknowledged += 1;
        }
        if write.status == WriteStatus::Pending {
            write.status = status;
        }
    }

    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// The longest time between two acknowledgements, of which the second is after `since`.
    pub fn longest_gap(&self, since: Moment) -> Duration {
        let acknowledged_at = |write: &Write| match write.status {
            WriteStatus::Acknowledged { at, .. } => Some(at),
            WriteStatus::Pending | WriteStatus::Refused => None,
        };
        let mut times: Vec<Moment> = self.writes.iter().filter_map(acknowledged_at).collect();
        times.sort_unstable();
        times.windows(2).filter(|two| two[1] > since).map(|two| two[1].since(two[0])).max().unwrap_or_default()
    }

    pub fn lost(&self) -> u64 {
        self.lost
    }

    pub fn count_lost(&mut self, more: u64) {
        self.lost += more;
    }

    /// Acknowledged writes, newest first.
    pub fn newest(&self) -> impl Iterator<Item = Acknowledged> {
        self.writes.iter().enumerate().rev().filter_map(|(id, write)| match write.status {
            WriteStatus::Acknowledged { host, end, synchronous, .. } => {
                Some(Acknowledged { id: id as WriteId, host, end, synchronous })
            }
            WriteStatus::Pending | WriteStatus::Refused => None,
        })
    }
}

//! Timeline histories from PostgreSQL's own files. Tamada's `Lineage` is not used, so that its mistakes hide no loss.

use std::collections::BTreeSet;

use tamada_model::Lsn;

/// An SQL expression for a primary: its timeline in hexadecimal, then the history file, which timeline 1 lacks.
pub const CURRENT: &str = "(select id || replace(coalesce(pg_read_file('pg_wal/' || id || '.history', 0, 65536, true), \
     ''), 'no recovery target specified', '') from substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) as id)";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct History {
    timeline: u32,
    /// Each ancestor, and the position at which this history leaves it.
    ancestors: Vec<(u32, u64)>,
}

impl History {
    /// Parses the value of [`CURRENT`].
    pub fn parse(text: &str) -> Option<Self> {
        let (timeline, file) = text.split_at_checked(8)?;
        let ancestors = file.lines().filter(|line| !line.trim().is_empty()).map(|line| {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, Lsn::parse(fields.next()?)?.bytes()))
        });
        Some(Self { timeline: u32::from_str_radix(timeline, 16).ok()?, ancestors: ancestors.collect::<Option<_>>()? })
    }

    fn ends(&self) -> impl Iterator<Item = (u32, u64)> {
        self.ancestors.iter().copied().chain([(self.timeline, u64::MAX)])
    }

    /// The end of the WAL that both have; `None` if they are the same history.
    fn fork(&self, other: &Self) -> Option<u64> {
        let mut shared = 0;
        for ((timeline, end), (other_timeline, other_end)) in self.ends().zip(other.ends()) {
            if timeline != other_timeline {
                return Some(shared);
            }
            shared = end.min(other_end);
            if end != other_end {
                return Some(shared);
            }
        }
        None
    }
}

pub struct Histories {
    /// Those on which rows were acknowledged. The clients collect them, because a rewind removes an abandoned one.
    pub written: BTreeSet<History>,
    /// That of the final primary.
    pub last: History,
}

impl Histories {
    /// Where the final history left the WAL that leads to this timeline. If the ID was used twice, the earlier place.
    pub fn fork(&self, timeline: u32) -> Option<u64> {
        let with_id = self.written.iter().filter(|history| history.timeline == timeline);
        with_id.filter_map(|history| history.fork(&self.last)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fork_is_the_end_of_the_shared_wal() {
        let last = "0000000A1\t0/100\t\n\n4\t0/500\tat restore point \"x\"\n";
        for (what, written, fork) in [
            ("the first timeline", "00000001", Some(0x100)),
            ("the parent", "000000041 0/100", Some(0x500)),
            ("the final timeline", last, None),
            ("a branch that left earlier", "000000021 0/80", Some(0x80)),
            ("a branch that left at the same place", "000000021 0/100", Some(0x100)),
            ("a branch that left later", "000000021 0/180", Some(0x100)),
            ("a branch of a branch", "000000051 0/100\n2 0/900", Some(0x100)),
            ("a branch with the ID of an ancestor", "000000041 0/80", Some(0x80)),
            ("a timeline without its file", "00000004", Some(0)),
        ] {
            let [written, last] = [written, last].map(|text| History::parse(text).expect(what));
            assert_eq!(written.fork(&last), fork, "{what}");
        }
        assert_eq!(History::parse("000000021 nowhere"), None);
    }
}

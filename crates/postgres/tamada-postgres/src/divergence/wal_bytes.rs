//! Compares the last bytes of the local WAL with the leader's.
//!
//! Equal positions do not prove equal histories, on any timeline. With archiving, every shutdown checkpoint begins a
//! segment. So a snapshot of a primary that runs again and stops can end exactly where the real primary did, without the
//! commits in between. The two records differ, because each points to its predecessor and has a checksum.

use std::cmp::Ordering;

use tamada_model::{CommonTimeline, Lineage, Lsn, PostgresConfig, ReadError, Timeline, TimelineSpan, Upstream};
use tamada_os::clock::Deadline;
use tamada_pg_client::Client;

use super::{Histories, LeaderPosition, LocalPosition, read_leader, read_local, unless_denied};
use crate::PgError;
use crate::inspect::wal_sample::{self, SegmentPosition, WalSample};
use crate::local_wal::waldump;

impl Histories {
    /// Only the first of `common` can show that the WAL is the same, because the others are its ancestors.
    pub(super) async fn compare_wal(
        &self,
        from: &Upstream,
        mut session: Option<Client>,
        common: Vec<SharedTimeline>,
        deadline: Deadline,
    ) -> Result<CommonTimeline, ReadError> {
        let mut last = None;
        for common in common {
            match self.compare_wal_on(from, session.take(), common, deadline).await? {
                other @ CommonTimeline::Other(_) => return Ok(other),
                found @ (CommonTimeline::Same | CommonTimeline::Unknown) => last = last.or(Some(found)),
            }
        }
        Ok(last.unwrap_or(CommonTimeline::Unknown))
    }

    async fn compare_wal_on(
        &self,
        from: &Upstream,
        session: Option<Client>,
        common: SharedTimeline,
        deadline: Deadline,
    ) -> Result<CommonTimeline, ReadError> {
        let Some((host, port)) = self.resolve_host(from).await else { return Ok(CommonTimeline::Unknown) };
        let Some((mut client, theirs)) =
            read_leader(deadline, unless_denied(self.end_of_wal(&host, port, session))).await?
        else {
            return Ok(CommonTimeline::Unknown);
        };
        let Some((place, sample)) = read_local(deadline, self.local_sample(common, theirs)).await? else {
            return Ok(CommonTimeline::Unknown);
        };
        let found =
            read_leader(deadline, unless_denied(compare_with_leader_wal(&mut client, common, place, &sample))).await?;
        Ok(found.unwrap_or(CommonTimeline::Unknown))
    }

    async fn end_of_wal(&self, host: &str, port: u16, session: Option<Client>) -> Result<(Client, EndOfWal), PgError> {
        let sql = "SELECT pg_size_bytes(current_setting('wal_segment_size')), \
                   pg_size_bytes(current_setting('wal_block_size')), \
                   CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";
        let mut client = match session {
            Some(client) => client,
            None => self.connector.connect_to_compare(host, port).await?,
        };
        let row = client.query_row(sql).await?;
        Ok((client, EndOfWal { segment: row.number(0), page: row.number(1), end: row.lsn(2) }))
    }

    /// The last local WAL bytes that the leader should also have; `None` if there are none.
    async fn local_sample(
        &self,
        common: SharedTimeline,
        theirs: EndOfWal,
    ) -> Result<Option<(SegmentPosition, WalSample)>, PgError> {
        let (Some(size), Some(page)) = (theirs.segment, theirs.page) else { return Ok(None) };
        let ours = match common.end {
            Some(end) => Some(end),
            None => self.first_record_end(common, size, page).await?,
        };
        // A leader that was just promoted may be behind this member.
        let end = ours.zip(theirs.end).map(|(ours, theirs)| ours.min(theirs)).filter(|end| *end > common.start);
        let Some(place) = end.and_then(|end| SegmentPosition::before(end, size)) else { return Ok(None) };
        let read = move |config: &PostgresConfig| Ok(wal_sample::read_any(&config.data_dir, common.local_files, place));
        let sample = self.files.run_quick(read).await?;
        Ok(sample.filter(|sample| !sample.bytes.is_empty()).map(|sample| (place, sample)))
    }

    /// `None` if there is no local WAL of that timeline. The file is checked first, because pg_waldump waits five
    /// seconds for a missing one.
    async fn first_record_end(&self, common: SharedTimeline, size: u64, page: u64) -> Result<Option<Lsn>, PgError> {
        let Some(place) = SegmentPosition::at(common.start, size) else { return Ok(None) };
        let is_here =
            move |config: &PostgresConfig| Ok(wal_sample::path(&config.data_dir, common.timeline, place).exists());
        if !self.files.run_quick(is_here).await? {
            return Ok(None);
        }
        let first = waldump::first_record(&self.wal, common.timeline, common.start).await;
        Ok(first.map(|record| record.end(page)))
    }
}

/// A timeline that this member and the leader have in common according to their history files.
#[derive(Clone, Copy)]
pub(super) struct SharedTimeline {
    timeline: Timeline,
    start: Lsn,
    /// This member certainly has its WAL up to here. `None` if it has at most received some.
    pub end: Option<Lsn>,
    /// The timelines whose files hold that WAL. After a fork in the middle of a segment, the next timeline's file has a
    /// copy.
    pub local_files: [Option<Timeline>; 2],
    leader_files: [Option<Timeline>; 2],
}

/// The last timeline that both sides were on. If this member may only have received that one, the last one that it has
/// replayed is added.
pub(super) fn common_timelines(
    local: &LocalPosition,
    history: &Lineage,
    leader: &LeaderPosition,
) -> Vec<SharedTimeline> {
    let shared = |(ours, theirs): (TimelineSpan, TimelineSpan)| {
        let (timeline, start, left) = (ours.timeline, ours.start(), ours.end.min(theirs.end));
        let end = match timeline.cmp(&local.timeline) {
            Ordering::Less => Some(left),
            Ordering::Equal => Some(left.min(local.written)),
            Ordering::Greater => None,
        };
        let (local_files, leader_files) = ([Some(timeline), ours.child], [Some(timeline), theirs.child]);
        SharedTimeline { timeline, start, end: end.filter(|end| *end > start), local_files, leader_files }
    };
    let mut common: Vec<_> =
        leader.history.iter().flat_map(|theirs| history.common_spans(theirs)).map(shared).collect();
    let last = common.pop();
    last.into_iter().chain(common.into_iter().find(|earlier| earlier.timeline == local.timeline)).collect()
}

/// Tries each of the leader's candidate files. Only the leader knows which of them exists, and one that it has never
/// needed may be a recycled segment.
async fn compare_with_leader_wal(
    client: &mut Client,
    common: SharedTimeline,
    place: SegmentPosition,
    sample: &WalSample,
) -> Result<CommonTimeline, PgError> {
    let mut found = CommonTimeline::Unknown;
    for timeline in common.leader_files.into_iter().flatten() {
        let sql = format!(
            "SELECT encode(pg_read_binary_file('pg_wal/{}', {}, {}, true), 'hex')",
            place.file_name(timeline),
            sample.offset,
            sample.bytes.len(),
        );
        match client.query_row(&sql).await?.get(0) {
            Some(theirs) if theirs == tamada_os::hex(&sample.bytes) => return Ok(CommonTimeline::Same),
            Some(_) => found = CommonTimeline::Other(common.timeline),
            None => {}
        }
    }
    Ok(found)
}

/// The leader's WAL segment size, page size and end of WAL.
#[derive(Clone, Copy)]
struct EndOfWal {
    segment: Option<u64>,
    page: Option<u64>,
    end: Option<Lsn>,
}

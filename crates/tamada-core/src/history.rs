//! The `history` key: which promotions the cluster has seen (ha-loop.md 22). It is a safety device: a primary whose
//! timeline is behind it may not take the lock back.

use tamada_model::{Cluster, HistoryEntry, HistoryFile, Lsn, MemberName, PotentialLoss, Timeline};

use crate::plant::{Plant, is_planted};

/// What is wrong with the key, seen by a primary on `timeline`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HistoryUpdate {
    Nothing,
    /// First timeline, but old entries exist: write `[]`.
    Clear,
    /// Rewrite from this local history file.
    RewriteFrom(Timeline),
}

/// Whose name stands beside our timeline matters: a member that nobody had heard of may have been promoted to the same
/// number before us, and written it down. So may we ourselves.
///
/// 1. a is promoted to timeline 3, and writes that down. It is lost, and its data copied anew from b, which is on 2.
/// 2. a is promoted to a timeline 3 again, from another place.
///
/// Therefore an entry of ours is believed only once it `is_told` that it is about this promotion: our own file says the same.
/// (Found by the simulator, seeds 8796093054010 and 17599686432677.) Its number says less: one that was begun by somebody
/// who died may have been left out.
pub fn update_needed(cluster: &Cluster, timeline: Timeline, me: &MemberName, verified: bool) -> HistoryUpdate {
    if is_planted(Plant::HistoryNotWritten) {
        return HistoryUpdate::Nothing;
    }
    let entries = entries_in_dcs(cluster);
    if timeline == Timeline::FIRST {
        return if entries.is_empty() { HistoryUpdate::Nothing } else { HistoryUpdate::Clear };
    }
    match entries.last() {
        Some(last)
            if last.timeline < timeline.number()
                && last.at.is_some()
                && last.new_leader.as_ref() == Some(me)
                && verified =>
        {
            HistoryUpdate::Nothing
        }
        Some(_) | None => HistoryUpdate::RewriteFrom(timeline),
    }
}

/// If the key tells of `timeline`, it says that it began there.
pub fn recorded_start(cluster: &Cluster, timeline: Timeline) -> Option<(Timeline, Lsn)> {
    entries_in_dcs(cluster).last().map(|last| (timeline, last.lsn))
}

/// The last promotion that the key tells of is the one that `file` tells of.
pub fn matches_file(cluster: &Cluster, file: &HistoryFile) -> bool {
    let told = entries_in_dcs(cluster).last().map(|entry| (entry.timeline, entry.lsn));
    told == file.lines.last().map(|(timeline, lsn, _)| (*timeline, *lsn))
}

/// The lines of the local file; the last with the file's time, our name, and what that promotion may have lost; older ones
/// with what the key already knew.
pub fn rewritten(
    cluster: &Cluster,
    file: &HistoryFile,
    me: &MemberName,
    keep: usize,
    potential_loss: Option<&PotentialLoss>,
) -> Vec<HistoryEntry> {
    let mut entries = merge_with_file(Some(file), cluster);
    // Who is promoted again under the same lock has told it already.
    let potential_loss = potential_loss.map(|potential_loss| format!("{MAY_HAVE_LOST}{potential_loss}"));
    let potential_loss = potential_loss.filter(|told| !entries.iter().any(|entry| entry.reason.ends_with(told)));
    if let Some(last) = entries.last_mut() {
        last.at = Some(file.modified.clone());
        last.new_leader = Some(me.clone());
        if let Some(potential_loss) = potential_loss.filter(|_| cause(&last.reason) == last.reason) {
            last.reason.push_str(&potential_loss);
        }
    }
    latest(entries, keep)
}

/// What the leader of a standby cluster has to write; `None`: nothing. `file`: that of its timeline, which the first has
/// not.
///
/// 1. A cluster went on to timeline 2, and is demoted. It is rewound to its source's history, which is on timeline 1.
/// 2. It is promoted again, and its leader lost. By the key timeline 1 was left long ago: what everybody has since does
///    not count, and nobody may lead.
///
/// Therefore the key follows the source as the data does.
pub fn for_standby_cluster(cluster: &Cluster, file: Option<&HistoryFile>, keep: usize) -> Option<Vec<HistoryEntry>> {
    let entries = latest(merge_with_file(file, cluster), keep);
    let places = |entries: &[HistoryEntry]| entries.iter().map(|entry| (entry.timeline, entry.lsn)).collect::<Vec<_>>();
    (places(&entries) != places(entries_in_dcs(cluster))).then_some(entries)
}

fn entries_in_dcs(cluster: &Cluster) -> &[HistoryEntry] {
    cluster.history.as_ref().map(|history| history.value.as_slice()).unwrap_or_default()
}

fn latest(mut entries: Vec<HistoryEntry>, keep: usize) -> Vec<HistoryEntry> {
    if keep > 0 && entries.len() > keep {
        entries.drain(..entries.len() - keep);
    }
    entries
}

fn merge_with_file(file: Option<&HistoryFile>, cluster: &Cluster) -> Vec<HistoryEntry> {
    let known = entries_in_dcs(cluster);
    file.iter()
        .flat_map(|file| &file.lines)
        .map(|(timeline, lsn, reason)| {
            let told = known.iter().find(|entry| entry.timeline == *timeline && entry.lsn == *lsn);
            HistoryEntry {
                timeline: *timeline,
                lsn: *lsn,
                reason: told.map_or(reason, |entry| &entry.reason).clone(),
                at: told.and_then(|entry| entry.at.clone()),
                new_leader: told.and_then(|entry| entry.new_leader.clone()),
            }
        })
        .collect()
}

/// Behind the reason of a promotion: what it has cost, and, as long as nobody knows that, what it may have.
const NOTHING: &str = "; lost nothing";
const LOST: &str = "; lost ";
const MAY_HAVE_LOST: &str = "; may have lost ";

/// The reason alone.
fn cause(reason: &str) -> &str {
    reason.split(LOST).next().and_then(|reason| reason.split(MAY_HAVE_LOST).next()).unwrap_or_default()
}

/// What members that came back had to give up, noted beside the promotion in which it was lost; `None`: nothing new.
pub fn with_losses(cluster: &Cluster) -> Option<Vec<HistoryEntry>> {
    let mut entries = cluster.history.as_ref()?.value.clone();
    let mut changed = false;
    for (name, member) in cluster.members.iter() {
        let Some(discarded) = &member.discarded else { continue };
        let promotion = (discarded.timeline.number(), discarded.from);
        let Some(entry) = entries.iter_mut().find(|entry| (entry.timeline, entry.lsn) == promotion) else { continue };
        // A replica that was ahead lost some of what the old primary did.
        let cost = match discarded.transactions {
            Some(0) if entry.reason.contains(&format!("{MAY_HAVE_LOST}what {name} wrote ")) => NOTHING.to_owned(),
            Some(0) => continue,
            Some(_) | None if lost_up_to(&entry.reason) < Some(discarded.to) => format!("{LOST}{discarded}"),
            Some(_) | None => continue,
        };
        entry.reason = format!("{}{cost}", cause(&entry.reason));
        changed = true;
    }
    changed.then_some(entries)
}

fn lost_up_to(reason: &str) -> Option<Lsn> {
    Lsn::parse(reason.split_once(LOST)?.1.rsplit_once(" to ")?.1)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tamada_model::{Discarded, KeyVersion, Member, Versioned};

    use super::*;

    #[test]
    fn second_promotion_to_the_same_timeline_id_is_recorded() {
        let at = |lsn| HistoryEntry {
            timeline: 1,
            lsn: Lsn::new(lsn),
            reason: String::new(),
            at: Some("then".to_owned()),
            new_leader: Some("a".into()),
        };
        let known = |lsn| Cluster {
            history: Some(Versioned { value: vec![at(lsn)], version: KeyVersion::new("1") }),
            ..Cluster::default()
        };
        let second = Timeline::FIRST.next();
        let lines = vec![(1, Lsn::new(7), String::new())];
        let file = HistoryFile { timeline: second, lines, modified: "now".to_owned() };
        let needed = |cluster: Cluster| update_needed(&cluster, second, &"a".into(), matches_file(&cluster, &file));
        assert_eq!(needed(known(5)), HistoryUpdate::RewriteFrom(second));
        assert_eq!(needed(known(7)), HistoryUpdate::Nothing);
    }

    #[test]
    fn former_leader_reports_the_actual_loss() {
        let from = Lsn::new(7);
        let potential_loss = PotentialLoss { leader: Some("a".into()), from, last_reported: Lsn::ZERO };
        let file = HistoryFile {
            timeline: Timeline::FIRST.next(),
            lines: vec![(1, from, "promoted".to_owned())],
            modified: "now".to_owned(),
        };
        let value = rewritten(&Cluster::default(), &file, &"b".into(), 0, Some(&potential_loss));
        assert_eq!(value[0].reason, "promoted; may have lost what a wrote after 0/7");
        let mut cluster =
            Cluster { history: Some(Versioned { value, version: KeyVersion::new("1") }), ..Cluster::default() };
        let mut reason_after = |name: &str, transactions| {
            let discarded =
                Discarded { timeline: Timeline::FIRST, from, to: Lsn::new(9), transactions: Some(transactions) };
            let member = Member { discarded: Some(discarded), ..Member::default() };
            cluster.members = [(name.into(), Arc::new(member))].into_iter().collect();
            with_losses(&cluster).map(|value| value[0].reason.clone())
        };
        assert_eq!(reason_after("c", 0), None);
        assert_eq!(reason_after("a", 0).as_deref(), Some("promoted; lost nothing"));
        assert_eq!(
            reason_after("a", 2).as_deref(),
            Some("promoted; lost 2 transactions, 2 bytes of WAL from 0/7 to 0/9")
        );
    }

    #[test]
    fn potential_loss_is_recorded_for_one_promotion_only() {
        let potential_loss = Some(PotentialLoss { leader: None, from: Lsn::new(7), last_reported: Lsn::new(9) });
        let mut lines = vec![(1, Lsn::new(7), "no recovery target specified".to_owned())];
        let mut cluster = Cluster::default();
        for lsn in [8, 9] {
            let file = HistoryFile { timeline: Timeline::FIRST, lines: lines.clone(), modified: "now".to_owned() };
            let value = rewritten(&cluster, &file, &"a".into(), 0, potential_loss.as_ref());
            let told: Vec<bool> = value.iter().map(|entry| entry.reason.contains(MAY_HAVE_LOST)).collect();
            assert_eq!(told, [true, false][..lines.len()]);
            cluster.history = Some(Versioned { value, version: KeyVersion::new("1") });
            lines.push((2, Lsn::new(lsn), "no recovery target specified".to_owned()));
        }
    }
}

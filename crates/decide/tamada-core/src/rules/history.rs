//! Maintains the `/history` key, the list of the cluster's promotions. Safety depends on it: a primary whose timeline
//! is behind the key may not take the lock again.

use tamada_model::{Cluster, HistoryEntry, HistoryFile, Loss, Lsn, MemberName, PotentialLoss, Timeline};

use crate::rules::synchronous;
use crate::types::view::View;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HistoryUpdate {
    Nothing,
    /// The primary is on timeline 1, but the key has entries: write `[]`.
    Clear,
    /// Rewrite from this local history file.
    RewriteFrom(Timeline),
}

/// The key is rewritten unless its last entry names this member and was `verified` against the local history file.
///
/// The timeline ID alone proves nothing. Another member, or this one before it was reinitialized, may have been
/// promoted to the same ID. A promotion also skips the ID of a timeline whose primary has died.
pub fn update_needed(cluster: &Cluster, timeline: Timeline, me: &MemberName, verified: bool) -> HistoryUpdate {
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

/// The LSN at which `timeline` began, if the key's last entry records the promotion to it.
pub fn recorded_start(cluster: &Cluster, timeline: Timeline) -> Option<(Timeline, Lsn)> {
    entries_in_dcs(cluster).last().map(|last| (timeline, last.lsn))
}

/// Whether the key and `file` end with the same promotion.
pub fn matches_file(cluster: &Cluster, file: &HistoryFile) -> bool {
    let told = entries_in_dcs(cluster).last().map(|entry| (entry.timeline, entry.lsn));
    told == file.lines.last().map(|(timeline, lsn, _)| (*timeline, *lsn))
}

/// The entries of the local history file, at most the last `keep` (0: all). The last one gets the file's time, this
/// member's name and the potential data loss; older ones keep the details that the key already has.
pub fn rewritten(
    cluster: &Cluster,
    file: &HistoryFile,
    me: &MemberName,
    keep: usize,
    potential_loss: Option<&PotentialLoss>,
) -> Vec<HistoryEntry> {
    let mut entries = merge_with_file(Some(file), cluster);
    // The key does not store a reported position that precedes the promotion.
    let as_stored =
        |loss: &PotentialLoss| PotentialLoss { last_reported: loss.last_reported.max(loss.from), ..loss.clone() };
    let loss = potential_loss.map(as_stored).map(Loss::Potential);
    // After a second promotion under the same lock, the loss is already recorded.
    let loss = loss.filter(|loss| !entries.iter().any(|entry| entry.loss.as_ref() == Some(loss)));
    if let Some(last) = entries.last_mut() {
        // Another member may have been promoted at the same position, to a timeline that this promotion abandons.
        let is_anothers = last.new_leader.replace(me.clone()).is_some_and(|other| other != *me);
        last.at = Some(file.modified.clone());
        last.loss = if is_anothers { loss.or(last.loss.take()) } else { last.loss.take().or(loss) };
    }
    latest(entries, keep)
}

/// The potential loss of a promotion at `from` that this agent has adopted, with the lock, in a synchronous cluster. Only
/// the process that won the race knew whether this member had every commit.
pub fn inherited_loss(view: &View<'_>, from: Lsn) -> Option<PotentialLoss> {
    let is_adopted = !view.state.leader.has_raced && !view.postgres().callback_called;
    (is_adopted && synchronous::is_on(view.settings)).then_some(PotentialLoss {
        leader: None,
        from,
        last_reported: from,
    })
}

/// [`inherited_loss`] for a primary whose promotion is not in the key yet.
pub fn unrecorded_loss(view: &View<'_>, cluster: &Cluster) -> Option<PotentialLoss> {
    let file = view.observed.gathered.history_file.as_ref()?.as_ref().filter(|file| !matches_file(cluster, file))?;
    inherited_loss(view, file.lines.last()?.1)
}

/// Marks this member's promotion if it may have lost commits that a synchronous cluster had acknowledged, or abandons
/// a promotion that has. The members that hold such commits then keep them.
pub fn mark_last(view: &View<'_>, cluster: &Cluster, entries: &mut [HistoryEntry]) {
    let Some(first) = entries.first().map(|entry| entry.timeline) else { return };
    let is_abandoned = |known: &HistoryEntry| {
        known.timeline >= first
            && !entries.iter().any(|entry| (entry.timeline, entry.lsn) == (known.timeline, known.lsn))
    };
    let inherits =
        entries_in_dcs(cluster).iter().any(|known| known.may_lack_synchronous_commits() && is_abandoned(known));
    // The mode may have been turned off to let this member take over.
    let was_synchronous = synchronous::is_on(view.settings) || view.state.leader.replaced.is_some();
    if let Some(last) = entries.last_mut()
        && (inherits || was_synchronous && matches!(last.loss, Some(Loss::Potential(_))))
    {
        last.mark_as_lacking_synchronous_commits();
    }
}

/// The entries that a standby leader must write, if they differ from the key. `file` is `None` on timeline 1.
///
/// The key follows the source's history, like the data. If a cluster on timeline 2 is demoted and rewound to the
/// source's timeline 1, an unchanged key would make every member ineligible after the next promotion.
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
                loss: told.and_then(|entry| entry.loss.clone()),
                at: told.and_then(|entry| entry.at.clone()),
                new_leader: told.and_then(|entry| entry.new_leader.clone()),
            }
        })
        .collect()
}

/// Adds the WAL that rewound members have discarded to the entry of the promotion that lost it. `None` if nothing
/// changes.
pub fn with_losses(cluster: &Cluster) -> Option<Vec<HistoryEntry>> {
    let mut entries = cluster.history.as_ref()?.value.clone();
    let mut changed = false;
    for (name, member) in cluster.members.iter() {
        let Some(discarded) = &member.discarded else { continue };
        let promotion = (discarded.timeline.number(), discarded.from);
        let Some(entry) = entries.iter_mut().find(|entry| (entry.timeline, entry.lsn) == promotion) else { continue };
        entry.loss = Some(match (&entry.loss, discarded.transactions) {
            (Some(Loss::Potential(potential)), Some(0)) if potential.leader.as_ref() == Some(name) => Loss::Nothing,
            (_, Some(0)) => continue,
            // A replica that was ahead discards only part of what the former primary does, so the largest loss is kept.
            (Some(Loss::Discarded(recorded)), _) if recorded.to >= discarded.to => continue,
            (Some(_) | None, _) => Loss::Discarded(*discarded),
        });
        changed = true;
    }
    changed.then_some(entries)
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
            loss: None,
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
        let text = |entry: &HistoryEntry| format!("{}; {}", entry.reason, entry.loss.as_ref().unwrap());
        assert_eq!(text(&value[0]), "promoted; may have lost what a wrote after 0/7");
        let mut cluster =
            Cluster { history: Some(Versioned { value, version: KeyVersion::new("1") }), ..Cluster::default() };
        let mut reason_after = |name: &str, transactions| {
            let discarded =
                Discarded { timeline: Timeline::FIRST, from, to: Lsn::new(9), transactions: Some(transactions) };
            let member = Member { discarded: Some(discarded), ..Member::default() };
            cluster.members = [(name.into(), Arc::new(member))].into_iter().collect();
            with_losses(&cluster).map(|value| text(&value[0]))
        };
        assert_eq!(reason_after("c", 0), None);
        assert_eq!(reason_after("a", 0).as_deref(), Some("promoted; lost nothing"));
        assert_eq!(
            reason_after("a", 2).as_deref(),
            Some("promoted; lost 2 transactions, 2 bytes of WAL from 0/7 to 0/9")
        );
    }

    #[test]
    fn a_second_promotion_at_the_same_position_records_its_own_loss() {
        let from = Lsn::new(7);
        let file =
            HistoryFile { timeline: Timeline::FIRST, lines: vec![(1, from, String::new())], modified: "".into() };
        let mut cluster = Cluster::default();
        for (former, me) in [("a", "b"), ("b", "a")] {
            let loss = PotentialLoss { leader: Some(former.into()), from, last_reported: Lsn::new(9) };
            let value = rewritten(&cluster, &file, &me.into(), 0, Some(&loss));
            assert_eq!(value[0].loss, Some(Loss::Potential(loss)));
            cluster.history = Some(Versioned { value, version: KeyVersion::new("1") });
        }
    }

    #[test]
    fn potential_loss_is_recorded_for_one_promotion_only() {
        let potential_loss = Some(PotentialLoss { leader: None, from: Lsn::new(7), last_reported: Lsn::new(9) });
        let mut lines = vec![(1, Lsn::new(7), "no recovery target specified".to_owned())];
        let mut cluster = Cluster::default();
        for lsn in [8, 9] {
            let file = HistoryFile { timeline: Timeline::FIRST, lines: lines.clone(), modified: "now".to_owned() };
            let value = rewritten(&cluster, &file, &"a".into(), 0, potential_loss.as_ref());
            let told: Vec<bool> = value.iter().map(|entry| matches!(entry.loss, Some(Loss::Potential(_)))).collect();
            assert_eq!(told, [true, false][..lines.len()]);
            cluster.history = Some(Versioned { value, version: KeyVersion::new("1") });
            lines.push((2, Lsn::new(lsn), "no recovery target specified".to_owned()));
        }
    }
}

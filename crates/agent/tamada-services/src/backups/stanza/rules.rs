//! Whether this cluster owns its stanza, given the other clusters' records. No I/O and no clock.

use std::collections::BTreeSet;

use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::stanza::{ClusterRecord, History, Ownership, Rival};

/// What a cluster that has asked for the stanza has observed since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    Running,
    /// The archive has received WAL, although this cluster has sent none. An older agent gives no other sign.
    ArchiveGrew,
    Over,
}

/// The first owner of a stanza. Two clusters can both begin with it, so it displaces no other.
const FIRST_TERM: u64 = 1;

/// The claim with the owner's ID and term, if that record is this cluster's own, and its DCS was restored from before
/// it: one of its `members` wrote it, on its present `history`. A successor on the same addresses has another history,
/// and the original of a restored cluster an earlier one. `None` until the history is known.
///
/// A cluster without a term asks instead, because it may be a copy that was restored by hand on the same addresses.
pub fn recognize(
    own: Ownership,
    records: &[ClusterRecord],
    members: &BTreeSet<String>,
    history: Option<&History>,
) -> Option<Ownership> {
    let owner = ClusterRecord::owner(records).filter(|it| own.term > 0 && it.term > own.term);
    let Some((owner, theirs)) = owner.and_then(|it| Some((it, it.history.as_ref()?))) else { return Some(own) };
    let earlier = records.iter().find(|record| record.id == own.id).and_then(|record| record.history.as_ref());
    let is_own = members.contains(&owner.leader)
        && earlier.is_none_or(|earlier| continues(theirs, earlier))
        && continues(history?, theirs);
    Some(if is_own { Ownership { id: owner.id.clone(), term: owner.term, ..own } } else { own })
}

/// Whose a stanza is that is new to the cluster.
#[derive(PartialEq, Debug)]
pub enum Owner<'r> {
    Unrecorded,
    /// The cluster has used the stanza before, or the repository was moved.
    This(&'r ClusterRecord),
    Other(&'r ClusterRecord),
}

/// A cluster that has lost its `id` knows its record as in [`recognize`]. `None` until the `history` is known.
pub fn owner<'r>(
    records: &'r [ClusterRecord],
    id: Option<&str>,
    members: &BTreeSet<String>,
    history: Option<&History>,
) -> Option<Owner<'r>> {
    let Some(owner) = ClusterRecord::owner(records) else { return Some(Owner::Unrecorded) };
    let is_own = match owner.history.as_ref().filter(|_| members.contains(&owner.leader)) {
        _ if id == Some(owner.id.as_str()) => true,
        Some(theirs) => continues(history?, theirs),
        None => false,
    };
    Some(if is_own { Owner::This(owner) } else { Owner::Other(owner) })
}

/// The claim on a stanza that is new to the cluster. Only a restore is meant to replace an owner, so one that is silent
/// is a rival too. A stanza with WAL and without a record may be an older agent's, which [`next`] finds out.
pub fn enter(own: Ownership, owner: &Owner<'_>, has_wal: bool) -> Ownership {
    match *owner {
        Owner::Unrecorded => Ownership { withheld: has_wal, ..own },
        Owner::This(record) => Ownership { id: record.id.clone(), term: record.term, ..own },
        Owner::Other(record) => Ownership { withheld: true, rival: Some(rival(Some(record), false)), ..own },
    }
}

fn rival(owner: Option<&ClusterRecord>, is_successor: bool) -> Rival {
    let timeline = owner.and_then(|owner| Some(owner.history.as_ref()?.timeline));
    Rival { is_successor, leader: owner.map(|owner| owner.leader.clone()), timeline }
}

fn continues(later: &History, earlier: &History) -> bool {
    let rest = later.ancestors.strip_prefix(&earlier.ancestors[..]);
    rest.is_some_and(|rest| rest.first().map_or(later.timeline, |(timeline, _)| *timeline) == earlier.timeline)
}

pub fn next(own: &Ownership, others: &[ClusterRecord], wait: Wait) -> Ownership {
    let (owner, own) = (ClusterRecord::owner(others), own.clone());
    let rival = |is_successor| Some(rival(owner, is_successor));
    let taken = || {
        let term = owner.map_or(FIRST_TERM, |owner| owner.term).saturating_add(1);
        Ownership { term, withheld: false, rival: None, take_over: false, ..own.clone() }
    };
    if own.term > 0 {
        return match owner.is_some_and(|it| it.term > FIRST_TERM && (it.term, &it.id) > (own.term, &own.id)) {
            true => Ownership { term: 0, withheld: true, rival: rival(true), ..own },
            false => own,
        };
    }
    match (owner, wait) {
        _ if own.take_over => taken(),
        // A forgotten drill must not take the stanza when production has its next outage.
        _ if own.rival.is_some() => own,
        (None, _) if !own.withheld => Ownership { term: FIRST_TERM, ..own },
        (Some(owner), _) if owner.seen.contains(&own.id) => Ownership { rival: rival(false), ..own },
        (_, Wait::ArchiveGrew) => Ownership { rival: rival(false), ..own },
        (_, Wait::Over) => taken(),
        (_, Wait::Running) => own,
    }
}

/// The key with the claim that was derived from `before`. `None` if another member or the operator has changed that since.
pub fn replace_claim(mut tasks: BackupTasks, before: Option<&Ownership>, claim: &Ownership) -> Option<BackupTasks> {
    let found = tasks.ownership.replace(claim.clone());
    (found.as_ref() == before).then_some(tasks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(term: u64, withheld: bool) -> Ownership {
        let (id, repository) = ("m".to_owned(), "main /r".to_owned());
        Ownership {
            id,
            repository,
            term,
            withheld,
            rival: None,
            take_over: false,
            record_error: None,
            owner_error: None,
        }
    }

    fn record(id: &str, term: u64, seen: &[&str]) -> ClusterRecord {
        ClusterRecord {
            id: id.to_owned(),
            term,
            seen: seen.iter().map(ToString::to_string).collect(),
            cluster: "main".to_owned(),
            leader: "db1".to_owned(),
            history: None,
            roles: Default::default(),
            configuration: Default::default(),
            written_at: Default::default(),
        }
    }

    /// The term, whether writes are withheld, and whether a rival is a successor.
    fn after(own: &Ownership, others: &[ClusterRecord], wait: Wait) -> (u64, bool, Option<bool>) {
        let next = next(own, others, wait);
        (next.term, next.withheld, next.rival.map(|rival| rival.is_successor))
    }

    #[test]
    fn a_restored_cluster_takes_the_stanza_only_from_a_silent_owner() {
        let (restored, silent) = (own(0, true), [record("a", 3, &["earlier drill"]), record("z", 0, &["m"])]);
        assert_eq!(after(&restored, &silent, Wait::Running), (0, true, None));
        assert_eq!(after(&restored, &silent, Wait::Over), (4, false, None));
        assert_eq!(after(&restored, &[record("a", 3, &["m"])], Wait::Over), (0, true, Some(false)));
        // The owner is of a release that writes no record.
        assert_eq!(after(&restored, &[], Wait::Running), (0, true, None));
        assert_eq!(after(&restored, &[], Wait::ArchiveGrew), (0, true, Some(false)));
        assert_eq!(after(&restored, &[], Wait::Over), (2, false, None));
    }

    #[test]
    fn a_claim_replaces_only_the_one_that_it_was_derived_from() {
        let (asking, next) = (own(0, true), own(2, false));
        let key = |claim: &Ownership| {
            BackupTasks::parse(&serde_json::json!({"generation": 7, "ownership": claim}).to_string())
        };
        assert_eq!(replace_claim(key(&asking), Some(&asking), &next), Some(key(&next)));
        let declared = Ownership { take_over: true, ..asking.clone() };
        assert_eq!(replace_claim(key(&declared), Some(&asking), &next), None);
        assert_eq!(replace_claim(key(&asking), None, &next), None);
    }

    #[test]
    fn only_the_operator_ends_a_conflict() {
        let drill = next(&own(0, true), &[], Wait::ArchiveGrew);
        assert_eq!(next(&drill, &[], Wait::Over), drill);
        let declared = Ownership { take_over: true, ..drill };
        assert_eq!(next(&declared, &[record("a", 1, &["m"])], Wait::Running), own(2, false));
    }

    #[test]
    fn only_a_successor_stops_a_cluster_that_was_not_restored() {
        assert_eq!(after(&own(0, false), &[], Wait::Running), (1, false, None));
        assert_eq!(after(&own(0, false), &[record("a", 1, &["m"])], Wait::Running), (0, false, Some(false)));
        assert_eq!(after(&own(1, false), &[record("z", 1, &[]), record("y", 0, &[])], Wait::Over), (1, false, None));
        assert_eq!(after(&own(1, false), &[record("a", 2, &[])], Wait::Running), (0, true, Some(true)));
    }

    #[test]
    fn a_cluster_knows_its_own_record_when_the_dcs_has_forgotten_it() {
        let history = |ids: &[u32]| {
            let (timeline, ancestors) = ids.split_last().unwrap();
            let ancestors = ancestors.iter().map(|id| (*id, format!("0/{id}"))).collect();
            History { timeline: *timeline, ancestors, mixed: Vec::new() }
        };
        let on = |id, term, ids: &[u32]| ClusterRecord { history: Some(history(ids)), ..record(id, term, &[]) };
        let (members, ours) = (BTreeSet::from(["db1".to_owned()]), history(&[1, 2, 3]));
        let id = |own, records: &[ClusterRecord]| recognize(own, records, &members, Some(&ours)).unwrap().id;

        let records = [on("m", 1, &[1]), on("later", 2, &[1, 2])];
        let resumed = Ownership { id: "later".to_owned(), ..own(2, false) };
        assert_eq!(recognize(own(1, false), &records, &members, Some(&ours)), Some(resumed), "a restored DCS");
        assert_eq!(recognize(own(1, false), &records, &members, None), None);

        assert_eq!(id(own(0, false), &records[1..]), "m", "a copy on the same addresses");
        assert_eq!(id(own(1, false), &[on("successor", 2, &[1, 2, 23])]), "m");
        assert_eq!(id(own(2, false), &[on("m", 2, &[1, 2, 3]), on("original", 3, &[1, 2])]), "m");
        assert_eq!(id(own(1, false), &[ClusterRecord { leader: "other site".to_owned(), ..on("a", 2, &[1]) }]), "m");
    }

    #[test]
    fn a_cluster_that_moves_enters_only_an_unused_stanza_or_its_own() {
        let members = BTreeSet::from(["db1".to_owned()]);
        let ours = History { timeline: 22, ancestors: vec![(1, "0/1".to_owned())], mixed: Vec::new() };
        let on = |timeline, leader: &str| {
            let history = Some(History { timeline, ancestors: Vec::new(), mixed: Vec::new() });
            [ClusterRecord { history, leader: leader.to_owned(), ..record("a", 3, &[]) }]
        };
        let entered = |records: &[ClusterRecord], has_wal, wait| {
            let claim = enter(own(0, false), &owner(records, Some("m"), &members, Some(&ours)).unwrap(), has_wal);
            let others: Vec<_> = records.iter().filter(|record| record.id != claim.id).cloned().collect();
            after(&claim, &others, wait)
        };
        assert_eq!(entered(&[], false, Wait::Running), (1, false, None));
        assert_eq!(entered(&[record("m", 3, &[])], true, Wait::Running), (3, false, None));
        assert_eq!(entered(&on(1, "db1"), true, Wait::Running), (3, false, None), "it has lost its ID");
        assert_eq!(owner(&on(1, "db1"), None, &members, None), None);

        let conflict = (0, true, Some(false));
        assert_eq!(entered(&on(1, "production"), true, Wait::Over), conflict, "production is down");
        assert_eq!(entered(&on(2, "db1"), true, Wait::Over), conflict, "the same addresses, and another history");
        assert_eq!(entered(&[record("m", 1, &[]), record("successor", 2, &[])], true, Wait::Over), conflict);
        assert_eq!(entered(&[], true, Wait::Running), (0, true, None));
        assert_eq!(entered(&[], true, Wait::ArchiveGrew), conflict, "an owner that writes no record");
    }

    #[test]
    fn of_two_successors_at_once_one_gives_way() {
        assert_eq!(after(&own(2, false), &[record("a", 2, &[])], Wait::Running), (2, false, None));
        assert_eq!(after(&own(2, false), &[record("z", 2, &[])], Wait::Running), (0, true, Some(true)));
    }
}

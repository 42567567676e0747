//! Decides on an operator's requests about a major upgrade. Each yields the next value of the `upgrade` key, which the
//! caller writes by compare-and-swap.

use std::fmt;

use tamada_model::{
    Action, Blocker, Cluster, FollowUp, Member, MemberName, NoWayBack, Ongoing, PgMajor, ReserveChoice, Role, Settings,
    Upgrade, UpgradePhase, UpgradePlan, UpgradeReport, UpgradeRequest, UpgradeStart, Wall,
};

use crate::rules::synchronous;

/// How long the operator may take to confirm an upgrade before its check is repeated.
const CHECK_VALID_SECONDS: f64 = 600.0;

/// Why a request is refused. Nothing has been changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeRefusal {
    Paused,
    StandbyCluster,
    Recovery,
    Blocked(Blocker),
    LeaderChange,
    Unsupported(MemberName),
    NotThePrimary(MemberName),
    NotStreaming(MemberName),
    NotNewer {
        from: PgMajor,
        to: PgMajor,
    },
    UnfitReserve(MemberName),
    ReserveConfirmsCommits(MemberName),
    NoWayBack,
    NoRollback(NoWayBack),
    /// The reserve may have the only data that works.
    NoNewPrimary {
        can_roll_back: bool,
    },
    NewDataGone,
    WrongPhase(UpgradePhase),
    /// The request names an upgrade that is not the latest one.
    Unknown(u64),
}

impl fmt::Display for UpgradeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused => {
                f.write_str("the cluster is paused, so the agents may not stop PostgreSQL; resume it first")
            }
            Self::StandbyCluster => {
                f.write_str("this is a standby cluster; upgrade its source, and then create this cluster again")
            }
            Self::Recovery => f.write_str("a point-in-time recovery is in progress; finish or abort it first"),
            Self::Blocked(blocker) => blocker.fmt(f),
            Self::LeaderChange => {
                f.write_str("a switchover or failover is requested; wait for it, or cancel it with the flush command")
            }
            Self::Unsupported(member) => {
                write!(f, "{member} cannot take part: it runs Patroni or an older Tamada; upgrade its agent first")
            }
            Self::NotThePrimary(member) => write!(f, "{member} is not the running primary; ask the leader"),
            Self::NotStreaming(member) => {
                write!(
                    f,
                    "{member} is not streaming; repair it, or stop its agent and reinitialize it afterwards; a stopped \
                     agent counts for one ttl"
                )
            }
            Self::NotNewer { from, to } => write!(f, "the cluster runs PostgreSQL {from}, and {to} is not newer"),
            Self::UnfitReserve(member) => {
                write!(f, "{member} cannot be the reserve: choose a streaming standby that is not tagged nofailover")
            }
            Self::ReserveConfirmsCommits(member) => {
                write!(f, "{member} cannot be the reserve: with synchronous_mode_strict, commits would wait for it")
            }
            Self::NoWayBack => f.write_str(
                "there would be no way back: no standby is kept as a reserve, and there is no backup from the last 24 \
                 hours; take one, or accept that with --without-backup",
            ),
            Self::NoRollback(obstacle) => write!(f, "{obstacle}; {}", obstacle.remedy()),
            Self::NoNewPrimary { can_roll_back } => write!(
                f,
                "no primary runs the new version, and finalizing would remove the way back; repair that first{}",
                if *can_roll_back { ", or use upgrade --rollback" } else { "" }
            ),
            Self::NewDataGone => f.write_str("the new version's data is gone; start the reserve, or restore a backup"),
            Self::WrongPhase(UpgradePhase::Checked | UpgradePhase::Aborted | UpgradePhase::RolledBack) => {
                f.write_str("no major upgrade is in progress")
            }
            Self::WrongPhase(UpgradePhase::Finalized) => {
                f.write_str("the major upgrade was finalized; only a backup of the old version leads back")
            }
            Self::WrongPhase(phase) => {
                let hint = match phase {
                    UpgradePhase::Completed => {
                        "; end it with upgrade --finalize; the upgrade command shows whether --rollback is possible"
                    }
                    phase if phase.can_be_aborted() => "; wait for it, or end it with upgrade --abort",
                    _ => ", and can no longer be aborted; wait for it",
                };
                write!(f, "the major upgrade is in phase \"{}\"{hint}", phase.text())
            }
            Self::Unknown(id) => write!(f, "major upgrade {id} is not the cluster's latest"),
        }
    }
}

/// The value of the `upgrade` key after the request.
///
/// # Errors
///
/// The request is not possible in this cluster, or not now.
pub fn next_upgrade(
    request: &UpgradeRequest,
    cluster: &Cluster,
    settings: &Settings,
    now: Wall,
) -> Result<Upgrade, UpgradeRefusal> {
    let latest = cluster.upgrade.as_ref().map(|key| &key.value);
    let named = |id: u64| latest.filter(|upgrade| upgrade.plan.id == id).ok_or(UpgradeRefusal::Unknown(id));
    let advance = |id, is_allowed: fn(UpgradePhase) -> bool, phase| match named(id)? {
        upgrade if upgrade.phase == phase => Ok(upgrade.clone()),
        upgrade if is_allowed(upgrade.phase) => Ok(Upgrade { phase, since: now, error: None, ..upgrade.clone() }),
        upgrade => Err(UpgradeRefusal::WrongPhase(upgrade.phase)),
    };
    match request {
        UpgradeRequest::Start(request) => start(request, cluster, settings, now),
        UpgradeRequest::Abort { id, data } if cluster.lost_reserve().is_some() => {
            let upgrade = named(*id)?;
            let error = Some("the rollback was given up on request, because the reserve is absent".into());
            let next = Upgrade { phase: UpgradePhase::Committed, since: now, error, ..upgrade.clone() };
            (*data == upgrade.new_system_id).then_some(next).ok_or(UpgradeRefusal::NewDataGone)
        }
        UpgradeRequest::Abort { id, .. } => advance(*id, UpgradePhase::can_be_aborted, UpgradePhase::Aborted),
        UpgradeRequest::Rollback { id } => roll_back(named(*id)?, cluster, settings, now),
        UpgradeRequest::UpdateExtensions { id } => update_extensions(named(*id)?, true),
        UpgradeRequest::KeepExtensions { id } => update_extensions(named(*id)?, false),
        UpgradeRequest::Finalize { id } => {
            let next = advance(*id, |phase| phase == UpgradePhase::Completed, UpgradePhase::Finalized)?;
            let is_safe = cluster.upgrade_reserve().is_none() || has_primary(cluster);
            is_safe
                .then_some(next)
                .ok_or(UpgradeRefusal::NoNewPrimary { can_roll_back: cluster.rollback_obstacle().is_none() })
        }
    }
}

fn update_extensions(upgrade: &Upgrade, is_wanted: bool) -> Result<Upgrade, UpgradeRefusal> {
    if upgrade.phase.is_active() {
        return Err(UpgradeRefusal::WrongPhase(upgrade.phase));
    }
    let mut follow_ups = upgrade.follow_ups.clone();
    if is_wanted {
        follow_ups.remove(&FollowUp::OldExtensions);
        follow_ups.insert(FollowUp::ExtensionUpdates, String::new());
    } else if follow_ups.remove(&FollowUp::ExtensionUpdates).is_some() {
        follow_ups.insert(FollowUp::OldExtensions, String::new());
    }
    Ok(Upgrade { follow_ups, ..upgrade.clone() })
}

fn has_primary(cluster: &Cluster) -> bool {
    cluster.leader_member().is_some_and(|leader| leader.is_running() && leader.role == Some(Role::Primary))
}

/// What keeps the agents from stopping the cluster. If it comes up before the commit, they abort.
pub fn obstacle(cluster: &Cluster, settings: &Settings) -> Option<UpgradeRefusal> {
    if settings.pause {
        Some(UpgradeRefusal::Paused)
    } else if settings.standby_cluster.is_some() {
        Some(UpgradeRefusal::StandbyCluster)
    } else if cluster.active_pitr().is_some() {
        Some(UpgradeRefusal::Recovery)
    } else {
        let (name, _) = cluster.members.iter().find(|(_, member)| !member.supports_upgrade)?;
        Some(UpgradeRefusal::Unsupported(name.clone()))
    }
}

fn start(request: &UpgradeStart, cluster: &Cluster, settings: &Settings, now: Wall) -> Result<Upgrade, UpgradeRefusal> {
    let UpgradeStart { member: ref leader, from, to, mut options, .. } = *request;
    let last = cluster.upgrade.as_ref().map(|key| &key.value);
    if let Some(blocker) = cluster.operation_blocker(Action::Upgrade) {
        return Err(match last.filter(|last| last.phase.is_unfinished()) {
            Some(last) => UpgradeRefusal::WrongPhase(last.phase),
            None if blocker.ongoing == Ongoing::Recovery => UpgradeRefusal::Recovery,
            None => UpgradeRefusal::Blocked(blocker),
        });
    }
    if to <= from {
        return Err(UpgradeRefusal::NotNewer { from, to });
    }
    obstacle(cluster, settings)
        .or(cluster.failover.as_ref().map(|_| UpgradeRefusal::LeaderChange))
        .map_or(Ok(()), Err)?;
    let leads = cluster.leader_name() == Some(leader) && has_primary(cluster);
    let old_system_id =
        cluster.system_id().filter(|_| leads).ok_or_else(|| UpgradeRefusal::NotThePrimary(leader.clone()))?;
    if let Some((name, _)) = standbys(cluster).find(|(_, member)| !member.is_streaming() && !member.tags.nostream()) {
        return Err(UpgradeRefusal::NotStreaming(name.clone()));
    }
    let reserve = choose_reserve(&request.reserve, cluster, settings)?;
    if reserve.is_none() && request.needs_reserve && !options.check_only {
        return Err(UpgradeRefusal::NoWayBack);
    }
    options.after_check &= !options.check_only
        && last.is_some_and(|last| {
            let is_same =
                last.plan.to == to && last.leader == *leader && last.members.keys().eq(cluster.members.keys());
            is_same && last.phase == UpgradePhase::Checked && now.seconds_from(last.since) < CHECK_VALID_SECONDS
        });
    let retired = last.into_iter().flat_map(|last| last.retired.iter().copied().chain(last.replaced_system_id()));
    Ok(Upgrade {
        plan: UpgradePlan { id: last.map_or(1, |last| last.plan.id.wrapping_add(1)), from, to, options },
        phase: UpgradePhase::Checking,
        since: now,
        paused_at: None,
        resumed_at: None,
        leader: leader.clone(),
        members: cluster.members.keys().map(|name| (name.clone(), UpgradeReport::default())).collect(),
        reserve,
        old_system_id,
        new_system_id: None,
        checkpoint: None,
        error: None,
        retired: retired.collect(),
        follow_ups: last.map(|last| last.follow_ups.clone()).unwrap_or_default(),
    })
}

fn standbys(cluster: &Cluster) -> impl Iterator<Item = (&MemberName, &Member)> {
    let members = cluster.members.iter().map(|(name, member)| (name, member.as_ref()));
    members.filter(|(name, _)| cluster.leader_name() != Some(name))
}

/// By default a standby is kept back only if another one can still confirm commits and take over.
fn choose_reserve(
    choice: &ReserveChoice,
    cluster: &Cluster,
    settings: &Settings,
) -> Result<Option<MemberName>, UpgradeRefusal> {
    let fit = || standbys(cluster).filter(|(_, member)| member.is_streaming() && !member.tags.nofailover());
    let can_be_spared = |reserve: &MemberName| {
        fit().any(|(name, member)| name != reserve && !member.tags.nosync() && super::streams_from_leader(member))
    };
    let is_strict = synchronous::is_on(settings) && settings.synchronous_mode_strict;
    match choice {
        ReserveChoice::None => Ok(None),
        ReserveChoice::Member(name) if fit().all(|(fit, _)| fit != name) => {
            Err(UpgradeRefusal::UnfitReserve(name.clone()))
        }
        ReserveChoice::Member(name) if is_strict && !can_be_spared(name) => {
            Err(UpgradeRefusal::ReserveConfirmsCommits(name.clone()))
        }
        ReserveChoice::Member(name) => Ok(Some(name.clone())),
        ReserveChoice::Automatic => {
            let is_synchronous = |name: &MemberName| cluster.sync.as_ref().is_some_and(|sync| sync.value.lists(name));
            let spare = fit().filter(|(name, _)| can_be_spared(name));
            let least_needed =
                spare.max_by_key(|(name, member)| (!is_synchronous(name), -member.tags.failover_priority()));
            Ok(least_needed.map(|(name, _)| name.clone()))
        }
    }
}

fn roll_back(upgrade: &Upgrade, cluster: &Cluster, settings: &Settings, now: Wall) -> Result<Upgrade, UpgradeRefusal> {
    use UpgradePhase as P;
    let phase = match upgrade.phase {
        P::StoppingForRollback | P::RollingBack | P::RolledBack => return Ok(upgrade.clone()),
        // No server runs in this phase.
        P::Committed => P::RollingBack,
        P::Starting | P::Finishing | P::Completed => P::StoppingForRollback,
        P::Checking | P::Checked | P::Stopping | P::Upgrading | P::Linking | P::Finalized | P::Aborted => {
            return Err(UpgradeRefusal::WrongPhase(upgrade.phase));
        }
    };
    cluster.rollback_obstacle().map(UpgradeRefusal::NoRollback).map_or(Ok(()), Err)?;
    obstacle(cluster, settings).map_or(Ok(()), Err)?;
    let mut next = Upgrade { phase, since: now, error: None, ..upgrade.clone() };
    if let Some(primary) = cluster.leader_name().filter(|_| has_primary(cluster)) {
        next.leader = primary.clone();
    }
    next.members.values_mut().for_each(|report| report.stopped_for_rollback = false);
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::fixture::Fixture;

    const THIRD: &str = "member c: standby streaming";

    fn request(request: &UpgradeRequest, lines: &[&str]) -> Result<Upgrade, UpgradeRefusal> {
        let mut fixture = Fixture::default();
        let cluster = ["member a: primary", "member b: standby streaming", "leader: a"];
        cluster.iter().chain(lines).for_each(|line| fixture.apply(line));
        next_upgrade(request, &fixture.cluster, &fixture.settings, fixture.now.wall)
    }

    fn start(lines: &[&str]) -> Result<Upgrade, UpgradeRefusal> {
        let UpgradePlan { from, to, mut options, .. } = crate::cases::upgrade::plan();
        options.after_check = true;
        let (member, reserve) = ("a".into(), ReserveChoice::Automatic);
        let start = UpgradeStart { member, from, to, options, reserve, needs_reserve: true, dry_run: false };
        request(&UpgradeRequest::Start(start), lines)
    }

    #[test]
    fn a_start_needs_a_healthy_cluster_and_a_way_back() {
        let earlier = "upgrade: aborted";
        for (lines, refusal) in [
            (&[THIRD][..], UpgradeRefusal::Unsupported("a".into())),
            (&[earlier], UpgradeRefusal::NoWayBack),
            (&["member c: standby streaming nofailover", earlier], UpgradeRefusal::NoWayBack),
            (&["member c: stopped", earlier], UpgradeRefusal::NotStreaming("c".into())),
            (&[THIRD, earlier, "settings: paused"], UpgradeRefusal::Paused),
            (&[THIRD, earlier, "pitr: b archiving"], UpgradeRefusal::Recovery),
            (&[THIRD, "upgrade: completed"], UpgradeRefusal::WrongPhase(UpgradePhase::Completed)),
        ] {
            assert_eq!(start(lines), Err(refusal), "{lines:?}");
        }
    }

    #[test]
    fn a_start_spares_the_synchronous_standby_and_remembers_retired_data() {
        let upgrade = start(&[THIRD, "sync: a with c", "upgrade: finalized"]).unwrap();
        assert_eq!((upgrade.plan.id, upgrade.reserve, upgrade.retired.len()), (2, Some("b".into()), 1));
    }

    #[test]
    fn the_reserve_is_given_up_only_while_the_new_version_serves() {
        let refusal = |leader, key| request(&UpgradeRequest::Finalize { id: 1 }, &[leader, key]).err();
        assert_eq!(refusal("member a: primary", "upgrade: completed"), None);
        assert!(matches!(
            refusal("member a: stopped", "upgrade: completed"),
            Some(UpgradeRefusal::NoNewPrimary { .. })
        ));
        assert_eq!(refusal("member a: stopped", "upgrade: finalized"), None);
    }

    #[test]
    fn a_rollback_is_given_up_only_without_the_reserve_and_with_the_new_data() {
        let down = ["leader: none", "member a: stopped", "member b: stopped", "upgrade: rolled back"];
        let new = crate::cases::upgrade::marker("built").new_system_id;
        let abort = |data, line| request(&UpgradeRequest::Abort { id: 1, data }, &[&down[..], &[line]].concat());
        assert_eq!(abort(new, "leader: none").unwrap().phase, UpgradePhase::Committed);
        assert_eq!(abort(None, "leader: none"), Err(UpgradeRefusal::NewDataGone));
        for line in ["member c: stopped", "leader: c", "member b: standby"] {
            assert_eq!(abort(new, line), Err(UpgradeRefusal::WrongPhase(UpgradePhase::RolledBack)));
        }
    }

    #[test]
    fn only_a_passed_check_of_the_same_members_is_not_repeated() {
        let skips = |lines: &[&str]| start(lines).unwrap().plan.options.after_check;
        assert!(skips(&[THIRD, "upgrade: checked"]));
        assert!(!skips(&[THIRD, "upgrade: aborted"]));
        assert!(!skips(&[THIRD, "member d: standby streaming", "upgrade: checked"]));
    }

    #[test]
    fn the_commit_separates_an_abort_from_a_rollback() {
        let phase = |wanted, key| request(wanted, &[THIRD, key]).map(|upgrade| upgrade.phase).ok();
        let (abort, rollback) = (&UpgradeRequest::Abort { id: 1, data: None }, &UpgradeRequest::Rollback { id: 1 });
        assert_eq!(phase(abort, "upgrade: linking"), Some(UpgradePhase::Aborted));
        assert_eq!(phase(abort, "upgrade: committed"), None);
        assert_eq!(phase(rollback, "upgrade: linking"), None);
        assert_eq!(phase(rollback, "upgrade: completed"), Some(UpgradePhase::StoppingForRollback));
        assert_eq!(phase(rollback, "upgrade: finalized"), None);
    }
}

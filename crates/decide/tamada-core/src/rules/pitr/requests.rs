//! Decides on an operator's requests about a point-in-time recovery. Each yields the next value of the `pitr` key, which
//! the caller writes by compare-and-swap.

use std::fmt;

use tamada_model::{
    Action, Cluster, DataState, MemberName, NoWayBack, Pitr, PitrPhase, PitrRequest, PitrStart, Settings,
};

/// Why a request is refused. Nothing has been changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PitrRefusal {
    Paused,
    StandbyCluster,
    NotInitialized,
    Upgrade,
    UnknownMember(MemberName),
    NoFailover(MemberName),
    Leaving(MemberName),
    /// The restore would overwrite data that the agent otherwise keeps, and use the programs of its version.
    MissedUpgrade(MemberName),
    Unsupported(MemberName),
    NoBackupSection(MemberName),
    /// The current recovery is in a phase that does not allow the request.
    WrongPhase(PitrPhase),
    /// The request names a recovery that is not the active one.
    NotActive(u64),
    NoWayBack(NoWayBack),
}

impl fmt::Display for PitrRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused => {
                f.write_str("the cluster is paused, so the agents may not stop PostgreSQL; resume it first")
            }
            Self::StandbyCluster => {
                f.write_str("this is a standby cluster, whose data comes from its source; restore the source instead")
            }
            Self::Upgrade => f.write_str(
                "a major upgrade is in progress or keeps a reserve; finalize, abort or roll back the upgrade first",
            ),
            Self::NotInitialized => {
                f.write_str("the cluster is not initialized; create it from a backup with bootstrap.method instead")
            }
            Self::UnknownMember(member) => write!(f, "{member} has no member key in the DCS; start its agent"),
            Self::NoFailover(member) => {
                write!(f, "{member} is tagged nofailover and may not become the primary; choose another member")
            }
            Self::Leaving(member) => write!(f, "{member} is being removed from the cluster; choose another member"),
            Self::MissedUpgrade(member) => write!(
                f,
                "{member} {}; choose another member, or first move its data directory away",
                DataState::MissedUpgrade.describe()
            ),
            Self::Unsupported(member) => write!(
                f,
                "{member} cannot take part: it runs Patroni, or an older Tamada without a backup section; upgrade and \
                 configure it, or stop it"
            ),
            Self::NoBackupSection(member) => {
                write!(f, "{member} cannot take part: it has no backup section; add one and reload it, or stop it")
            }
            Self::WrongPhase(phase) => write!(
                f,
                "a point-in-time recovery is in phase \"{}\"; --resume follows it, and shows the choices",
                phase.text()
            ),
            Self::NotActive(id) => write!(f, "point-in-time recovery {id} has ended or was replaced"),
            Self::NoWayBack(obstacle) => write!(f, "the recovery cannot be aborted: {obstacle}; {}", obstacle.remedy()),
        }
    }
}

/// The value of the `pitr` key after the request.
///
/// # Errors
///
/// The request is not possible in this cluster, or not now.
pub fn next_pitr(request: &PitrRequest, cluster: &Cluster, settings: &Settings) -> Result<Pitr, PitrRefusal> {
    let active = |id: u64| {
        cluster.active_pitr().map(|key| &key.value).filter(|pitr| pitr.id == id).ok_or(PitrRefusal::NotActive(id))
    };
    let advance = |id, from, to| {
        let pitr = active(id)?;
        if pitr.phase != from {
            return Err(PitrRefusal::WrongPhase(pitr.phase));
        }
        Ok(Pitr { error: None, ..pitr.in_phase(to) })
    };
    match request {
        PitrRequest::Start(request) => start(request, cluster, settings),
        PitrRequest::Promote { id } => advance(*id, PitrPhase::AtTarget, PitrPhase::Confirmed),
        PitrRequest::Retry { id } => advance(*id, PitrPhase::Failed, PitrPhase::Stopping),
        PitrRequest::Abort { id, member } => abort(active(*id)?, member.as_ref(), cluster, settings),
    }
}

fn start(request: &PitrStart, cluster: &Cluster, settings: &Settings) -> Result<Pitr, PitrRefusal> {
    if settings.pause {
        return Err(PitrRefusal::Paused);
    }
    if settings.standby_cluster.is_some() {
        return Err(PitrRefusal::StandbyCluster);
    }
    if cluster.operation_blocker(Action::Pitr).is_some() {
        return Err(PitrRefusal::Upgrade);
    }
    cluster.system_id().ok_or(PitrRefusal::NotInitialized)?;
    let member = cluster.member(&request.member).ok_or_else(|| PitrRefusal::UnknownMember(request.member.clone()))?;
    if member.tags.nofailover() {
        return Err(PitrRefusal::NoFailover(request.member.clone()));
    }
    if cluster.is_leaving(&request.member) && cluster.members.len() > 1 {
        return Err(PitrRefusal::Leaving(request.member.clone()));
    }
    if cluster.data_state(&request.member) == DataState::MissedUpgrade {
        return Err(PitrRefusal::MissedUpgrade(request.member.clone()));
    }
    if let Some((name, member)) = cluster.members.iter().find(|(_, member)| !member.supports_pitr) {
        let refusal = if member.agent.is_some() { PitrRefusal::NoBackupSection } else { PitrRefusal::Unsupported };
        return Err(refusal(name.clone()));
    }
    let replaced = cluster.active_pitr().map(|key| &key.value);
    if let Some(pitr) = replaced.filter(|pitr| !may_be_replaced(pitr, cluster)) {
        return Err(PitrRefusal::WrongPhase(pitr.phase));
    }
    let last = cluster.pitr.as_ref().map(|key| &key.value);
    let timelines = cluster.members.values().map(|member| member.timeline);
    let timelines = timelines.chain([cluster.latest_timeline(), replaced.map(|pitr| pitr.last_timeline)]);
    let archives = request.archive_wal && replaced.is_none() && !cluster.is_unlocked();
    Ok(Pitr {
        id: last.map_or(1, |pitr| pitr.id.wrapping_add(1)),
        member: request.member.clone(),
        plan: request.plan.clone(),
        phase: if archives { PitrPhase::Archiving } else { PitrPhase::Stopping },
        last_timeline: timelines.flatten().fold(request.archived_timeline, Ord::max),
        overwritten: replaced.map(|pitr| pitr.overwritten.clone()).unwrap_or_default(),
        reached: None,
        error: None,
        completed: last.and_then(|pitr| pitr.completed.clone()),
    })
}

/// Another target or member may be chosen when the recovery waits for the operator, or its member is gone or cannot
/// be promoted.
fn may_be_replaced(pitr: &Pitr, cluster: &Cluster) -> bool {
    let is_stuck = pitr.phase == PitrPhase::Promoting || cluster.member(&pitr.member).is_none();
    (is_stuck && cluster.is_unlocked()) || matches!(pitr.phase, PitrPhase::AtTarget | PitrPhase::Failed)
}

/// A manual failover to `member` needs no votes, and accepts any lag.
fn abort(
    pitr: &Pitr,
    member: Option<&MemberName>,
    cluster: &Cluster,
    settings: &Settings,
) -> Result<Pitr, PitrRefusal> {
    match cluster.abort_obstacle(settings) {
        Some(obstacle) if !member.is_some_and(|member| obstacle.yields_to_failover(member)) => {
            Err(PitrRefusal::NoWayBack(obstacle))
        }
        Some(_) | None => Ok(pitr.in_phase(PitrPhase::Aborted)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tamada_model::Timeline;

    use super::*;
    use crate::cases::fixture::Fixture;

    /// A cluster of a and b, which both support a recovery.
    fn cluster(lines: &[&str]) -> Fixture {
        let mut fixture = Fixture::default();
        ["member a: primary tl 4 at 0/5000", "member b: standby"].iter().for_each(|line| fixture.apply(line));
        fixture.cluster.members.values_mut().for_each(|member| Arc::make_mut(member).supports_pitr = true);
        lines.iter().for_each(|line| fixture.apply(line));
        fixture
    }

    fn start(member: &str, fixture: &Fixture) -> Result<Pitr, PitrRefusal> {
        let (member, plan) = (member.into(), crate::cases::pitr::plan());
        let start = PitrStart { member, plan, archived_timeline: Timeline::FIRST, archive_wal: true, dry_run: false };
        next_pitr(&PitrRequest::Start(Box::new(start)), &fixture.cluster, &fixture.settings)
    }

    #[test]
    fn a_start_is_refused() {
        for (line, refusal) in [
            ("settings: paused", PitrRefusal::Paused),
            ("settings: is a standby cluster", PitrRefusal::StandbyCluster),
            ("initialize: in progress", PitrRefusal::NotInitialized),
            ("member b: gone", PitrRefusal::UnknownMember("b".into())),
            ("member b: standby nofailover", PitrRefusal::NoFailover("b".into())),
            ("member b: stopped, data missed upgrade", PitrRefusal::MissedUpgrade("b".into())),
            ("member c: standby", PitrRefusal::Unsupported("c".into())),
            ("pitr: a restoring", PitrRefusal::WrongPhase(PitrPhase::Restoring)),
        ] {
            assert_eq!(start("b", &cluster(&[line])), Err(refusal), "{line}");
        }
    }

    #[test]
    fn a_new_recovery_keeps_what_earlier_ones_have_established() {
        let pitr = start("b", &cluster(&["pitr: a completed", "leader: a"])).unwrap();
        assert_eq!((pitr.id, pitr.phase, pitr.last_timeline.number()), (2, PitrPhase::Archiving, 4));
        assert!(pitr.completed.is_some());

        let mut failed = cluster(&["pitr: a failed"]);
        failed.cluster.pitr.as_mut().unwrap().value.overwritten = vec!["a".into()];
        let pitr = start("b", &failed).unwrap();
        assert_eq!((pitr.phase, pitr.overwritten), (PitrPhase::Stopping, vec!["a".into()]));
    }

    #[test]
    fn a_refused_abort_names_the_absent_member() {
        let mut fixture = cluster(&["pitr: b failed, overwritten", "member a: gone"]);
        let mut roster = tamada_model::Roster::default();
        roster.members.insert("a".into(), Default::default());
        fixture.cluster.roster =
            Some(tamada_model::Versioned { version: tamada_model::KeyVersion::new("1"), value: roster });
        let obstacle = fixture.cluster.abort_obstacle(&fixture.settings).unwrap();
        assert_eq!(obstacle.remedy(), "start the agent on a, or recover to a later target");
        assert_eq!(
            NoWayBack::or_abort(Some(obstacle), "pitr"),
            "to go back, first start the agent on a, because no other member would be elected (a is absent)"
        );
    }

    #[test]
    fn an_abort_needs_the_old_data_and_no_promotion() {
        let abort = |id, lines: &[&str]| {
            let mut fixture = cluster(lines);
            fixture.cluster.pitr.as_mut().unwrap().value.overwritten = vec!["b".into()];
            next_pitr(&PitrRequest::Abort { id, member: None }, &fixture.cluster, &fixture.settings)
                .map(|pitr| pitr.phase)
        };
        assert_eq!(abort(1, &["pitr: b confirmed"]), Ok(PitrPhase::Aborted));
        assert_eq!(abort(1, &["pitr: b promoting"]), Err(PitrRefusal::NoWayBack(NoWayBack::BeingPromoted("b".into()))));
        assert!(abort(1, &["pitr: b failed", "member a: standby nofailover"]).is_err());
        let none = PitrRefusal::NoWayBack(NoWayBack::NoneElectable(Vec::new()));
        assert_eq!(abort(1, &["pitr: b failed", "member a: gone"]), Err(none));
        assert_eq!(abort(2, &["pitr: b failed"]), Err(PitrRefusal::NotActive(2)));
    }
}

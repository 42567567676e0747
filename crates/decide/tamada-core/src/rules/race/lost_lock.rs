//! A lock that has vanished without a release is not taken while its holder's lease may run, unless the holder answers
//! that it has given the lease up. The DCS client computes the end of that lease.

use tamada_model::{Cluster, LostLock, MemberName, PeerResponse};

use crate::types::decision::{Fact, Ineligible};
use crate::types::view::{PeerQuery, View};

use super::Candidacy;
use super::votes::{BRIEF_QUERY, members_to_ask, peer_queries};

/// The lease that this member has to wait for.
///
/// A running primary waits only for a holder with another name: it is writable already, so its lock adds no primary.
/// In a pause it does not wait at all, because the other name may be its own from before a rename.
pub fn running_lease(view: &View<'_>, cluster: &Cluster) -> Option<LostLock> {
    let unseen = view.state.race.unseen_lease_until.map(|until| LostLock { holder: None, until });
    let is_another = |holder: &Option<MemberName>| {
        !view.settings.pause && holder.as_ref().is_some_and(|holder| *holder != view.me.name)
    };
    let counts = |lost: &LostLock| view.now.mono < lost.until && (is_another(&lost.holder) || !view.is_primary());
    cluster.lost_lock.clone().filter(counts).or(unseen.filter(counts)).filter(|_| cluster.is_unlocked())
}

/// Applies to a member that is otherwise eligible.
pub(super) fn check(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let LostLock { holder, until } = running_lease(view, cluster)?;
    let answer = match &view.observed.gathered.peers {
        None if query(view, cluster).is_some() => {
            return Some(Candidacy::Ask(Fact::Peers(peer_queries(
                view,
                cluster,
                &members_to_ask(view, cluster, None),
            ))));
        }
        answers => answers.as_ref().zip(holder.as_ref()).and_then(|(answers, holder)| answers.get(holder)),
    };
    let has_moved = holder.as_ref().is_some_and(|holder| has_another_address(view, cluster, holder));
    let seconds_left = view.now.mono.until(until).as_secs_f64().ceil() as u64;
    Some(Candidacy::ineligible(match (answer, holder) {
        (Some(PeerResponse::Answered(status)), Some(member)) if !status.in_recovery => {
            Ineligible::PrimaryAlive { member }
        }
        (Some(PeerResponse::Answered(status)), _) if status.has_no_lease && !status.failsafe_active && !has_moved => {
            return None;
        }
        (_, holder) => Ineligible::LeaseMayRun { holder, seconds_left },
    }))
}

/// The member key can vanish with the lock, and a clone can then take the name. Its answer says nothing about the lease.
fn has_another_address(view: &View<'_>, cluster: &Cluster, holder: &MemberName) -> bool {
    let before = view.state.race.cluster_with_leader.as_ref().and_then(|before| before.member(holder));
    before.zip(cluster.member(holder)).is_some_and(|(before, now)| before.api_url != now.api_url)
}

/// The query to the holder. It is brief, so that it does not delay a failover after an ordinary expiry; the candidate
/// repeats it while it waits.
pub(super) fn query(view: &View<'_>, cluster: &Cluster) -> Option<PeerQuery> {
    let name = running_lease(view, cluster)?.holder.filter(|holder| *holder != view.me.name)?;
    let earlier = || view.state.race.cluster_with_leader.as_ref()?.members.get(&name);
    let api_url = cluster.members.get(&name).or_else(earlier)?.api_url.clone()?;
    Some(PeerQuery { name, api_url, timeout: BRIEF_QUERY })
}

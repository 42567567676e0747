//! Ranks the members that stream from this primary as candidates for synchronous standby.

use tamada_model::{Cluster, Live, Lsn, Member, MemberName, WalSender};

use crate::types::state::standby_progress::Progress;
use crate::types::view::View;

use super::sites;

#[derive(Clone, PartialEq, Debug)]
pub struct Candidate<'a> {
    pub name: &'a MemberName,
    /// It cannot be promoted, so it is used only if there are too few others.
    pub nofailover: bool,
    /// It is in `synchronous_standby_names`, and has all WAL from before it was listed.
    pub ready: bool,
    /// Every commit waits for it: it is synchronous by priority, or in a quorum that needs all members.
    pub is_waited_for: bool,
    pub lsn: Lsn,
}

/// The candidates, best first. A synchronous standby keeps its place unless another has a higher `sync_priority`,
/// or is the preferred leader, which can take over only as a synchronous standby.
pub fn of<'a>(view: &View<'a>, cluster: &'a Cluster) -> Vec<Candidate<'a>> {
    let Some(live) = view.live() else { return Vec::new() };
    let mut found: Vec<(i64, &str, Candidate<'a>)> =
        streaming(live).filter_map(|sender| candidate(view, cluster, live, sender)).collect();
    // A standby that is recovering from a stall is used only if commits would otherwise block.
    let progress = |candidate: &Candidate<'_>| view.state.sync.progress.of(candidate.name);
    found.retain(|(_, _, candidate)| !progress(candidate).is_stalled());
    let is_reliable = |(_, _, candidate): &(i64, &str, Candidate<'_>)| progress(candidate) == Progress::Confirming;
    if !view.settings.synchronous_mode_strict || found.iter().any(is_reliable) {
        found.retain(is_reliable);
    }
    let is_preferred = |name| view.settings.preferred_leader.as_ref() == Some(name);
    found.sort_by(|(priority_a, state_a, a), (priority_b, state_b, b)| {
        let (a, b) =
            ((priority_a, is_preferred(a.name), state_a, a.lsn), (priority_b, is_preferred(b.name), state_b, b.lsn));
        b.cmp(&a)
    });
    let newest = found.iter().map(|(_, _, candidate)| candidate.lsn).max().filter(|_| found.len() > 1);
    let reference = newest.unwrap_or_else(|| live.wal_position());
    let mut candidates: Vec<Candidate<'a>> = found.into_iter().map(|(_, _, candidate)| candidate).collect();
    if let Some(most) = u64::try_from(view.settings.maximum_lag_on_syncnode).ok().filter(|most| *most > 0) {
        candidates.retain(|candidate| reference - candidate.lsn <= tamada_model::WalBytes::new(most));
    }
    candidates.sort_by_key(|candidate| candidate.nofailover);
    candidates
}

fn streaming(live: &Live) -> impl Iterator<Item = &WalSender> {
    live.replication.iter().filter(|sender| sender.state == "streaming")
}

fn candidate<'a>(
    view: &View<'a>,
    cluster: &'a Cluster,
    live: &'a Live,
    sender: &'a WalSender,
) -> Option<(i64, &'a str, Candidate<'a>)> {
    let (name, member) = cluster.members.iter().find(|(name, _)| name.is_application(&sender.application_name))?;
    let lsn = live.synchronous.confirmed_by(sender)?;
    // The cause of failing logins may reach every standby, while the open sessions here still commit.
    let is_last_resort = member.logins_fail && !member.tags.nosync();
    if *name == view.me.name
        || live.has_name_conflict(name)
        || !is_eligible(member) && !is_last_resort
        || !sites::allows(view, cluster, name) && !sites::is_successor(view, cluster, name)
        || cascades(view, cluster, live, member)
    {
        return None;
    }
    let waits_for_all = live.synchronous.names.waits_for_all();
    let candidate = Candidate {
        name,
        nofailover: member.tags.nofailover() || is_last_resort,
        ready: view.state.sync.proof.is_ready(name),
        is_waited_for: sender.sync_state == "sync" || sender.sync_state == "quorum" && waits_for_all,
        lsn,
    };
    Some((member.tags.sync_priority(), sender.sync_state.as_str(), candidate))
}

pub fn is_eligible(member: &Member) -> bool {
    member.is_running() && !member.tags.nosync()
}

/// Whether the member's `replicatefrom` chain leads to an eligible standby that streams from this primary. The member
/// will return to that upstream, which can be synchronous in its place.
fn cascades(view: &View<'_>, cluster: &Cluster, live: &Live, member: &Member) -> bool {
    let mut upstream = member.tags.replicatefrom();
    // The bound ends the loop if the cascade has a cycle.
    for _ in 0..cluster.members.len() {
        let Some(name) = upstream.filter(|name| *name != view.me.name) else { return false };
        let Some(next) = cluster.member(&name).filter(|next| is_eligible(next)) else { return false };
        let streams = streaming(live).any(|sender| name.is_application(&sender.application_name));
        if streams && !live.has_name_conflict(&name) && view.state.sync.progress.of(&name) == Progress::Confirming {
            return true;
        }
        upstream = next.tags.replicatefrom();
    }
    false
}

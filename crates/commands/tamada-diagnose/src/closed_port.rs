//! A primary that runs, and whose port no other member can connect to. Its clients may still reach it, so the agents
//! start no failover.

use tamada_model::{CandidateRule, Cluster, Code, Ctl, Member, MemberName, shell_word};
use tamada_wire::diagnostics::Peer;

use crate::Problem;

/// `links` has each responding member's connections to the others. The caller knows that the leader's PostgreSQL runs.
pub fn find<'a>(
    ctl: Ctl<'_>,
    cluster: &Cluster,
    links: impl Iterator<Item = (&'a str, &'a [Peer])>,
) -> Option<Problem> {
    let leader = cluster.leader_name()?;
    let errors = links.filter(|(name, _)| *name != leader.as_str()).filter_map(|(name, peers)| {
        let peer = peers.iter().find(|peer| peer.member == leader.as_str())?;
        Some(peer.postgres_error.as_ref().map(|error| (name, error)))
    });
    let errors: Vec<_> = errors.collect::<Option<_>>()?;
    let ((first, error), (host, port)) = (errors.first()?, cluster.leader_member()?.address()?);
    let cause = format!("no other member can reach port {port} of the leader {leader} at {host} ({first}: {error})");
    let mut hint = format!("open that port in the firewall, or correct postgresql.connect_address of {leader}");
    let position = |member: &Member| {
        cluster.effective_position(member.timeline, member.xlog_location.max(member.receive_lsn).unwrap_or_default())
    };
    let is_candidate = |name: &MemberName, member: &Member| {
        let has_obstacle = CandidateRule::new(cluster).obstacles_in_keys(name, member).next().is_some();
        member.is_running() && !has_obstacle && errors.iter().any(|(other, _)| *other == name.as_str())
    };
    let candidates = cluster.members.iter().filter(|(name, member)| is_candidate(name, member));
    if let Some((name, member)) = candidates.max_by_key(|(_, member)| position(member)) {
        hint += &format!(
            ". If clients are cut off too: {} --candidate {}. That loses the commits that {name} has not received, by \
             now about {} of WAL",
            ctl.command("failover"),
            shell_word(name.as_str()),
            (cluster.status.optime - position(member)).pretty()
        );
    }
    Some(Problem { code: Code::PrimaryUnreachable, cause, hint })
}

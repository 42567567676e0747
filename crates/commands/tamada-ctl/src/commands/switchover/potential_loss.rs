//! What a manual failover to a candidate would lose: WAL, according to the DCS and the backup repository, and
//! logical slots.

use std::time::Duration;

use tamada_api::routes;
use tamada_model::{ArchivedCommits, Lsn, Member, MemberName, PeerResponse, WalPoint};
use tamada_wire::backups::ReplayPlan;
use tamada_wire::rest::parse_peer_status;

use crate::context::Context;
use crate::members::NamedCluster;

/// The warnings to show before the confirmation. A cluster that has never published a position gets none.
pub fn describe(named: &NamedCluster, candidate: &MemberName, replay: Option<Replay>) -> Vec<String> {
    let (text, replayed) = replay.map(|replay| (replay.text, replay.reaches)).unzip();
    let mut warnings = lost_wal(named, candidate, replayed.flatten());
    let absent = named.cluster.absent_names();
    if !warnings.is_empty() && !absent.is_empty() {
        warnings.push(format!("the return of {} may avoid that loss", absent.join(" or ")));
    }
    text.into_iter().chain(warnings).collect()
}

/// What the candidate does with the backup repository before its promotion.
pub struct Replay {
    text: String,
    reaches: Option<Lsn>,
}

/// `None` if the candidate will not ask the repository, or lacks nothing that it has.
pub async fn replay(ctx: &Context, named: &NamedCluster, candidate: &MemberName) -> Option<Replay> {
    let cluster = &named.cluster;
    let member = cluster.member(candidate).filter(|member| member.supports_pitr && cluster.is_unlocked())?;
    let (text, reaches) = match ctx.ask(candidate, member, routes::ReplayPlan::request()).await {
        Ok(plan) => {
            let ReplayPlan { timeline, from, to, obstacle } = plan?;
            let wal = format!("the archived WAL from {from} to {to} on timeline {timeline}");
            match obstacle {
                None => (format!("{candidate} first replays {wal}"), Some(to)),
                Some(obstacle) => {
                    let after = WalPoint { timeline, lsn: from };
                    let commits = ArchivedCommits { after, timeline, last: Some(to), obstacle: None };
                    let keep = commits.recovery(named.ctl(), candidate);
                    (format!("{candidate} does not replay {wal} ({obstacle}). To keep its commits: {keep}"), None)
                }
            }
        }
        Err(error) => (format!("it is unknown which archived commits {candidate} will replay: {error}"), None),
    };
    Some(Replay { text, reaches })
}

fn lost_wal(named: &NamedCluster, candidate: &MemberName, replayed: Option<Lsn>) -> Vec<String> {
    let cluster = &named.cluster;
    let published = cluster.leader_member().and_then(|leader| leader.xlog_location).unwrap_or_default();
    let last_known = cluster.status.optime.max(published);
    if last_known.is_zero() {
        return Vec::new();
    }
    let Some(own) = cluster.member(candidate).and_then(|member| position(named, member)).max(replayed) else {
        return vec![format!(
            "{candidate} has published no WAL position, so the loss is unknown; the primary's last known position is \
             {last_known}"
        )];
    };
    let then = if replayed.is_some() { " then" } else { "" };
    let behind = format!(
        "{candidate} is{then} {} behind the primary's last known position ({own} < {last_known})",
        (last_known - own).pretty()
    );
    let loss = match cluster.leader_name() {
        Some(leader) if own >= last_known => {
            let is_cut_off = cluster.member(candidate).is_some_and(|it| it.agent.is_some() && !it.is_streaming());
            let text =
                format!("{candidate} does not stream. Unless {leader} still sends them, its last commits are lost");
            return Vec::from_iter(is_cut_off.then_some(text));
        }
        Some(leader) => Some(format!("{behind}. Unless {leader} still sends it, the commits in that WAL are lost")),
        None if own < last_known => Some(format!("{behind}. The commits in that WAL, and any later ones, are lost")),
        None if cluster.shutdown_timeline().is_some() => None,
        None => Some(format!(
            "{candidate} ({own}){then} has the primary's last known position ({last_known}). Any later commits that it did \
             not receive are lost"
        )),
    };
    loss.into_iter().chain(member_with_more(named, candidate, own)).collect()
}

fn member_with_more(named: &NamedCluster, candidate: &MemberName, own: Lsn) -> Option<String> {
    let cluster = &named.cluster;
    let others = cluster.members.iter().filter(|(name, _)| Some(*name) != cluster.leader_name());
    let (most, name) = others.filter_map(|(name, member)| Some((position(named, member)?, name))).max()?;
    (most > own).then(|| format!("{name} has {} more WAL than {candidate} ({most} > {own})", (most - own).pretty()))
}

fn position(named: &NamedCluster, member: &Member) -> Option<Lsn> {
    let position = member.xlog_location.max(member.receive_lsn).max(member.replay_lsn)?;
    Some(named.shared_position(member.timeline, position))
}

/// The logical slots that the candidate's promotion would lose. A candidate that is slow to respond is left out.
pub async fn slots(ctx: &Context, named: &NamedCluster, candidate: &MemberName) -> Option<String> {
    let required = &named.cluster.status.logical_slots;
    let member = named.cluster.member(candidate).filter(|_| !required.is_empty())?;
    let request = routes::Status::request().within(Duration::from_secs(2));
    let PeerResponse::Answered(status) = parse_peer_status(&ctx.call(candidate, member, request).await.ok()?.body)
    else {
        return None;
    };
    let slots = status.missing_slots(required)?;
    Some(format!("{candidate} has no usable copy of {slots}. The consumer must be resynchronized after this failover"))
}

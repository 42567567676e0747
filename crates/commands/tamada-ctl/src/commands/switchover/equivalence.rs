//! Warns of a candidate whose host lacks something that the databases use, and that the leader's has.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tamada_api::routes;
use tamada_model::{Cluster, Member, MemberName};

use crate::context::Context;

/// Why a member has no current and complete result.
pub type Unchecked = BTreeMap<MemberName, String>;

/// The cluster after the leader and the candidates have checked again, because their keys can be many minutes old. For
/// a member without a new result, the key stands.
pub async fn refreshed(ctx: &Context, cluster: &Cluster, candidates: &[MemberName]) -> (Cluster, Unchecked) {
    let mut fresh = cluster.clone();
    let asked =
        fresh.members.iter_mut().filter(|(name, _)| candidates.contains(name) || cluster.leader_name() == Some(*name));
    let unchecked = join_all(
        asked.map(|(name, member)| async move { Some((name.clone(), refresh(ctx, Arc::make_mut(member)).await?)) }),
    )
    .await;
    (fresh, unchecked.into_iter().flatten().collect())
}

/// Returns what the member has not checked. Patroni and releases up to 0.3.0 have no check, and publish no `data`.
async fn refresh(ctx: &Context, member: &mut Member) -> Option<String> {
    let has_check = member.equivalence.is_some() || member.data.is_some();
    if !has_check && member.agent.is_none() {
        return None;
    }
    let Ok(comparison) = ctx.ask(member, routes::Equivalence::request()).await else {
        return has_check.then(|| "its agent has sent no result".to_owned());
    };
    if !comparison.is_pending || !comparison.differences.is_empty() {
        let published = Arc::make_mut(member.equivalence.get_or_insert_default());
        published.differences = comparison.differences.into_iter().map(|difference| difference.text).collect();
    }
    comparison.incomplete
}

pub fn warn_unchecked(ctx: &mut Context, unchecked: &Unchecked, candidates: &[MemberName]) {
    for (name, reason) in unchecked.iter().filter(|(name, _)| candidates.contains(name)) {
        ctx.console.print_error(&format!("Warning: collations and extensions not checked on {name}: {reason}"));
    }
}

/// Returns the candidates of which it has warned.
pub fn warn<'c>(ctx: &mut Context, cluster: &Cluster, candidates: &'c [MemberName]) -> Vec<&'c str> {
    let mut warned = Vec::new();
    for name in candidates {
        for text in cluster.differences_from_leader(name) {
            ctx.console.print_error(&format!("Warning: {name} {text}"));
            warned.push(name.as_str());
        }
    }
    warned.dedup();
    if !warned.is_empty() {
        let (names, prog) = (warned.join(" or "), &ctx.prog);
        let line = format!("Warning: with {names} as the leader, queries can fail or miss rows; see: {prog} doctor");
        ctx.console.print_error(&line);
    }
    warned
}

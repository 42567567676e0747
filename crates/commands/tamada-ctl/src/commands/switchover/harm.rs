//! The commands' side of the check before a planned change of the leader: gets new results, and names the harm.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tamada_api::client::{CallError, RouteError};
use tamada_api::routes;
use tamada_model::{Cluster, Harm, HarmKind, Member, MemberName};

use crate::accept;
use crate::cli::{Args, IF_HARMLESS};
use crate::context::Context;
use crate::failure::Failure;

pub struct Check {
    /// With the new results in the members' keys.
    pub cluster: Cluster,
    /// Why a member has no current and complete result.
    unchecked: BTreeMap<MemberName, Unchecked>,
}

#[derive(thiserror::Error, Debug)]
enum Unchecked {
    #[error("its agent has sent no result")]
    NoResult { is_reachable: bool },
    #[error("{0}")]
    Incomplete(String),
}

impl Check {
    /// Has the leader and the candidates check again, because their keys can be many minutes old. For a member without
    /// a new result, the key stands.
    pub async fn fresh(ctx: &Context, cluster: &Cluster, candidates: &[MemberName]) -> Self {
        // Nothing may delay the escape from a stalled leader.
        if cluster.leader_member().is_some_and(|leader| leader.stalled.is_some()) {
            return Self::of_keys(cluster);
        }
        let mut fresh = cluster.clone();
        let asked = fresh
            .members
            .iter_mut()
            .filter(|(name, _)| candidates.contains(name) || cluster.leader_name() == Some(*name));
        let unchecked = join_all(asked.map(|(name, member)| async move {
            Some((name.clone(), refresh(ctx, name, Arc::make_mut(member)).await?))
        }))
        .await;
        Self { cluster: fresh, unchecked: unchecked.into_iter().flatten().collect() }
    }

    /// For a failover, which waits for no check.
    pub fn of_keys(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), unchecked: BTreeMap::new() }
    }

    /// Each text begins with its candidate's name.
    fn harms(&self, candidates: &[MemberName]) -> impl Iterator<Item = Harm> {
        candidates.iter().flat_map(|name| {
            self.cluster.harms(name).into_iter().map(move |harm| Harm { text: format!("{name} {}", harm.text), ..harm })
        })
    }

    /// The harms that can refuse a command, unless `--accept` names them. Each candidate's worst comes first.
    pub fn unaccepted(&self, args: &Args, candidates: &[MemberName]) -> Vec<Harm> {
        let accepted = accept::accepted(args);
        self.harms(candidates).filter(|harm| !harm.is_accepted(&accepted)).collect()
    }

    /// Whether this member's PostgreSQL works, and its agent can be reached. If not, the result in its key is old, and no
    /// reason to refuse the command that may end the outage.
    pub fn is_serving(&self, name: &MemberName) -> bool {
        self.cluster.member(name).is_some_and(|member| member.is_running() && member.stalled.is_none())
            && !matches!(self.unchecked.get(name), Some(Unchecked::NoResult { is_reachable: false }))
    }

    /// Refuses a switchover to any of these candidates for a harm that the operator has not accepted.
    pub fn require_accepted(&self, ctx: &Context, args: &Args, candidates: &[MemberName]) -> Result<(), Failure> {
        let is_planned = !ctx.is_patronictl() && self.cluster.leader_name().is_some_and(|name| self.is_serving(name));
        let harms = self.unaccepted(args, candidates);
        if harms.is_empty() || !(is_planned || args.flag(IF_HARMLESS)) {
            return Ok(());
        }
        let hint = accept::hint(ctx, harms.iter().filter_map(|harm| harm.name))
            .unwrap_or_else(|| "correct that, name another candidate, or accept it without --if-harmless".to_owned());
        Err(Failure::Command(format!("Cannot switch over: {}", describe(&harms))).with_hints([hint]))
    }

    /// Returns the candidates of which it has warned.
    pub fn warn<'c>(&self, ctx: &mut Context, candidates: &'c [MemberName]) -> Vec<&'c str> {
        for (name, reason) in self.unchecked.iter().filter(|(name, _)| candidates.contains(name)) {
            ctx.console.print_error(&format!("Warning: collations and extensions not checked on {name}: {reason}"));
        }
        if let Some((name, reason)) = self.cluster.leader_name().and_then(|name| self.unchecked.get_key_value(name)) {
            ctx.console.print_error(&format!("Warning: unlogged tables and slots not checked on {name}: {reason}"));
        }
        ctx.console.print_warnings(self.harms(candidates).map(|harm| harm.text));
        let with = |wanted: fn(HarmKind) -> bool| {
            let has = |name: &&MemberName| self.cluster.harms(name).iter().any(|harm| wanted(harm.kind));
            Vec::from_iter(candidates.iter().filter(has).map(MemberName::as_str))
        };
        let cannot_run = "a database cannot run: its logins, or the queries that need what is missing, will fail";
        for (names, effect) in [
            (with(|kind| kind == HarmKind::CannotRun), cannot_run),
            (with(|kind| kind == HarmKind::Differs), "queries can fail or miss rows"),
        ] {
            if !names.is_empty() {
                let line =
                    format!("Warning: with {} as the leader, {effect}; see: {} doctor", names.join(" or "), ctx.prog);
                ctx.console.print_error(&line);
            }
        }
        with(|_| true)
    }
}

pub fn describe(harms: &[Harm]) -> String {
    Vec::from_iter(harms.iter().map(|harm| harm.text.as_str())).join("; ")
}

/// Returns what the member has not checked. Patroni and releases up to 0.3.0 have no check, and publish no `data`.
async fn refresh(ctx: &Context, name: &MemberName, member: &mut Member) -> Option<Unchecked> {
    let has_check = member.equivalence.is_some() || member.data.is_some();
    if !has_check && member.agent.is_none() {
        return None;
    }
    let comparison = match ctx.ask(name, member, routes::Equivalence::request()).await {
        Ok(comparison) => comparison,
        Err(error) => {
            let is_reachable = !matches!(error, RouteError::NoResponse(CallError::Unreachable(_)));
            return has_check.then_some(Unchecked::NoResult { is_reachable });
        }
    };
    if let Some(published) = comparison.published {
        member.equivalence = Some(Arc::new(published));
    } else if !comparison.is_pending || !comparison.differences.is_empty() {
        let published = Arc::make_mut(member.equivalence.get_or_insert_default());
        published.differences = comparison.differences.into_iter().map(|difference| difference.text).collect();
    }
    comparison.incomplete.map(Unchecked::Incomplete)
}

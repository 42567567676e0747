//! `list` and `topology`: print the members of clusters, once or repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tamada_diagnose::doctor::Observed;
use tamada_diagnose::upgrade;
use tamada_diagnose::vip::PrimaryAddresses;
use tamada_model::{DataState, Member, MemberName, Pitr};

use crate::cli::{Args, CLUSTER, EXTENDED, TIMESTAMP};
use crate::clock;
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::members::{self, Columns, NamedCluster};
use crate::selection;
use crate::watch;
use crate::{first_line, formation};

pub async fn list(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let columns = if args.flag(EXTENDED) { Columns::All } else { Columns::AsNeeded };
    show_clusters(ctx, args, Format::from_args(args), columns).await
}

pub async fn topology(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let format = Format::from_args(args);
    show_clusters(ctx, args, if format.is_table() { Format::Topology } else { format }, Columns::AsNeeded).await
}

async fn show_clusters(ctx: &mut Context, args: &Args, format: Format, columns: Columns) -> Result<(), Failure> {
    let scopes = match args.texts(CLUSTER) {
        [] => ctx.default_scope()?.into_iter().collect::<Vec<_>>(),
        named => named.to_vec(),
    };
    if scopes.is_empty() {
        ctx.console.warn("Listing members: No cluster names were provided");
        ctx.fail_if_strict("No cluster was listed");
        return Ok(());
    }
    let mut is_repeated = false;
    loop {
        // The last round stays on the screen meanwhile.
        let mut glances = Vec::new();
        for scope in &scopes {
            glances.push(glance(ctx, args, scope, format).await);
        }
        if std::mem::replace(&mut is_repeated, true) {
            ctx.console.clear_screen();
        }
        if args.flag(TIMESTAMP) {
            ctx.console.print(clock::timestamp());
        }
        for (scope, mut glances) in scopes.iter().zip(glances) {
            // Without the DCS, the line comes at once, and the read then takes its time to fail.
            let is_unread = !glances.is_empty() && glances.values().all(|it| it.cluster.is_err());
            let groups = if is_unread { None } else { Some(formation::read(ctx, args, scope).await) };
            // A failover can end while a glance waits for the dead leader.
            let is_outdated = |named: &NamedCluster| {
                let seen = glances.get(&named.group).map(|it| it.cluster.as_ref().ok().map(|it| it.keys.leader_name()));
                seen.is_some_and(|seen| seen != Some(named.cluster.leader_name()))
            };
            if groups.iter().flatten().flatten().any(is_outdated) {
                glances = glance(ctx, args, scope, format).await;
            }
            for (group, observed) in &glances {
                let first = first_line::text(observed.availability().as_ref(), *group, ctx.console.width());
                first.lines().for_each(|line| ctx.console.print(line));
            }
            ctx.console.flush();
            let groups = match groups {
                Some(groups) => groups?,
                None => formation::read(ctx, args, scope).await?,
            };
            members::show_groups(ctx, args, &in_site(args, &groups)?, format, columns);
            for named in &groups {
                if format == Format::Pretty {
                    show_notes(ctx, named);
                }
                ctx.console.flush();
                if let Some(observed) = glances.get(&named.group) {
                    show_live_notes(ctx, named, observed);
                }
                if format.is_table() && matches!(columns, Columns::All) {
                    super::version::show_servers(ctx, &named.cluster).await;
                }
            }
            if watch::ends_at_failure(ctx, args) {
                ctx.console.report.verdict(&Ok(()))?;
            }
            ctx.print_dcs_advice();
        }
        if !watch::next_round(&ctx.console, args).await {
            return Ok(());
        }
    }
}

/// What the members and the DCS's nodes of each group say now. Only a table on a terminal shows that. An unusable
/// configuration is reported by the read that follows.
async fn glance(ctx: &mut Context, args: &Args, scope: &str, format: Format) -> BTreeMap<Option<i64>, Observed> {
    let width = ctx.console.width();
    if width.is_none() || !format.is_table() {
        return BTreeMap::new();
    }
    let groups = formation::groups_to_diagnose(ctx, args, scope).await.unwrap_or_default();
    let targets = Vec::from_iter(groups.into_iter().filter_map(|group| Some((group, ctx.target(scope, group).ok()?))));
    let observe = async |(group, target): &(_, _)| Some((*group, first_line::observe(target, None, width).await?));
    futures_util::future::join_all(targets.iter().map(observe)).await.into_iter().flatten().collect()
}

/// The groups without the members outside `--site`.
fn in_site(args: &Args, groups: &[NamedCluster]) -> Result<Vec<NamedCluster>, Failure> {
    let site = selection::site(args, groups)?;
    let narrow = |named: &NamedCluster| {
        let mut cluster = named.cluster.clone();
        cluster.members.retain(|_, member| site.is_none() || member.site == site);
        NamedCluster { scope: named.scope.clone(), group: named.group, cluster }
    };
    Ok(groups.iter().map(narrow).collect())
}

fn show_notes(ctx: &mut Context, named: &NamedCluster) {
    if let Some(key) = named.cluster.active_pitr() {
        let Pitr { member, plan, phase, .. } = &key.value;
        let (target, phase) = (&plan.target, phase.text());
        ctx.console.print(format_args!(" Point-in-time recovery of {member} to {target}: {phase}"));
    }
    if let Some(upgrade) = upgrade::unfinished(&named.cluster) {
        ctx.console.print(format_args!(" {}", upgrade::headline(&named.cluster, upgrade)));
    }
    if named.cluster.claim().is_some() {
        ctx.console.print(format_args!(" {}", named.cluster.explain(tamada_model::Ongoing::Claimed).cause));
    }
    let now = clock::now();
    for refused in named.cluster.duplicate_names(now) {
        ctx.console.print(format_args!(" Warning: {}", refused.describe(now)));
    }
}

fn show_live_notes(ctx: &mut Context, named: &NamedCluster, observed: &Observed) {
    let see = ctx.see_why(&named.scope);
    for correction in corrections(named) {
        ctx.console.print(format_args!(" Warning: {correction}; {see}"));
    }
    let voters = observed.dcs.nodes.iter().filter(|node| !node.responds).filter_map(|node| node.name.as_deref());
    let voters = voters.filter(|name| named.cluster.member(&(*name).into()).is_none());
    let lost = named.cluster.lost_members().map(|(name, _)| name.as_str());
    for name in BTreeSet::from_iter(lost.chain(voters)) {
        ctx.console.print(format_args!(" Absent: {name} is down or cut off; {see}"));
    }
    let members = observed.cluster.iter().flat_map(|cluster| &cluster.members);
    let addresses = PrimaryAddresses::of(members.map(|member| (&member.name, &member.reported)));
    for ip in addresses.all() {
        let holders = addresses.holders(ip).join(", ");
        let holders = if holders.is_empty() { "no member that responds" } else { &holders };
        ctx.console.print(format_args!(" Virtual IP {ip}: on {holders}"));
    }
    ctx.console.flush();
}

/// What the agents act on, where patronictl's columns suggest something else.
fn corrections(named: &NamedCluster) -> Vec<String> {
    let cluster = &named.cluster;
    let holder = cluster.leader_name().filter(|_| cluster.running_leader().is_none());
    let is_stalled = cluster.leader_member().is_some_and(|it| it.stalled.is_some());
    let state = if is_stalled { "counts as stalled" } else { "does not run as the primary" };
    let of_leader = holder.map(|name| format!("{name} holds the leader lock, but {state}"));
    let of_member = |(name, member): (&MemberName, &Arc<Member>)| {
        let (data, position) = (cluster.data_state(name), member.xlog_location);
        if data.needs_reinitialize() || data == DataState::PredatesRecovery {
            return Some(format!("{name} {}", data.describe()));
        }
        if member.wal_stopped {
            return Some(format!("{name} receives no WAL"));
        }
        let position = position.filter(|_| cluster.leader_name() != Some(name))?;
        let shared = named.shared_position(member.timeline, position);
        let lag = cluster.status.optime.since(shared).pretty();
        (shared < position)
            .then(|| format!("{name} has left the cluster's history at {shared}, so it lacks {lag} of WAL"))
    };
    of_leader.into_iter().chain(cluster.members.iter().filter_map(of_member)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_model::{Lsn, Role, Timeline};
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn a_row_that_looks_healthy_is_corrected() {
        let history = json!([[1, 1024, "no recovery target specified"]]);
        let mut cluster = fixture::cluster(&[("leader", json!("a")), ("history", history)]);
        cluster.status.optime = Lsn::new(4096);
        let member = |role, timeline, data| Member {
            state: Some("running".into()),
            role: Some(role),
            timeline: Timeline::new(timeline),
            xlog_location: Some(Lsn::new(4096)),
            data: Some(data),
            ..Member::default()
        };
        let mut with = |name: &str, member| {
            cluster.members.insert(name.into(), Arc::new(member));
            corrections(&NamedCluster { scope: "test".into(), group: None, cluster: cluster.clone() }).join("; ")
        };
        assert!(with("a", member(Role::Replica, 2, DataState::Current)).starts_with("a holds the leader lock, but"));
        assert_eq!(with("a", member(Role::Primary, 2, DataState::Current)), "");
        assert_eq!(with("b", member(Role::Replica, 2, DataState::Current)), "");
        assert!(
            with("b", member(Role::Replica, 1, DataState::Current))
                .starts_with("b has left the cluster's history at 0/400")
        );
        assert_eq!(with("b", member(Role::Replica, 2, DataState::Foreign)), "b has the data of another cluster");
    }
}

//! Selects the members for an action, and asks for confirmation.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use tamada_model::{Cluster, Member, MemberName, Site};

use crate::cli::{Args, CLUSTER, FORCE, MEMBERS, ROLE, SITE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::formation;
use crate::members::{self, Columns, NamedCluster};
use crate::roles::{self, RoleFilter};

pub struct Selection {
    pub clusters: Clusters,
    /// At least one.
    pub members: Vec<MemberName>,
}

/// The cluster of each selected member. In a Citus formation that is its group, which has its own settings.
pub struct Clusters(BTreeMap<MemberName, Rc<NamedCluster>>);

impl Clusters {
    fn new(groups: Vec<NamedCluster>, filter: RoleFilter, selected: &[MemberName]) -> Result<Self, Failure> {
        let mut clusters = BTreeMap::new();
        for named in groups.into_iter().map(Rc::new) {
            for name in roles::members_with(&named.cluster, filter).into_iter().filter(|name| selected.contains(name)) {
                if clusters.insert(name.clone(), named.clone()).is_some() {
                    let message = format!("Several Citus groups have a member {name}; choose one with --group");
                    return Err(Failure::Command(message));
                }
            }
        }
        Ok(Self(clusters))
    }

    /// `name` must be one of the selected members.
    pub fn of(&self, name: &MemberName) -> &NamedCluster {
        &self.0[name]
    }

    pub fn member(&self, name: &MemberName) -> &Member {
        &self.of(name).cluster.members[name]
    }
}

/// Reads and prints the cluster, then selects the named members that match `filter`, or all that match if none is
/// named. `role_label` is the role's name in the error message.
pub async fn choose(
    ctx: &mut Context,
    args: &Args,
    filter: RoleFilter,
    role_label: &str,
) -> Result<Selection, Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let groups = formation::read(ctx, args, &scope).await?;
    let mut members: Vec<_> = groups.iter().flat_map(|named| roles::members_with(&named.cluster, filter)).collect();
    if members.is_empty() {
        ctx.unknown_cluster_hint = None;
        let hint = match ctx.configured_scope()? {
            _ if groups.iter().any(|named| !named.cluster.members.is_empty()) => {
                format!("no member has the role {role_label}")
            }
            Some(own) if own != scope => {
                format!("the first argument is the cluster name; the configured one is '{own}'")
            }
            Some(_) | None => format!("check that the cluster is named '{scope}' and that its agents are running"),
        };
        return Err(Failure::Command(format!("{scope} cluster doesn't have any members\nHint: {hint}")));
    }
    members::show_groups(ctx, args, &groups, Format::Pretty, Columns::AsNeeded);
    let names = args.texts(MEMBERS);
    if !names.is_empty() {
        members.retain(|member| names.iter().any(|name| name == member.as_str()));
        if members.is_empty() {
            let running: Vec<_> = groups.iter().flat_map(|named| named.cluster.members.keys().cloned()).collect();
            let unknown = names.iter().map(MemberName::new).find(|name| !running.contains(name));
            // Under patronictl's name, the output stays the same.
            let hint = unknown
                .filter(|_| ctx.is_strict())
                .map(|name| format!("{scope} has no running member {name}; its members are {}", join_names(&running)));
            return Err(Failure::Command(format!("No {role_label} among provided members")).with_hints(hint));
        }
        // `--role` excludes members on purpose.
        let is_excluded =
            |name: &MemberName| args.flag(ROLE) && groups.iter().any(|named| named.cluster.member(name).is_some());
        let is_lost =
            |name: &MemberName| groups.iter().any(|named| named.cluster.absent_names().contains(&name.as_str()));
        for name in names.iter().map(MemberName::new).filter(|name| !members.contains(name) && !is_excluded(name)) {
            let kind = if matches!(filter, RoleFilter::Replica) { "replica" } else { "member" };
            let cause = format!("{name} is not a running {kind} of {scope}");
            // A wrong name stops the command, but a member that is down does not hold up the others.
            if ctx.needs_every_check() || ctx.is_strict() && !is_lost(&name) {
                return Err(Failure::Command(format!("Nothing was changed, because {cause}")));
            }
            if ctx.is_strict() {
                ctx.console.print_warnings([format!("{cause}, and is left out")]);
                ctx.fail_if_strict(cause);
            }
        }
    }
    Ok(Selection { clusters: Clusters::new(groups, filter, &members)?, members })
}

/// Selects by `--role`; without it, any role matches.
pub async fn choose_by_role(ctx: &mut Context, args: &Args) -> Result<Selection, Failure> {
    let label = format!("'{}'", args.text(ROLE).unwrap_or("any"));
    choose(ctx, args, RoleFilter::from_args(args).unwrap_or(RoleFilter::Any), &label).await
}

/// `a, b`
pub fn join_names<'a>(names: impl IntoIterator<Item = &'a MemberName>) -> String {
    names.into_iter().map(MemberName::as_str).collect::<Vec<_>>().join(", ")
}

/// `--force` skips the prompt.
pub async fn confirm(ctx: &mut Context, args: &Args, question: &str, refusal: &str) -> Result<(), Failure> {
    if args.flag(FORCE) || ctx.console.confirm(question).await? { Ok(()) } else { Err(Failure::command(refusal)) }
}

pub fn member<'c>(cluster: &'c Cluster, name: &MemberName) -> Result<&'c Member, Failure> {
    cluster.member(name).ok_or_else(|| Failure::Command(format!("Member {name} has left the cluster")))
}

/// The site of `--site`, which must have a member.
pub fn site(args: &Args, groups: &[NamedCluster]) -> Result<Option<Site>, Failure> {
    let Some(wanted) = args.text(SITE) else { return Ok(None) };
    let mut known = BTreeSet::new();
    for NamedCluster { cluster, .. } in groups {
        let names = cluster.members.keys().chain(cluster.lost_members().map(|(name, _)| name));
        known.extend(names.filter_map(|name| cluster.site_of(name)).map(Site::as_str));
    }
    if known.contains(wanted) {
        return Ok(Site::new(wanted));
    }
    let known = if known.is_empty() { "none".to_owned() } else { Vec::from_iter(known).join(", ") };
    Err(Failure::Command(format!("No member is in site '{wanted}'; the cluster's sites: {known}")))
}

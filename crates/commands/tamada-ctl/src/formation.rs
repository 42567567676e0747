//! Commands without `--group` that cover all groups of a Citus formation.

use std::time::Duration;

use serde_json::Value;
use tamada_dcs::DcsError;
use tamada_diagnose::ForeignData;
use tamada_diagnose::why::Problem;
use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{Cluster, Code, MemberName};

use crate::cli::{Args, MEMBER};
use crate::context::{Context, is_unknown};
use crate::failure::Failure;
use crate::members::NamedCluster;

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

async fn list(ctx: &mut Context, scope: &str) -> Result<Result<Vec<Option<i64>>, DcsError>, Failure> {
    let coordinator = ctx.dcs(scope, Some(COORDINATOR.into()))?;
    let groups = tamada_dcs::citus_groups(&*coordinator, LIST_TIMEOUT).await;
    Ok(groups.map(|groups| groups.into_iter().map(|group| Some(group.into())).collect()))
}

/// The groups for `why` and `doctor`, which must also work without the DCS, and for a group that has not come up.
pub async fn groups_to_diagnose(ctx: &mut Context, args: &Args, scope: &str) -> Result<Vec<Option<i64>>, Failure> {
    if ctx.covers_all_groups(args) {
        match list(ctx, scope).await? {
            Ok(mut groups) => {
                let own = ctx.group_or_own(args);
                if ctx.configured_scope()?.as_deref() == Some(scope) && !groups.contains(&own) {
                    groups.push(own);
                }
                return Ok(groups);
            }
            Err(error) => ctx.console.warn(format_args!("Only the configured Citus group is shown: {error}")),
        }
    }
    Ok(vec![ctx.group_or_own(args)])
}

/// Why this host's agent refuses to join this group. It has exited, so its check is repeated here.
pub async fn foreign_data(ctx: &mut Context, scope: &str, group: i64, cluster: &Cluster) -> Option<Problem> {
    let config = tamada_config::check(ctx.setup.local(), None).ok()?.postgres;
    if config.scope != scope || i64::from(config.citus.as_ref()?.group) != group {
        return None;
    }
    let open = |group: Group| ctx.dcs(scope, Some(group.into())).map_err(|_| DcsError::refused("no DCS client"));
    let data = ForeignData::find(&config, cluster, open, LIST_TIMEOUT).await.ok()??;
    Some(Problem { code: Code::SystemIdMismatch, cause: format!("on this host, {data}"), hint: data.hint() })
}

/// Reads the cluster, the selected group, or all groups with the coordinator first.
pub async fn read(ctx: &mut Context, args: &Args, scope: &str) -> Result<Vec<NamedCluster>, Failure> {
    if !ctx.covers_all_groups(args) {
        return Ok(vec![ctx.read(scope, ctx.group(args)?).await?]);
    }
    // This read waits for a DCS that is unreachable, and explains a failure.
    let mut groups = vec![ctx.read(scope, Some(COORDINATOR.into())).await?];
    let listed = list(ctx, scope).await?;
    let listed = listed.map_err(|error| Failure::Command(format!("The Citus groups cannot be listed: {error}")))?;
    for group in listed.into_iter().skip(1) {
        groups.push(ctx.read(scope, group).await?);
    }
    Ok(groups)
}

/// The group that has `--member`. A role alone means the coordinator, because a worker cannot stand in for it.
pub async fn read_for_client(ctx: &mut Context, args: &Args, scope: &str) -> Result<Cluster, Failure> {
    let name = args.text(MEMBER).map(MemberName::new);
    let mut clusters = read(ctx, args, scope).await?.into_iter().map(|named| named.cluster);
    Ok(clusters.find(|cluster| name.iter().all(|name| cluster.member(name).is_some())).unwrap_or_default())
}

/// Fails with this reason if the command is aimed at a formation.
pub fn refuse(ctx: &Context, args: &Args, reason: &str) -> Result<(), Failure> {
    ctx.group_or_own(args).map_or(Ok(()), |_| Err(Failure::Command(format!("Nothing was changed: {reason}"))))
}

/// For a command that changes only the configured group, although none was selected.
pub fn note_single_group(ctx: &mut Context, args: &Args) {
    if let Some(group) = ctx.group_or_own(args).filter(|_| ctx.covers_all_groups(args)) {
        ctx.console.print_error(&format!("Hint: this applies only to Citus group {group}; --group selects another"));
    }
}

/// patronictl's error, which a mistyped `--group` causes too.
pub fn no_config_key(named: &NamedCluster) -> Failure {
    Failure::Command(format!("The config key does not exist in the cluster {}", named.scope))
        .with_hints(missing_group(named))
}

/// Says which groups have the member.
pub fn place_of(name: &MemberName, groups: &[NamedCluster]) -> String {
    let own = groups.iter().filter(|named| named.cluster.has_member(name)).filter_map(|named| named.group);
    match own.map(|group| group.to_string()).collect::<Vec<_>>().join(" and ") {
        numbers if numbers.is_empty() => format!("no Citus group has a member {name}"),
        numbers => format!("{name} is in Citus group {numbers}"),
    }
}

/// For a command that prints nothing for a mistyped `--group`, and succeeds as patronictl does.
pub fn note_missing_group(ctx: &mut Context, named: &NamedCluster) {
    if let Some(hint) = missing_group(named) {
        ctx.console.print_error(&format!("Hint: {hint}"));
    }
}

fn missing_group(named: &NamedCluster) -> Option<String> {
    named.group.filter(|_| is_unknown(&named.cluster)).map(|group| format!("the formation has no Citus group {group}"))
}

/// `main`, or `main, group 1`
pub fn label(scope: &str, group: Option<i64>) -> String {
    group.map_or_else(|| scope.to_owned(), |group| format!("{scope}, group {group}"))
}

/// Adds the field `group` to an object that describes one.
pub fn with_group(mut object: Value, group: Option<i64>) -> Value {
    if let Some(group) = group {
        object["group"] = group.into();
    }
    object
}

//! `remove`: deletes a cluster's keys from the DCS, after up to three confirmations.

use crate::cli::{Args, CLUSTER};
use crate::context::{Context, require_done};
use crate::failure::Failure;
use crate::format::Format;
use crate::members::{self, Columns, NamedCluster};

const AWARE: &str = "Yes I am aware";
/// A cluster is usually removed while its agents are stopped, and each agent is a voter of the embedded store.
const VOTER_HINT: &str = "Hint: to run the embedded store without the agents, start `tamada voter FILE` with the \
                          member's configuration file on a majority of the hosts.";

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let group = ctx.group(args)?;
    let scope = ctx.scope(args.text(CLUSTER))?;
    let named = match ctx.read(&scope, group).await {
        Ok(named) => named,
        Err(Failure::Command(reason)) if lacks_voters(ctx).await => {
            return Err(Failure::Command(format!("{reason}\n{VOTER_HINT}")));
        }
        Err(failure) => return Err(failure),
    };
    if ctx.console.report.unknown_cluster.take().is_some() && ctx.is_strict() && !has_other_keys(&named) {
        return Err(Failure::Already(format!("The DCS has no cluster {scope}")));
    }
    members::show(&mut ctx.console, &named, Format::from_args(args), Columns::AsNeeded);
    confirm(ctx, &named).await?;
    let written = ctx.write(&named, |dcs, timeout| dcs.delete_cluster(timeout)).await?;
    require_done(written, "Removing the cluster")
}

fn has_other_keys(NamedCluster { cluster, .. }: &NamedCluster) -> bool {
    cluster.leader.is_some()
        || cluster.history.is_some()
        || cluster.sync.is_some()
        || cluster.roster.is_some()
        || cluster.secrets.is_some()
}

async fn lacks_voters(ctx: &mut Context) -> bool {
    ctx.store_statuses().await.is_ok_and(|nodes| nodes.of_majority().is_none() && nodes.refusal().is_none())
}

async fn confirm(ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
    let scope = &named.scope;
    if ctx.console.prompt("Please confirm the cluster name to remove").await? != *scope {
        return Err(Failure::command("Cluster names specified do not match"));
    }
    let question = format!("You are about to remove all information in DCS for {scope}, please type: \"{AWARE}\"");
    if ctx.console.prompt(&question).await? != AWARE {
        return Err(Failure::Command(format!("You did not exactly type \"{AWARE}\"")));
    }
    if let Some(leader) = named.cluster.leader_name() {
        let question = "This cluster currently is healthy. Please specify the leader name to continue";
        if ctx.console.prompt(question).await? != leader.as_str() {
            return Err(Failure::command("You did not specify the current leader of the cluster"));
        }
    }
    Ok(())
}

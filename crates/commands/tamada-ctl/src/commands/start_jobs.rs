//! `start-jobs`: releases the subscriptions and scheduled jobs that wait after a restore.

use serde_json::json;
use tamada_config::dynamic::subscriptions;
use tamada_dcs::Change;
use tamada_model::hold::SWITCHES;
use tamada_model::{Action, PendingRestart};

use super::{config_key, restart};
use crate::cli::{Args, FORCE, ROLLING};
use crate::context::Context;
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::{claim, selection};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = ctx.read_one(args).await?;
    let hold = subscriptions::hold(&named.config_in_force());
    // An interrupted run has left only its restarts.
    let has_switch = |pending: &PendingRestart| SWITCHES.iter().any(|switch| pending.contains_key(switch.parameter));
    let restarts = hold.0.iter().any(|switch| switch.needs_restart)
        || named.cluster.members.values().any(|member| has_switch(&member.pending_restart_reason));
    if hold.is_empty() && !restarts {
        return Err(Failure::Already("No subscription or job is on hold".to_owned()));
    }
    super::require_permitted(&named, Action::RollingRestart)?;
    if restarts {
        claim::check(ctx, &named, Action::RollingRestart.command())?;
        // A member that is still being cloned would keep the leader's hold.
        restart::check_ready(ctx, &named)
            .await
            .map_err(|reason| Failure::Command(format!("Nothing was started: {reason}")))?;
    }
    let how = if restarts { " with a rolling restart" } else { "" };
    let work = if hold.is_empty() { "the released work".to_owned() } else { hold.work() };
    selection::confirm(ctx, args, &format!("Start {work}{how}?"), "Aborted; nothing was changed").await?;
    let release = async |_: &Context, _: &NamedCluster| Ok(Change::Write(json!({"on_hold": null}), ()));
    config_key::patch(ctx, &named, config_key::edited_concurrently(), release).await?;
    if restarts {
        restart::run(ctx, &args.clone().with_group(named.group).with_flag(ROLLING).with_flag(FORCE)).await?;
    }
    ctx.console.print("No subscription or job is on hold any more");
    Ok(())
}

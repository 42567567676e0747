//! `pitr`: takes the whole cluster back to an earlier point in time.
//!
//! The agents do the work, and keep its state in the DCS. This command only requests, watches and confirms, so it may be
//! interrupted at any time.

mod beside;
mod follow;
mod plan;

use serde_json::{Value, json};
use tamada_model::{Action, Member, MemberName, Operation, Pitr, PitrPhase};
use tamada_wire::keys::parse_pitr;

use super::operation::{Endpoint, until_members_run};
use crate::claim;
use crate::cli::{
    ABORT, Args, BESIDE, CLUSTER, DISCARD, DRY_RUN, MEMBER, RESUME, SET, SKIP_ARCHIVING, TARGET_LSN, TARGET_NAME,
    TARGET_TIME, TARGET_TIMELINE,
};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::formation;
use crate::members::{self, Columns, NamedCluster};
use crate::selection::{self, join_names};

const ENDPOINT: Endpoint<Pitr> = Endpoint { path: "/tamada/pitr", parse: parse_pitr };

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    if !args.flag(BESIDE) && !args.flag(DISCARD) {
        formation::refuse(ctx, args, tamada_model::citus::NO_PITR)?;
    }
    let group = ctx.group(args)?;
    let named = ctx.read(&scope, group).await?;
    if args.flag(DISCARD) {
        return beside::discard(ctx, args, &named).await;
    }
    if args.flag(BESIDE) {
        return beside::restore(ctx, args, &named).await;
    }
    if !args.flag(RESUME) && !args.flag(ABORT) {
        return start(ctx, args, &named).await;
    }
    let pitr = active(&named)?;
    if args.flag(ABORT) {
        return abort(ctx, args, &named, pitr).await;
    }
    ctx.console.print(format_args!("Point-in-time recovery of {} to {}", pitr.member, pitr.plan.target));
    if pitr.phase == PitrPhase::Failed {
        ctx.console.print(format_args!("The restore has failed: {}", pitr.error.as_deref().unwrap_or_default()));
        selection::confirm(ctx, args, "Try it again?", "Aborted; the members stay stopped").await?;
        change(ctx, &named, pitr, "retry").await?;
    }
    follow::to_the_end(ctx, args, &named, pitr.id).await
}

fn active(named: &NamedCluster) -> Result<&Pitr, Failure> {
    match named.cluster.pitr.as_ref().map(|key| &key.value) {
        Some(pitr) if pitr.phase.is_active() => Ok(pitr),
        Some(Pitr { plan, phase, .. }) => Err(Failure::Command(format!(
            "No point-in-time recovery is in progress; the last one, to {}, was {}",
            plan.target,
            phase.text()
        ))),
        None => Err(Failure::command("No point-in-time recovery is in progress")),
    }
}

async fn start(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let (name, member) = chosen_member(args, named)?;
    if !member.supports_pitr {
        let cause = match member.agent {
            Some(_) => "its configuration has no backup section",
            None => "it runs Patroni, or an older Tamada without a backup section",
        };
        return Err(Failure::Command(format!("{name} cannot be restored: {cause}")));
    }
    claim::require_free(ctx, named, Action::Pitr).await?;
    let mut request = start_request(args);
    let (pitr, response) = ENDPOINT.post(ctx, name, member, &request).await?;
    members::show(&mut ctx.console, named, Format::Pretty, Columns::AsNeeded);
    ctx.console.print(plan::describe(named, &pitr, &response));
    if args.flag(DRY_RUN) {
        ctx.console.print("Dry run: nothing was changed.");
        return Ok(());
    }
    let question = format!("Are you sure you want to stop cluster {} and restore {name}?", named.scope);
    selection::confirm(ctx, args, &question, "Aborted point-in-time recovery").await?;
    // The plan that was shown is carried out, even if another backup has ended meanwhile.
    request["set"] = json!(pitr.plan.backup);
    request["timeline"] = json!(pitr.plan.timeline.number());
    request["dry_run"] = json!(false);
    claim::require_free(ctx, named, Action::Pitr).await?;
    let (pitr, _) = ENDPOINT.post(ctx, name, member, &request).await?;
    claim::sign(ctx, named, Operation::Pitr(Box::new(pitr.clone()))).await?;
    follow::to_the_end(ctx, args, named, pitr.id).await
}

fn start_request(args: &Args) -> Value {
    json!({
        "action": "start",
        "target_time": args.text(TARGET_TIME),
        "target_lsn": args.text(TARGET_LSN),
        "target_name": args.text(TARGET_NAME),
        "set": args.text(SET),
        "timeline": args.integer(TARGET_TIMELINE),
        "archive_wal": !args.flag(SKIP_ARCHIVING),
        "dry_run": true,
    })
}

/// `--member`; by default the member that is already being restored, or else the leader.
fn chosen_member<'c>(args: &Args, named: &'c NamedCluster) -> Result<(&'c MemberName, &'c Member), Failure> {
    let cluster = &named.cluster;
    let names: Vec<MemberName> = cluster.members.keys().cloned().collect();
    let choices = match names.as_slice() {
        [] => format!("cluster {} has no members; start their agents", named.scope),
        names => format!("the members are {}", join_names(names)),
    };
    let default = cluster.active_pitr().map(|key| &key.value.member).or(cluster.leader_name());
    let Some(name) = args.text(MEMBER).map(MemberName::new).or(default.cloned()) else {
        return Err(Failure::Command(format!("There is no leader, so --member is required; {choices}")));
    };
    let found = cluster.members.get_key_value(&name).map(|(name, member)| (name, member.as_ref()));
    found.ok_or_else(|| Failure::Command(format!("{name} is not a member; {choices}")))
}

async fn abort(ctx: &mut Context, args: &Args, named: &NamedCluster, pitr: &Pitr) -> Result<(), Failure> {
    let question = format!("Are you sure you want to abort the recovery of {} to {}?", pitr.member, pitr.plan.target);
    selection::confirm(ctx, args, &question, "The recovery was not aborted").await?;
    let pitr = change(ctx, named, pitr, "abort").await?;
    ctx.console.print("The recovery is aborted. The members start with the data that they had before.");
    if !pitr.overwritten.is_empty() {
        let names = join_names(&pitr.overwritten);
        ctx.console
            .print(format_args!("The data of {names} was overwritten, and is replaced once there is a primary."));
    }
    until_members_run(ctx, named).await
}

async fn change(ctx: &Context, named: &NamedCluster, pitr: &Pitr, action: &str) -> Result<Pitr, Failure> {
    ENDPOINT.post_to_any(ctx, named, |_, member| member.supports_pitr, &json!({"action": action, "id": pitr.id})).await
}

//! `backups stanza`: settles which of two clusters uses a stanza, or moves this cluster to a new one.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_config::backup_repository::{is_stanza_name, url};
use tamada_config::restored::as_copy;
use tamada_dcs::Change;
use tamada_model::{Action, Document};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::stanza::Ownership;

use super::backups_setup::{difference, refusal};
use super::{backup, config_key, reload, restart};
use crate::cli::{Args, COPY, FORCE, NEW, ROLLING, TAKE_OVER};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;
use crate::{claim, selection};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = ctx.read_one(args).await?;
    super::require_permitted(&named, Action::BackupsStanza)?;
    claim::check(ctx, &named, Action::BackupsStanza.command())?;
    if named.cluster.leader_member().is_none() {
        return Err(refusal("the cluster has no leader"));
    }
    match args.text(NEW) {
        Some(stanza) => move_to(ctx, args, &named, stanza).await,
        None if args.flag(COPY) => become_copy(ctx, args, &named).await,
        None if args.flag(TAKE_OVER) => take_over(ctx, args, &named).await,
        None => Err(Failure::command("Choose one of --take-over, --copy and --new NAME")
            .with_hints([format!("{} doctor shows which of them apply", ctx.prog)])),
    }
}

/// Comes before the first change.
async fn begin(ctx: &mut Context, args: &Args, named: &NamedCluster, question: &str) -> Result<(), Failure> {
    selection::confirm(ctx, args, question, "Aborted; nothing was changed").await?;
    take_claim(ctx, named).await
}

async fn take_claim(ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
    claim::take(ctx, named, Action::BackupsStanza, Action::BackupsStanza.command(), None).await
}

fn ownership(named: &NamedCluster) -> Option<Ownership> {
    BackupTasks::of(&named.cluster).ownership
}

async fn take_over(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let own = ownership(named).ok_or_else(|| refusal("the cluster has no stanza"))?;
    if own.term > 0 {
        ctx.console.print("This cluster owns its stanza already");
        return Ok(());
    }
    let ours = named.cluster.leader_member().and_then(|leader| leader.timeline).map(|timeline| timeline.number());
    if own.rival.as_ref().is_some_and(|rival| rival.is_successor || rival.timeline >= ours) {
        return Err(refusal("the stanza has a later history of another cluster, which this one's would be mixed with")
            .with_hints([ctx.ctl(named).command("backups stanza") + " --new NAME"]));
    }
    let leader = own.rival.as_ref().and_then(|rival| rival.leader.as_ref());
    let leader = leader.map(|leader| format!(", led by {leader},")).unwrap_or_default();
    let question = format!(
        "If the original cluster{leader} still runs, it loses its archiving and backups, and a restore will bring back \
         this cluster's data. Declare it dead?"
    );
    begin(ctx, args, named, &tamada_wire::events::one_line(&question)).await?;
    backup::change(ctx, named, |tasks| tasks.ownership.iter_mut().for_each(|own| own.take_over = own.term == 0))
        .await?;
    let named = wait(ctx, named, "taken the stanza", |named| ownership(named).is_some_and(|own| own.term > 0)).await?;
    ctx.console.print("This cluster owns the stanza now, and archives to it");
    backup::request(ctx, &named, Task::Full, None).await.map(drop)
}

async fn move_to(ctx: &mut Context, args: &Args, named: &NamedCluster, stanza: &str) -> Result<(), Failure> {
    if !is_stanza_name(stanza) {
        return Err(Failure::command("--new must begin with a letter or a digit, and have only those and `-_.`"));
    }
    let before = named.config_in_force();
    let Some(repository) = url(&before) else {
        return Err(refusal("the cluster has no backup.repository").with_hints([
            "with a pgbackrest.conf of your own, change the stanza there and in archive_command".to_owned(),
        ]));
    };
    let present = before["backup"]["pgbackrest"]["stanza"].as_str().unwrap_or_default();
    if present == stanza && ownership(named).is_some_and(|own| own.withheld || own.rival.is_some()) {
        return Err(refusal(format!("{stanza} is the present stanza; choose another name")));
    }
    if present != stanza {
        require_unused(ctx, named, stanza).await?;
        let question = format!(
            "The backups in the stanza {present} stay in {repository}, but this cluster will no longer use or expire \
             them. Continue?"
        );
        begin(ctx, args, named, &question).await?;
        write(ctx, named, |_| json!({"backup": {"pgbackrest": {"stanza": stanza}}})).await?;
    }
    // A second run comes here without a question.
    take_claim(ctx, named).await?;
    let name = format!("{stanza} {repository}");
    let has_moved = |named: &NamedCluster| ownership(named).is_some_and(|own| own.repository == name);
    let named = wait(ctx, named, "begun to use the stanza", has_moved).await?;
    if present == stanza && ctx.is_strict() {
        backup::request_first(ctx, &named).await?;
    } else {
        backup::request(ctx, &named, Task::Full, None).await?;
    }
    ctx.console.print(format_args!("This cluster archives to the stanza {stanza} now"));
    Ok(())
}

/// A copy has its original's system ID, so pgBackRest would let it write to that one's stanza.
async fn require_unused(ctx: &Context, named: &NamedCluster, stanza: &str) -> Result<(), Failure> {
    let leader = named.cluster.leader_name().zip(named.cluster.leader_member());
    let (name, leader) = leader.ok_or_else(|| refusal("the cluster has no leader"))?;
    let stanzas = super::backups_setup::stanzas(ctx, name, leader).await;
    match stanzas.map_err(|why| refusal(format!("the leader cannot list the stanzas: {why}")))? {
        stanzas if stanzas.iter().any(|name| name == stanza) => {
            Err(refusal(format!("the repository has a stanza {stanza} already; choose another name")))
        }
        _ => Ok(()),
    }
}

async fn become_copy(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<(), Failure> {
    let is_isolated = tamada_config::restored::is_isolated(&named.config_in_force());
    if !is_isolated && ownership(named).is_none_or(|own| own.term > 0) {
        return Err(refusal("no other cluster owns this one's stanza, so this may be production"));
    }
    super::require_permitted(named, Action::RollingRestart)?;
    if !is_isolated {
        let question =
            "This cluster will have no backups, permanent slots, subscriptions or jobs, and restarts. Continue?";
        begin(ctx, args, named, question).await?;
        write(ctx, named, |before| difference(before, &as_copy(before))).await?;
        let is_pending = |named: &NamedCluster| named.cluster.leader_member().is_some_and(|it| it.pending_restart);
        wait(ctx, named, "noticed the change", is_pending).await?;
    }
    take_claim(ctx, named).await?;
    restart::run(ctx, &args.clone().with_group(named.group).with_flag(ROLLING).with_flag(FORCE)).await?;
    ctx.console.print("This cluster is an isolated copy now, without backups");
    Ok(())
}

async fn write(ctx: &mut Context, named: &NamedCluster, patch: impl Fn(&Document) -> Value) -> Result<(), Failure> {
    let contended = refusal("the configuration was edited meanwhile; run the command again");
    config_key::patch(ctx, named, contended, async |_, now| Ok(Change::Write(patch(&now.config_in_force()), ()))).await
}

async fn wait(
    ctx: &mut Context,
    named: &NamedCluster,
    done: &str,
    is_done: impl Fn(&NamedCluster) -> bool,
) -> Result<NamedCluster, Failure> {
    let timeout = Failure::Command(format!("The request is stored, but the leader has not {done} yet"))
        .with_hints([format!("{} doctor; then run this command again", ctx.prog)]);
    let check =
        async |_: &mut Context, now| Ok(if is_done(&now) { Poll::Done(now) } else { Poll::Waiting(timeout.clone()) });
    Follower::new(Duration::from_secs(3 * reload::loop_wait(named) + 90)).until(ctx, named, check).await
}

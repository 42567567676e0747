//! Dispatches to the commands, each of which has its own file.

pub(crate) mod apply;
pub(crate) mod backup;
mod backups;
mod backups_encryption;
mod backups_setup;
mod backups_stanza;
mod cluster_role;
mod config_key;
mod connect;
pub mod doctor;
mod dsn;
mod edit_config;
mod events;
mod flush;
pub mod hba;
mod history;
mod list;
mod member;
mod operation;
mod password;
mod pause;
mod pitr;
pub(crate) mod pooler;
mod query;
mod reinit;
pub mod reload;
mod remove;
mod restart;
mod show_config;
mod silence;
mod start_jobs;
mod store;
mod switchover;
mod upgrade;
mod version;
mod webhook;
pub mod why;

use tamada_model::Action;

use crate::cli::Args;
use crate::context::Context;
use crate::failure::Failure;
use crate::members::NamedCluster;

/// The commands that act on one Citus group, by default the configured one.
const FOR_ONE_GROUP: [&str; 17] = [
    "apply",
    "backup",
    "backups passphrase",
    "backups setup",
    "backups stanza",
    "backups verify",
    "edit-config",
    "export",
    "hba add",
    "hba remove",
    "member remove",
    "notify silence",
    "notify test",
    "pause",
    "pooler add",
    "pooler remove",
    "resume",
];

/// Refuses an action that may not begin during an operation in progress.
fn require_permitted(named: &NamedCluster, action: Action) -> Result<(), Failure> {
    named.cluster.operation_blocker(action).map(Failure::blocked).map_or(Ok(()), Err)
}

pub async fn run(ctx: &mut Context, command: &str, args: &Args) -> Result<(), Failure> {
    ctx.console.prints_data =
        ["edit-config", "export", "hba list", "password show", "query", "show-config"].contains(&command);
    if FOR_ONE_GROUP.contains(&command) {
        crate::formation::note_single_group(ctx, args);
    }
    match command {
        "apply" => apply::run(ctx, args).await,
        "backup" => backup::run(ctx, args).await,
        "backups" => backups::run(ctx, args).await,
        "backups passphrase" => backups_encryption::confirm(ctx, args).await,
        "backups setup" => backups_setup::run(ctx, args).await,
        "backups stanza" => backups_stanza::run(ctx, args).await,
        "backups verify" => backup::verify(ctx, args).await,
        "connect" => connect::run(ctx, args).await,
        "demote-cluster" => cluster_role::demote(ctx, args).await,
        "doctor" => doctor::run(ctx, args).await,
        "dsn" => dsn::run(ctx, args).await,
        "edit-config" => edit_config::run(ctx, args).await,
        "events" => events::list(ctx, args).await,
        "export" => apply::export(ctx, args).await,
        "failover" => switchover::run(ctx, args, switchover::Action::Failover).await,
        "flush" => flush::run(ctx, args).await,
        "hba add" => hba::add(ctx, args).await,
        "hba list" => hba::list(ctx, args).await,
        "hba remove" => hba::remove(ctx, args).await,
        "history" => history::run(ctx, args).await,
        "list" => list::list(ctx, args).await,
        "member remove" => member::remove(ctx, args).await,
        "notify silence" => silence::run(ctx, args).await,
        "notify test" => events::test_notify(ctx, args).await,
        "notify webhook" => webhook::run(ctx, args).await,
        "password rotate" => password::rotate(ctx, args).await,
        "password show" => password::show(ctx, args).await,
        "pause" => pause::run(ctx, args, pause::Action::Pause).await,
        "pitr" => pitr::run(ctx, args).await,
        "pooler add" => pooler::add(ctx, args).await,
        "pooler list" => pooler::list(ctx, args).await,
        "pooler remove" => pooler::remove(ctx, args).await,
        "promote-cluster" => cluster_role::promote(ctx, args).await,
        "query" => query::run(ctx, args).await,
        "reinit" => reinit::run(ctx, args).await,
        "reload" => reload::run(ctx, args).await,
        "remove" => remove::run(ctx, args).await,
        "restart" => restart::run(ctx, args).await,
        "resume" => pause::run(ctx, args, pause::Action::Resume).await,
        "show-config" => show_config::run(ctx, args).await,
        "start-jobs" => start_jobs::run(ctx, args).await,
        "store add" => store::add(ctx, args).await,
        "store promote" => store::promote(ctx, args).await,
        "store recover" => store::recover(ctx, args).await,
        "store remove" => store::remove(ctx, args).await,
        "store status" => store::status(ctx, args).await,
        "switchover" => switchover::run(ctx, args, switchover::Action::Switchover).await,
        "topology" => list::topology(ctx, args).await,
        "upgrade" => upgrade::run(ctx, args).await,
        "version" => version::run(ctx, args).await,
        "why" => why::run(ctx, args).await,
        // Reached only if `cli` defines a command that is missing here.
        unknown => Err(Failure::Command(format!("{unknown} is not available"))),
    }
}

//! `export` and `apply`: the dynamic configuration as a file, and converging on such a file.
//!
//! All checks precede the one compare-and-swap. What follows it depends only on the members' state, so a second run
//! continues an interrupted one.

mod effects;
pub(crate) mod file;
pub mod members;
pub(crate) mod merge;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;
use tamada_config::backup_repository::{may_encrypt, url};
use tamada_config::dynamic;
use tamada_config::secrets::{Keys, Name, Sealed};
use tamada_dcs::{Change, key};
use tamada_model::{Action, Document, shell_word};

use super::backups_setup::{self, refusal};
use super::edit_config::{self, diff, parameters, restart_hint};
use super::{config_key, hba, require_permitted, restart};
use crate::cli::{Args, CHECK, DECLARED, FORCE, PRUNE, RESTART, ROLLING, SYNTAX};
use crate::context::{Context, update_failure};
use crate::failure::Failure;
use crate::members::NamedCluster;
use merge::Merge;
pub(super) use merge::is_equal;

/// The exit code of `--check`.
const WOULD_CHANGE: u8 = 3;

pub async fn export(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = hba::read(ctx, args).await?;
    let text = file::export(&named.config_in_force(), has_webhook(ctx, &named));
    ctx.console.print_result(&text, [("file", json!(format!("{text}\n")))]);
    Ok(())
}

/// A host that lacks the key cannot tell a removed webhook from a stored one.
fn has_webhook(ctx: &Context, named: &NamedCluster) -> bool {
    let sealed = Sealed::of(&named.cluster);
    let secrets = sealed.open(&Keys::of(ctx.setup.local().document()));
    secrets.get(Name::Webhook).map_or(sealed.key_id(Name::Webhook).is_some(), |entry| !entry.value.is_empty())
}

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    (ctx.console.report.is_strict, ctx.console.report.needs_every_check) = (true, true);
    ctx.console.report.set("diff", "");
    ctx.console.report.set("pending_restart", json!([]));
    let declared = edit_config::read(ctx, args.text(DECLARED).unwrap_or_default(), file::parse).await?;
    if args.flag(SYNTAX) {
        // Another file can be judged only together with what the cluster stores. So can an export that has kept a mistake.
        if declared.is_complete {
            let alone = Merge::new(&Document::new(), &declared, false, "main", None).after;
            ctx.console.print_warnings(dynamic::new_mistakes(&Document::new(), &alone, "raft"));
        }
        return Ok(());
    }
    let named = hba::read(ctx, args).await?;
    let merge = |stored: &Document| Merge::new(stored, &declared, args.flag(PRUNE), &named.scope, named.group);
    let before = named.config_in_force();
    let Merge { after, mut warnings, mut errors, .. } = merge(&before);
    let lacks_webhook = declared.has_webhook && !has_webhook(ctx, &named);
    if lacks_webhook {
        // A script's dry run has also skipped the command that stores it.
        let messages = if args.flag(CHECK) { &mut warnings } else { &mut errors };
        messages.push(format!("the cluster has no webhook; `{} notify webhook -` stores one", ctx.prog));
    }
    require_none(&errors)?;
    if named.mode().pause {
        warnings.extend(effects::deferred_drops(&before, &after));
    }
    let (differs, is_new_repository) = (after != before, url(&after).is_some() && url(&after) != url(&before));
    let is_needed = |name: &String| !restart_hint::is_undone(&named.cluster, &after, name);
    let mut restarts: BTreeSet<_> = effects::restarts(&before, &after).into_iter().filter(is_needed).collect();
    // A mistake can put a secret where no mask expects it, so the difference is printed afterwards.
    require_valid(ctx, &named, &declared, &after).await?;
    ctx.console.print_warnings(&warnings);
    if differs {
        let diff = diff::unified(&file::text(&before), &file::text(&after));
        ctx.console.print_result(&diff, [("diff", json!(diff))]);
        ctx.console.print_warnings(edit_config::unknown_preferred_leader(&named, &after));
        let overridden = parameters::overridden(&before, &after, ctx.setup.dcs_config()?.section());
        ctx.console.print_warnings(overridden);
        if args.flag(RESTART) && !restarts.is_empty() {
            restart::undisturbed_leader(&named)
                .map_err(|cause| refusal(format!("--restart cannot proceed: {cause}")))?;
        }
        if is_new_repository {
            backups_setup::check_cluster(&named, true)?;
        }
    }
    if args.flag(CHECK) {
        if differs {
            // The change may be what solves a problem.
            let now = members::await_applied(ctx, &named, false).await?;
            ctx.console.print_warnings([now.warnings, now.problems].concat());
            restarts.extend(now.pending_restart.into_iter().filter(is_needed));
        } else {
            restarts = await_in_force(ctx, &named, false).await?;
        }
        let would_change = differs || lacks_webhook || args.flag(RESTART) && !restarts.is_empty();
        ctx.console.report.note_change(would_change);
        ctx.console.report.success_code = if would_change { WOULD_CHANGE } else { 0 };
        ctx.console.print(if would_change { "The cluster would change" } else { "No difference" });
        name_restarts(ctx, &named, restarts);
        return Ok(());
    }
    if is_new_repository || url(&after).is_some() && may_encrypt(&after) != may_encrypt(&before) {
        let members = backups_setup::members(&named);
        let trials =
            backups_setup::try_on_members(ctx, &members, url(&after).as_ref(), &[], Some(after.clone())).await?;
        super::backups_encryption::require_fit(&trials)?;
    }
    if differs {
        store(ctx, &named, &after).await?;
    }
    ctx.console.print(if differs { "Configuration changed" } else { "Configuration not changed" });
    let mut pending = await_in_force(ctx, &named, differs).await?;
    if args.flag(RESTART) && !pending.is_empty() {
        restart::run(ctx, &args.clone().with_group(named.group).with_flag(ROLLING).with_flag(FORCE)).await?;
        pending = await_in_force(ctx, &named, false).await?;
        if !pending.is_empty() {
            ctx.fail_if_strict("A restart is still pending; repeat the command");
        }
    }
    let stored = ctx.read_again(&named).await?.config_in_force();
    if stored != after && merge(&stored).after != stored {
        ctx.fail_if_strict("The configuration was edited concurrently, and differs from the file; repeat the command");
    }
    name_restarts(ctx, &named, pending);
    Ok(())
}

/// What a short file gives is checked in every run. An export is not refused for what the cluster already stores.
async fn require_valid(
    ctx: &mut Context,
    named: &NamedCluster,
    file: &file::Declared,
    after: &Document,
) -> Result<(), Failure> {
    let before = named.config_in_force();
    let accepted = if file.is_complete { before.clone() } else { edit_config::without(&before, &file.settings) };
    edit_config::require_no_mistake(&dynamic::new_mistakes(&accepted, after, ctx.setup.dcs_config()?.section()))?;
    if *after != before {
        require_permitted(named, Action::Apply)?;
        try_on_members(ctx, named, after).await?;
    }
    require_none(&parameters::warnings(ctx, &named.cluster, &accepted, after).await.unwrap_or_default())?;
    let overridden = hidden(ctx, named, &Document::new(), after).await;
    if !overridden.is_empty() {
        require_none(&hidden(ctx, named, &accepted, after).await)?;
    }
    ctx.console.print_warnings(&overridden);
    Ok(())
}

async fn hidden(ctx: &Context, named: &NamedCluster, before: &Document, after: &Document) -> Vec<String> {
    let names = named.cluster.members.keys();
    join_all(names.map(|name| parameters::hidden(ctx, named, Some(name), before, after))).await.concat()
}

/// Has the members try the parameters, logical slots and rules that change.
pub async fn try_on_members(ctx: &mut Context, named: &NamedCluster, after: &Document) -> Result<(), Failure> {
    let after = dynamic::resolve(after, &named.config_in_force()).in_force;
    require_none(&members::try_parameters(ctx, named, &after).await)?;
    hba::check_edit(ctx, named, &after).await
}

pub(super) fn require_none(errors: &[String]) -> Result<(), Failure> {
    match errors {
        [] => Ok(()),
        _ => Err(Failure::Command(format!("Nothing was changed:\n  {}", errors.join("\n  ")))),
    }
}

async fn store(ctx: &mut Context, named: &NamedCluster, after: &Document) -> Result<(), Failure> {
    let written = ctx.update(named, key::Config, async |_, now| {
        require_permitted(&now, Action::Apply)?;
        match now.config_in_force() {
            config if config == *after => Ok(Change::Keep(())),
            config if config == named.config_in_force() => {
                Ok(Change::Write(dynamic::resolve(after, &config).to_store, ()))
            }
            _ => Err(config_key::edited_concurrently()),
        }
    });
    written.await.map_err(|error| update_failure(error, "Changing the configuration"))
}

/// Waits until the members use the stored configuration, and returns the parameters that need a restart.
async fn await_in_force(ctx: &mut Context, named: &NamedCluster, is_new: bool) -> Result<BTreeSet<String>, Failure> {
    ctx.if_interrupted = Some(Failure::command("Interrupted; the configuration is stored, and a second run continues"));
    let outcome = members::await_applied(ctx, named, is_new).await?;
    ctx.console.print_warnings(&outcome.warnings);
    ctx.console.report.set("pending_restart", json!(outcome.pending_restart));
    if outcome.problems.is_empty() {
        return Ok(outcome.pending_restart);
    }
    let message = format!("The configuration is stored, but not in force:\n  {}", outcome.problems.join("\n  "));
    Err(Failure::Command(message).with_hints([format!("the agents keep trying; see `{} doctor`", ctx.prog)]))
}

fn name_restarts(ctx: &mut Context, named: &NamedCluster, names: BTreeSet<String>) {
    ctx.console.report.set("pending_restart", json!(names));
    if !names.is_empty() {
        let (names, scope) = (Vec::from_iter(names).join(", "), shell_word(&named.scope));
        let restart = ctx.ctl(named).bare("restart");
        ctx.console.print(format!("Needs a restart: {names}. --restart does that, or: {restart} {scope} --rolling"));
    }
}

//! `edit-config`: changes the dynamic configuration with options, from files, or in an editor.
//!
//! The write is a compare-and-swap: if the key changed after it was read, nothing is written.

mod change;
pub(super) mod diff;
mod editor;
mod pager;
pub(super) mod parameters;
pub(super) mod restart_hint;

use std::fs::File;
use std::path::Path;

use serde_json::Value;
use tamada_config::dynamic::{LAST_VALID, Resolved, in_force, new_mistakes, review_change, side_effects};
use tamada_config::yaml;
use tamada_dcs::WriteResult;
use tamada_model::{Document, HarmName, MemberName, document};
use tamada_wire::rest::ClusterMode;

use crate::accept;
use crate::cli::{APPLY, Args, FORCE, PG, QUIET, REPLACE, SET};
use crate::context::{Context, require_done};
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::selection::join_names;

const ENDS_PAUSE: &str =
    "this change ends the pause, and turns automatic failover on; to stay paused, add -s pause=true";
const CORRECT_REFUSED: &str =
    "correct the parameters in the warnings; in place of a refused value, the previous one stays in force";

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = ctx.read_one(args).await?;
    let Some(before) = named.cluster.config.as_ref() else {
        return Err(crate::formation::no_config_key(&named));
    };
    // The last valid values are hidden from the operator; `review_change` computes them again below.
    let mut written = (*before.value).clone();
    written.shift_remove(LAST_VALID);
    let (after, given) = changed(ctx, args, &named.scope, &written).await?;
    if ctx.is_strict()
        && !accept::accepted(args).contains(&HarmName::UnsafeSettings)
        && let Err(refusal) = require_valid(ctx, &named, &without(&written, &given), &after).await
    {
        let kept = if uses_editor(args) { editor::keep(ctx, &named.scope, &after) } else { None };
        return Err(refusal.with_hints(kept.into_iter().chain(accept::hint(ctx, [HarmName::UnsafeSettings]))));
    }
    let dcs = ctx.setup.dcs_config()?.section();
    let Resolved { to_store, mut warnings, .. } = review_change(&before.value, &after, dcs, named.group);
    warnings.extend(unknown_preferred_leader(&named, &after));
    warnings.extend(parameters::overridden(&written, &after, ctx.setup.dcs_config()?.name()));
    if after == written {
        ctx.console.print_warnings(&warnings);
        if !args.flag(QUIET) {
            ctx.console.print("Not changed");
        }
        return Ok(());
    }
    if !args.flag(QUIET) {
        show_difference(ctx, &written, &after).await?;
    }
    ctx.console.print_warnings(&warnings);
    let refused = parameters::warnings(ctx, &named.cluster, &written, &after).await.unwrap_or_default();
    ctx.console.print_warnings(&refused);
    let hidden = parameters::hidden(ctx, &named, named.cluster.leader_name(), &written, &after).await;
    ctx.console.print_warnings(&hidden);
    super::hba::warn_about_edit(ctx, &named, &to_store).await;
    let ends_pause = named.mode().pause && !ClusterMode::of_config(&in_force(&to_store)).pause;
    if ends_pause {
        ctx.console.print_warnings([ENDS_PAUSE]);
    }
    if !confirm(ctx, args).await? {
        ctx.fail_if_strict("The change was not confirmed");
        return Ok(());
    }
    if ends_pause {
        // Here `--force` only stands for the answer to the prompt, so every script has it.
        let mut now = ctx.read_again(&named).await?;
        super::pause::primaries::check(ctx, args, &mut now, false).await?;
    }
    let command = ctx.ctl(&named).command("restart") + " --rolling";
    let restart =
        |unapplied: &[String]| restart_hint::describe(&named.cluster, &before.value, &to_store, unapplied, &command);
    let hint = match restart(&[]) {
        _ if !refused.is_empty() => Some(CORRECT_REFUSED.to_owned()),
        Some(_) => restart(&parameters::unapplied(ctx, &named.cluster).await.unwrap_or_default()),
        None => None,
    };
    write(ctx, &named, &to_store).await?;
    if let Some(hint) = hint {
        ctx.console.print_error(&format!("Hint: {hint}"));
    }
    note_declared_file(ctx);
    Ok(())
}

/// The cluster does not know whether a file describes it, and every hint that names such a command leads here.
pub(super) fn note_declared_file(ctx: &mut Context) {
    if ctx.console.is_terminal() {
        ctx.console
            .print_error("Note: if you use `apply` or Ansible, change your file too, or the next run undoes this.");
    }
}

/// A value that the command gives is checked as a new one, although an earlier run may have stored it.
pub(super) fn without(stored: &Document, given: &Document) -> Document {
    let rest = |(key, value): (&String, &Value)| match (value, given.get(key)) {
        (Value::Object(section), Some(Value::Object(given))) => Some((key.clone(), without(section, given).into())),
        (_, given) => (given != Some(value)).then(|| (key.clone(), value.clone())),
    };
    stored.iter().filter_map(rest).collect()
}

/// The texts are the members' own, which tell what they would do with the value.
pub(super) fn require_no_mistake(mistakes: &[String]) -> Result<(), Failure> {
    match mistakes {
        [] => Ok(()),
        found => Err(Failure::Command(format!(
            "Nothing was changed. The members would not use these settings as written, and would log:\n  {}",
            found.join("\n  ")
        ))),
    }
}

/// Nothing is stored that the members would ignore, adjust or refuse.
async fn require_valid(
    ctx: &mut Context,
    named: &NamedCluster,
    before: &Document,
    after: &Document,
) -> Result<(), Failure> {
    super::backups_encryption::require_kept(ctx, named, &in_force(after))?;
    let dcs = ctx.setup.dcs_config()?.section();
    super::apply::require_none(&side_effects(&in_force(before), &in_force(after), named.group))?;
    require_no_mistake(&new_mistakes(before, after, dcs))?;
    super::apply::require_none(&parameters::warnings(ctx, &named.cluster, before, after).await.unwrap_or_default())?;
    super::apply::try_on_members(ctx, named, after).await
}

/// It is no error, because the member may be about to join.
pub(super) fn unknown_preferred_leader(named: &NamedCluster, config: &Document) -> Option<String> {
    let name = config.get("preferred_leader").filter(|name| document::truthy(name)).map(document::scalar_text)?;
    let members = join_names(named.cluster.members.keys());
    let hint = if members.is_empty() { members } else { format!("; the running members are {members}") };
    (!named.cluster.has_member(&MemberName::new(&name)))
        .then(|| format!("preferred_leader is {name}, but the cluster has no such member{hint}"))
}

fn uses_editor(args: &Args) -> bool {
    ![SET, PG, APPLY, REPLACE].into_iter().any(|id| args.flag(id))
}

/// Applies `--replace`, then `--apply`, then `-s` and `-p`. Without any of them, opens the editor. Also returns the values
/// that the options give.
async fn changed(
    ctx: &mut Context,
    args: &Args,
    scope: &str,
    before: &Document,
) -> Result<(Document, Document), Failure> {
    let settings = change::settings(args.texts(SET), args.texts(PG))?;
    if uses_editor(args) {
        return Ok((editor::edit(ctx, scope, before).await?, Document::new()));
    }
    let (mut after, mut given) = (before.clone(), Document::new());
    if let Some(file) = args.text(REPLACE) {
        let document = read(ctx, file, mapping).await?;
        // A scheduled run with a file from git must not turn failover on during maintenance.
        after.retain(|key, _| {
            key == "pause" && ctx.is_strict() || tamada_config::dynamic::PROTECTIONS.contains(&key.as_str())
        });
        document::patch(&mut after, &document);
        document::patch(&mut given, &document);
    }
    if let Some(file) = args.text(APPLY) {
        let document = read(ctx, file, mapping).await?;
        document::patch(&mut after, &document);
        document::patch(&mut given, &document);
    }
    for setting in settings {
        setting.clone().apply(&mut given);
        setting.apply(&mut after);
    }
    Ok((after, given))
}

/// Parses a file, or standard input for `-`.
pub(super) async fn read<T>(ctx: &mut Context, file: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, Failure> {
    let shown = if file == "-" { "standard input" } else { file };
    let text = match file {
        "-" => ctx.console.read_all().await.map_err(|error| Failure::Command(format!("{shown}: {error}")))?,
        file => read_file(Path::new(file))?,
    };
    parse(&text).map_err(|problem| Failure::Command(format!("{shown}: {problem}")))
}

fn read_file(file: &Path) -> Result<String, Failure> {
    let text = File::open(file).map_err(yaml::ReadError::from).and_then(yaml::read_text);
    text.map_err(|error| match error {
        yaml::ReadError::Limit(_) => Failure::Command(format!("{}: {error}", file.display())),
        yaml::ReadError::Io(_) | yaml::ReadError::NotUtf8 { .. } | yaml::ReadError::NotUtf16 => {
            Failure::Command(format!("{} {error}", file.display()))
        }
    })
}

/// Parses YAML that must be a mapping.
fn mapping(text: &str) -> Result<Document, String> {
    match yaml::parse(text).map_err(|error| error.to_string())? {
        Value::Object(document) => Ok(document),
        Value::Null => Err("it is empty, and the configuration must be a mapping (`key: value`)".to_owned()),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            Err("the configuration must be a mapping (`key: value`)".to_owned())
        }
    }
}

async fn show_difference(ctx: &mut Context, before: &Document, after: &Document) -> Result<(), Failure> {
    let text = |document: &Document| yaml::dump(&Value::Object(document.clone()));
    let (before, after) = (text(before), text(after));
    if ctx.console.is_terminal() {
        return pager::show(ctx, &diff::coloured(&before, &after)).await;
    }
    // It is no message of the JSON object, because even its unchanged lines may have a password.
    ctx.console.print_table(diff::unified(&before, &after));
    Ok(())
}

/// If the input came from standard input, there is no way to prompt, so `--force` is required.
async fn confirm(ctx: &mut Context, args: &Args) -> Result<bool, Failure> {
    if args.flag(FORCE) {
        return Ok(true);
    }
    if [APPLY, REPLACE].into_iter().any(|option| args.text(option) == Some("-")) {
        ctx.console.print("Use --force option to apply changes");
        return Ok(false);
    }
    ctx.console.confirm("Apply these changes?").await
}

async fn write(ctx: &mut Context, named: &NamedCluster, after: &Document) -> Result<(), Failure> {
    let expected_version = named.cluster.config.as_ref().map(|config| config.version.clone());
    let after = after.clone();
    let write = ctx.write(named, |dcs, timeout| {
        Box::pin(async move { dcs.set_config(&after, expected_version.as_ref(), timeout).await })
    });
    match write.await? {
        WriteResult::Conflict => Err(Failure::command("Config modification aborted due to concurrent changes")),
        written => {
            require_done(written, "Changing the configuration")?;
            ctx.console.print("Configuration changed");
            Ok(())
        }
    }
}

//! Decides what the word after the command means, where a cluster's name is expected.
//!
//! It is a cluster's name unless the DCS says that there is no such cluster. Only then is it tried as a verb, and as a
//! member of the configured cluster. A command that takes members gets just the named ones. Any other gets a hint.

use std::time::Duration;

use tamada_dcs_backends::kubernetes::await_logins;
use tamada_model::citus::COORDINATOR;
use tamada_model::{MemberName, shell_word};

use crate::cli::{
    self, Args, BACKUPS_VERBS, CANCEL, CANDIDATE, CLUSTER, EFFECTIVE, FLUSH_TARGET, Invocation, MEMBER, MEMBERS,
    ROLLING, TYPE,
};
use crate::context::{Context, is_unknown};
use crate::failure::Failure;
use crate::formation;

/// It is short, because `why` and `doctor` go on without the DCS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn resolve(ctx: &mut Context, Invocation { command, args }: Invocation) -> Result<Invocation, Failure> {
    let word = match args.texts(CLUSTER) {
        [word] if is_absent(ctx, &args, word).await => word.clone(),
        _ => return Ok(Invocation { command, args }),
    };
    let args = match (command.as_str(), word.as_str()) {
        ("backup" | "backups" | "events" | "history", "list") if !args.flag(CANCEL) && !args.flag(TYPE) => {
            let command = if command == "backup" { "backups" } else { &command };
            // A listing has its own JSON.
            ctx.console.report.is_json = false;
            return Ok(Invocation { command: command.to_owned(), args: args.with_texts(CLUSTER, Vec::new()) });
        }
        ("backup", verb) if BACKUPS_VERBS.contains(&verb) => {
            return Err(Failure::Command(format!("No cluster named {verb} was found"))
                .with_hints([format!("did you mean: {} backups {verb}", ctx.prog)]));
        }
        _ => as_member(ctx, &command, args, word).await?,
    };
    Ok(Invocation { command, args })
}

/// Whether the DCS says that there is no such cluster. A refusal does not: the credentials may cover only the configured
/// cluster.
async fn is_absent(ctx: &mut Context, args: &Args, scope: &str) -> bool {
    // A Citus formation has its keys one level deeper.
    for group in [ctx.group_or_own(args), Some(COORDINATOR.into())] {
        // Opening the DCS may select the file that has the scope.
        let Ok(dcs) = ctx.dcs(scope, group) else { return false };
        if ctx.configured_scope().is_ok_and(|own| own.as_deref() == Some(scope)) {
            return false;
        }
        await_logins().await;
        if !dcs.read(LOOKUP_TIMEOUT).await.is_ok_and(|cluster| is_unknown(&cluster)) {
            return false;
        }
    }
    true
}

async fn as_member(ctx: &mut Context, command: &str, args: Args, word: String) -> Result<Args, Failure> {
    let Ok(Some(scope)) = ctx.configured_scope() else { return Ok(args) };
    let groups = formation::read(ctx, &args, &scope).await.unwrap_or_default();
    let is_member = |name: &String| groups.iter().any(|named| named.cluster.has_member(&MemberName::new(name)));
    let names = [std::slice::from_ref(&word), args.texts(MEMBERS)].concat();
    // These two act on the whole cluster, whichever members are named.
    let ignores_members = args.flag(ROLLING) || args.text(FLUSH_TARGET) == Some("switchover");
    if cli::takes(command, MEMBERS) && !ignores_members && names.iter().all(is_member) {
        return Ok(args.with_texts(CLUSTER, vec![scope]).with_texts(MEMBERS, names));
    }
    let fact = match is_member(&word) {
        true => format!("{word} is a member of {scope}, not a cluster"),
        false if is_node(ctx, &word).await => format!("{word} is a node of the DCS, not a cluster"),
        false => return Ok(args),
    };
    let option = [CANDIDATE, MEMBER, EFFECTIVE].into_iter().find(|id| is_member(&word) && cli::takes(command, id));
    let (prog, word) = (&ctx.prog, shell_word(&word));
    if command == "remove" {
        let hint = format!("to remove it, run: {} {word}", ctx.bare_command(&args, "member remove"));
        return Err(Failure::Command(fact).with_hints([hint]));
    }
    let tip = option.map(|option| format!("; did you mean: {prog} {command} --{option} {word}"));
    ctx.console.print_error(&format!("Hint: {fact}{}", tip.unwrap_or_default()));
    Ok(args)
}

/// A witness has no member key.
async fn is_node(ctx: &mut Context, name: &str) -> bool {
    let Ok(nodes) = ctx.store_statuses().await else { return false };
    nodes.of_majority().is_some_and(|status| status.members.iter().any(|node| node.name.as_deref() == Some(name)))
}

//! `notify webhook`. A webhook's URL is its credential, so it is stored among the cluster's secrets.

use tamada_config::NotifyConfig;
use tamada_config::secrets::Name;

use crate::cli::{Args, CLUSTER, WEBHOOK};
use crate::context::Context;
use crate::failure::Failure;
use crate::{formation, secrets};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let entered;
    let url = match args.text(WEBHOOK) {
        Some("-") => {
            entered = ctx.console.prompt_password("The webhook's URL").await?;
            Some(entered.trim())
        }
        given => given,
    };
    if let Some(problem) = url.and_then(NotifyConfig::webhook_problem) {
        return Err(Failure::Command(format!("The webhook {problem}")));
    }
    let scope = secrets::scope(ctx, args.text(CLUSTER))?;
    // Each Citus group has its own secrets. One that is down must not keep the change from the others.
    let mut failures = Vec::new();
    for named in formation::read(ctx, args, &scope).await? {
        match (secrets::change(ctx, &named, Name::Webhook, "", url.unwrap_or_default()).await, named.group) {
            (Ok(()), None) => {}
            (Ok(()), Some(group)) => ctx.console.print(format!("Changed the webhook of Citus group {group}.")),
            (Err(Failure::Command(message)), Some(group)) => failures.push(format!("Citus group {group}: {message}")),
            (Err(failure), _) => return Err(failure),
        }
    }
    if !failures.is_empty() {
        return Err(Failure::Command(failures.join("\n")));
    }
    ctx.console.print(match url {
        Some(_) => format!("Stored the cluster's webhook. To try it: {}", ctx.bare_command(args, "notify test")),
        None => "Removed the cluster's webhook. A notify.webhook in a member's file still applies.".to_owned(),
    });
    Ok(())
}

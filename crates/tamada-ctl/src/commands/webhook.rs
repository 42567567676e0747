//! `notify webhook`. A webhook's URL is its credential, so it is stored among the cluster's secrets.

use tamada_config::NotifyConfig;
use tamada_config::secrets::Name;

use crate::cli::{Args, CLUSTER, WEBHOOK};
use crate::context::Context;
use crate::failure::Failure;
use crate::secrets;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let url = args.text(WEBHOOK);
    if let Some(problem) = url.and_then(NotifyConfig::webhook_problem) {
        return Err(Failure::Command(format!("The webhook {problem}")));
    }
    let scope = secrets::scope(ctx, args.text(CLUSTER))?;
    let named = ctx.read(&scope, ctx.group_or_own(args)).await?;
    secrets::change(ctx, &named, Name::Webhook, "", url.unwrap_or_default()).await?;
    ctx.console.print(match url {
        Some(_) => format!("Stored the cluster's webhook. To try it: {} notify test", ctx.prog),
        None => "Removed the cluster's webhook. A notify.webhook in a member's file still applies.".to_owned(),
    });
    Ok(())
}

//! `show-config`: prints the dynamic configuration as YAML, or the settings of one member.

pub(super) mod effective;

use serde_json::Value;
use tamada_config::yaml;

use crate::cli::{Args, CLUSTER, EFFECTIVE};
use crate::context::Context;
use crate::failure::Failure;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let group = ctx.group_or_own(args);
    let scope = ctx.scope(args.text(CLUSTER))?;
    let named = ctx.read(&scope, group).await?;
    if args.flag(EFFECTIVE) {
        return effective::show(ctx, args, &named).await;
    }
    crate::formation::note_missing_group(ctx, &named);
    if let Some(config) = named.cluster.config {
        ctx.console.print(yaml::dump(&Value::Object((*config.value).clone())));
    }
    Ok(())
}

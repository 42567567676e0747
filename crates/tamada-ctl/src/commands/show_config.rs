//! `show-config`: prints the dynamic configuration as YAML.

use serde_json::Value;
use tamada_config::yaml;

use crate::cli::{Args, CLUSTER};
use crate::context::Context;
use crate::failure::Failure;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let group = ctx.group_or_own(args);
    let scope = ctx.scope(args.text(CLUSTER))?;
    let cluster = ctx.read(&scope, group).await?.cluster;
    if let Some(config) = cluster.config {
        ctx.console.print(yaml::dump(&Value::Object((*config.value).clone())));
    }
    Ok(())
}

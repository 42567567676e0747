//! `reload`: members read their configuration again.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tamada_model::Settings;
use tamada_model::document::scalar_text;

use crate::cli::Args;
use crate::context::{Context, Request};
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::outcome::Outcomes;
use crate::selection::{self, Selection, choose_by_role, join_names};

/// The member responds at once and reloads later.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let Selection { clusters, members } = choose_by_role(ctx, args).await?;
    let question = format!("Are you sure you want to reload members {}?", join_names(&members));
    selection::confirm(ctx, args, &question, "Aborted reload").await?;
    let mut outcomes = Outcomes::of("reload");
    for name in &members {
        let request = Request { method: Method::POST, path: "/reload", body: None, timeout: REQUEST_TIMEOUT };
        let result = ctx.call(clusters.member(name), request).await;
        let Some(response) = outcomes.record(&mut ctx.console, name, result) else { continue };
        match response.status {
            200 => ctx.console.print(format_args!("No changes to apply on member {name}")),
            202 => ctx.console.print(format_args!(
                "Reload request received for member {name} and will be processed within {} seconds",
                loop_wait(clusters.of(name))
            )),
            _ => outcomes.print_failure(&mut ctx.console, name, &response),
        }
    }
    outcomes.finish()
}

/// `ttl` of the dynamic configuration.
pub fn ttl(named: &NamedCluster) -> Duration {
    let seconds = named.config_in_force().get("ttl").and_then(|ttl| scalar_text(ttl).parse::<u32>().ok());
    seconds.map_or(Settings::default().ttl, |seconds| Duration::from_secs(seconds.into()))
}

/// `loop_wait` of the dynamic configuration, in seconds.
pub fn loop_wait(named: &NamedCluster) -> u64 {
    let default = Settings::default().loop_wait.as_secs();
    named.config_in_force().get("loop_wait").and_then(Value::as_u64).unwrap_or(default)
}

//! `version`: prints the version of this tool and of each member.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tamada_model::document::scalar_text;
use tamada_model::{AgentVersion, Member, PgVersion};

use crate::cli::{Args, CLUSTER, MEMBERS};
use crate::context::{Context, Request};
use crate::failure::Failure;
use crate::formation;

/// A healthy member responds at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    // `tamada ctl` reports itself as `tamadactl`. Callers of `patronictl` expect a version of Patroni.
    let (name, version) = match ctx.prog.as_str() {
        "patronictl" => ("patronictl", AgentVersion::COMPATIBLE),
        _ => ("tamadactl", env!("CARGO_PKG_VERSION")),
    };
    ctx.console.print(format_args!("{name} version {version}"));
    let Some(scope) = args.text(CLUSTER) else { return Ok(()) };
    ctx.console.print("");
    let groups = formation::read(ctx, args, scope).await?;
    let wanted = args.texts(MEMBERS);
    for (name, member) in groups.iter().flat_map(|named| &named.cluster.members) {
        if member.api_url.is_none() || !(wanted.is_empty() || wanted.iter().any(|wanted| wanted == name.as_str())) {
            continue;
        }
        match fetch_versions(ctx, member).await {
            Ok(versions) => ctx.console.print(format_args!("{name}: {versions}")),
            Err(reason) => ctx.console.print(format_args!("{name}: failed to get version: {reason}")),
        }
    }
    Ok(())
}

async fn fetch_versions(ctx: &Context, member: &Member) -> Result<String, String> {
    let request = Request { method: Method::GET, path: "/patroni", body: None, timeout: REQUEST_TIMEOUT };
    let response = ctx.call(member, request).await.map_err(|error| error.to_string())?;
    let status: Value = serde_json::from_slice(&response.body)
        .map_err(|_| format!("the response (status {}) is not JSON", response.status))?;
    let agent = status.get("patroni").and_then(|patroni| patroni.get("version")).map_or("None".into(), scalar_text);
    let server = status.get("server_version").and_then(Value::as_u64).and_then(|number| u32::try_from(number).ok());
    let server = server.map(|number| format!(" PostgreSQL {}", PgVersion::from_number(number))).unwrap_or_default();
    Ok(format!("Patroni {agent}{server}"))
}

//! `version`: prints the version of this tool and of each member.

use std::time::Duration;

use serde_json::json;
use tamada_model::{AgentVersion, Member};
use tamada_wire::rest::MemberStatus;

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
    ctx.console.print_result(format_args!("{name} version {version}"), [("version", version.into())]);
    let Some(scope) = args.text(CLUSTER) else { return Ok(()) };
    ctx.console.print_result("", []);
    let groups = formation::read(ctx, args, scope).await?;
    let wanted = args.texts(MEMBERS);
    let mut members = Vec::new();
    for (name, member) in groups.iter().flat_map(|named| &named.cluster.members) {
        if member.api_url.is_none() || !(wanted.is_empty() || wanted.iter().any(|wanted| wanted == name.as_str())) {
            continue;
        }
        match fetch_versions(ctx, member).await {
            Ok(MemberStatus { patroni_version: agent, server_version, .. }) => {
                let server = server_version.map(|version| version.to_string());
                members.push(json!({"name": name.as_str(), "patroni": agent, "postgresql": server}));
                let server = server.map(|version| format!(" PostgreSQL {version}")).unwrap_or_default();
                ctx.console
                    .print_result(format_args!("{name}: Patroni {}{server}", agent.as_deref().unwrap_or("None")), []);
            }
            Err(reason) => ctx.console.print_failure(format_args!("{name}: failed to get version: {reason}")),
        }
    }
    for name in wanted.iter().filter(|name| members.iter().all(|member| member["name"] != **name)) {
        ctx.fail_if_strict(format!("The version of {name} is unknown"));
    }
    ctx.console.report.set("members", members);
    Ok(())
}

async fn fetch_versions(ctx: &Context, member: &Member) -> Result<MemberStatus, String> {
    let response = ctx.call(member, Request::status(REQUEST_TIMEOUT)).await.map_err(|error| error.to_string())?;
    MemberStatus::parse(&response.body).ok_or_else(|| format!("the response (status {}) is not JSON", response.status))
}

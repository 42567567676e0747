//! `store add`, `promote` and `remove`: Raft membership changes. The Raft leader validates them.

use std::time::Duration;

use tamada_diagnose::store::NodeStatuses;
use tamada_raft::MemberChange;

use super::status::show;
use crate::cli::{ADDRESS, Args, FORCE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::store;

/// A membership change needs two commits, and may have to wait for another change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn add(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    change(ctx, &nodes, MemberChange::Add { address: address(args) }).await
}

pub async fn promote(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    change(ctx, &nodes, MemberChange::Promote { address: address(args) }).await
}

/// Shows the nodes and asks for confirmation, because the Raft cluster tolerates fewer failures afterwards.
pub async fn remove(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    let address = address(args);
    if !args.flag(FORCE) {
        show(ctx, &nodes, Format::Pretty);
        let question = format!("Please type the address to confirm that {address} is to be removed");
        if ctx.console.prompt(&question).await? != address {
            return Err(Failure::command("The addresses do not match"));
        }
    }
    change(ctx, &nodes, MemberChange::Remove { address }).await
}

async fn change(ctx: &mut Context, nodes: &NodeStatuses, change: MemberChange) -> Result<(), Failure> {
    let client = nodes.client().ok_or_else(|| store::failure(nodes))?;
    let done = client.change(change, CHANGE_TIMEOUT).await.map_err(|error| Failure::Command(error.to_string()))?;
    ctx.console.print(done);
    Ok(())
}

/// Host names are case-insensitive.
fn address(args: &Args) -> String {
    args.text(ADDRESS).unwrap_or_default().trim().to_lowercase()
}

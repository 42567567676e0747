//! `store add`, `promote` and `remove`: Raft membership changes. The Raft leader validates them.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_diagnose::store::NodeStatuses;
use tamada_raft::{MemberChange, MemberStatus, StoreError};

use super::status::show;
use crate::cli::{ADDRESS, Args, FORCE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::store;

/// A membership change needs two commits, and may have to wait for another change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const NO_VOTER_HINT: &str = "for a member that runs no voter, first run `tamadactl store add HOST:PORT`, set \
                             raft.self_addr to that address in its file, and restart its agent";

pub async fn add(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    let address = address(args);
    if ctx.is_strict() && (is_invited(&nodes, &address) || members(&nodes).iter().any(|node| node.address == address)) {
        return Err(Failure::Already(format!("{address} was added already")));
    }
    change(ctx, &nodes, MemberChange::Add { address }).await
}

pub async fn promote(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    let address = resolve(members(&nodes), &address(args));
    let address = address.map_err(|error| Failure::Command(error).with_hints([NO_VOTER_HINT.to_owned()]))?;
    if ctx.is_strict() && members(&nodes).iter().any(|node| node.address == address && node.voter) {
        return Err(Failure::Already(format!("{address} is a voter already")));
    }
    change(ctx, &nodes, MemberChange::Promote { address }).await
}

/// Shows the nodes and asks for confirmation, because the Raft cluster tolerates fewer failures afterwards.
pub async fn remove(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let nodes = ctx.store_with_majority().await?;
    let given = address(args);
    let may_be_meant = |node: &MemberStatus| {
        node.address == given
            || node.address.strip_prefix(&given).is_some_and(|port| port.starts_with(':'))
            || node.name.as_ref().map_or(!given.contains(':'), |name| name.to_lowercase() == given)
    };
    if ctx.is_strict() && !members(&nodes).iter().any(may_be_meant) && !is_invited(&nodes, &given) {
        return Err(Failure::Already(format!("{given} is not a member of the DCS")));
    }
    let address = resolve(members(&nodes), &given).map_err(Failure::Command)?;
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
    let request = client.change(change, CHANGE_TIMEOUT);
    let result = ctx.console.report.during(request, |result| !matches!(result, Err(StoreError::Refused(_)))).await;
    let done = result.map_err(|error| Failure::Command(error.to_string()))?;
    ctx.console.print(done);
    Ok(())
}

/// Host names are case-insensitive.
fn address(args: &Args) -> String {
    args.text(ADDRESS).unwrap_or_default().trim().to_lowercase()
}

fn members(nodes: &NodeStatuses) -> &[MemberStatus] {
    nodes.of_majority().map_or(&[][..], |status| &status.members)
}

fn is_invited(nodes: &NodeStatuses, address: &str) -> bool {
    nodes.of_majority().is_some_and(|status| status.invited.iter().any(|invited| invited == address))
}

/// The address of the node with this name or address. Clusters that share the store may use the same name.
fn resolve(members: &[MemberStatus], given: &str) -> Result<String, String> {
    let is_named = |member: &&MemberStatus| member.name.as_ref().is_some_and(|name| name.to_lowercase() == given);
    let named: BTreeSet<_> = members.iter().filter(is_named).map(|member| member.address.as_str()).collect();
    match Vec::from_iter(named).as_slice() {
        [] if given.contains(':') => Ok(given.to_owned()),
        [] => {
            let known: Vec<_> =
                members.iter().map(|member| member.name.as_deref().unwrap_or(&member.address)).collect();
            Err(format!("{given} is not a member of the DCS; the members are: {}", known.join(", ")))
        }
        [address] => Ok((*address).to_owned()),
        several => Err(format!("several nodes are named {given}; give one of the addresses {}", several.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_found_by_its_address_or_a_unique_name() {
        let members = [("Witness", "w:1"), ("db", "a:1"), ("db", "b:1")].map(|(name, address)| MemberStatus {
            name: Some(name.to_owned()),
            key_prefix: None,
            address: address.to_owned(),
            node: 1,
            voter: true,
            last_contact_ms: None,
            behind: None,
        });
        assert_eq!(resolve(&members, "witness").unwrap(), "w:1");
        assert_eq!(resolve(&members, "invited:1").unwrap(), "invited:1");
        assert!(resolve(&members, "db").unwrap_err().ends_with("addresses a:1, b:1"));
        assert!(resolve(&members, "other").unwrap_err().contains("the members are: Witness, "));
    }
}

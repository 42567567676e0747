//! `dsn`: prints the host and port of a member.

use tamada_model::{Member, MemberName};

use crate::cli::{Args, CLUSTER, MEMBER};
use crate::context::Context;
use crate::failure::Failure;
use crate::formation;
use crate::roles::{self, RoleFilter};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let wanted = RoleFilter::from_args(args);
    let name = args.text(MEMBER).map(MemberName::new);
    roles::refuse_role_with_member(args)?;
    let scope = ctx.scope(args.text(CLUSTER))?;
    let cluster = formation::read_for_client(ctx, args, &scope).await?;
    let candidates = match name {
        Some(name) => vec![name],
        None => roles::members_with(&cluster, wanted.unwrap_or(RoleFilter::Leader)),
    };
    let address = candidates.iter().filter_map(|name| cluster.member(name)).find_map(Member::address);
    let (host, port) = address.ok_or_else(|| Failure::command("Can not find a suitable member"))?;
    ctx.console.print_result(format!("host={host} port={port}"), [("host", host.into()), ("port", port.into())]);
    Ok(())
}

//! The claim of a command with several steps: taken before its first change, renewed while it runs, and released at its
//! end, also after an error or Ctrl-C.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Dcs, DcsError, UpdateError, claim};
use tamada_model::{Action, Claim, Cluster, LeavingNode, Ongoing, Operation};
use tokio::task::AbortHandle;

use crate::clock;
use crate::context::{Context, DCS_TIMEOUT};
use crate::failure::Failure;
use crate::follower::{self, Follower, Poll};
use crate::members::NamedCluster;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Held {
    dcs: Arc<dyn Dcs>,
    claim: Claim,
    action: Action,
    renewals: AbortHandle,
    /// If the command ends now, the agents need the claim to complete its work.
    is_needed: bool,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

impl Held {
    /// Called with each read of the cluster, and so before each step. A command that was suspended, or cut off from the
    /// DCS, takes its lapsed claim again, or stops.
    pub async fn confirm(&self, read_from: &Arc<dyn Dcs>, cluster: &Cluster) -> Result<(), Failure> {
        let blocker = match cluster.claim() {
            // Another Citus group has a claim of its own.
            _ if !Arc::ptr_eq(read_from, &self.dcs) => return Ok(()),
            Some(held) if held.id == self.claim.id => return Ok(()),
            Some(_) => cluster.explain(Ongoing::Claimed),
            None => match claim::take(&*self.dcs, &self.claim, self.action, |_| false, REQUEST_TIMEOUT).await {
                Err(UpdateError::Declined(blocker)) => blocker,
                // After a failed write, the next read tries again.
                Ok(()) | Err(_) => return Ok(()),
            },
        };
        Err(Failure::Command(format!("This command has lost its claim, and {}", blocker.cause))
            .with_hints([blocker.remedy]))
    }
}

/// Refuses before a prompt what [`take`] would refuse after it without a wait.
pub fn check(ctx: &Context, named: &NamedCluster, command: &str) -> Result<(), Failure> {
    match named.cluster.claim().filter(|_| ctx.claim.is_none()) {
        Some(held) if held.silence_to_replace(command, clock::now()).is_none() => {
            Err(Failure::blocked(named.cluster.explain(Ongoing::Claimed)))
        }
        Some(_) | None => Ok(()),
    }
}

/// Takes the claim, unless this is a step of a command that has it. The caller has not changed anything yet.
pub async fn take(
    ctx: &mut Context,
    named: &NamedCluster,
    action: Action,
    command: &str,
    leaving: Option<LeavingNode>,
) -> Result<(), Failure> {
    if ctx.claim.is_some() {
        return Ok(());
    }
    let (dcs, mut own) = (ctx.dcs(&named.scope, named.group)?, claim::new(command, &operator(ctx)));
    let now = ctx.read_again(named).await?;
    let dead = dead_claim(ctx, &now, &own.command).await?;
    // The node is no longer in the store if the earlier run got that far, and the agents still have to know of it.
    let inherited = dead.as_ref().filter(|dead| dead.command == own.command).and_then(|dead| dead.leaving.clone());
    let is_needed = leaving.is_none() && inherited.is_some();
    own.leaving = leaving.or(inherited);
    // Ends when the claim is dropped.
    let renewals = tokio::spawn(keep_renewing(dcs.clone(), own.clone())).abort_handle();
    // Ctrl-C during the write must release the claim too.
    ctx.claim = Some(Held { dcs: dcs.clone(), claim: own.clone(), action, renewals, is_needed });
    let attempt = async || match claim::take(&*dcs, &own, action, |held| Some(held) == dead.as_ref(), REQUEST_TIMEOUT)
        .await
    {
        Ok(()) => Ok(Poll::Done(None)),
        Err(UpdateError::Declined(blocker)) => Err(Failure::blocked(blocker)),
        Err(UpdateError::WriteFailed(DcsError::Refused(reason))) => Ok(Poll::Done(Some(reason))),
        Err(error) => Ok(Poll::Waiting(Failure::Command(format!("Nothing was changed: taking the claim: {error}")))),
    };
    // A rolling restart has always worked with credentials that may only read the DCS.
    if let Some(reason) = Follower::new(DCS_TIMEOUT).until_reported(attempt).await? {
        ctx.claim = None;
        let warning = format!("Warning: other commands are not kept out, because the DCS refuses the claim: {reason}");
        ctx.console.print_error(&warning);
    }
    Ok(())
}

/// Before a request for which the agent takes the claim. An agent of an older release would neither heed a claim nor
/// let it lapse.
pub async fn require_free(ctx: &mut Context, named: &NamedCluster, action: Action) -> Result<(), Failure> {
    let mut now = ctx.read_again(named).await?;
    if now.cluster.claim().is_some_and(|held| held.command != action.command()) {
        if let Some(dead) = dead_claim(ctx, &now, action.command()).await? {
            let lapsed = claim::lapse(&*ctx.dcs(&named.scope, named.group)?, &dead, REQUEST_TIMEOUT).await;
            lapsed.map_err(|error| Failure::Command(format!("Nothing was changed: removing the claim: {error}")))?;
        }
        now = ctx.read_again(named).await?;
    }
    let other = now.cluster.claim().filter(|held| held.command != action.command());
    other.map_or(Ok(()), |_| Err(Failure::blocked(now.cluster.explain(Ongoing::Claimed))))
}

/// Records who has begun the operation. If that fails, refusals name the member that received the request.
pub async fn sign(ctx: &mut Context, named: &NamedCluster, operation: Operation) -> Result<(), Failure> {
    let (dcs, by) = (ctx.dcs(&named.scope, named.group)?, operator(ctx));
    let _ = claim::edit(&*dcs, REQUEST_TIMEOUT, |claims| claims.sign(&operation, &by)).await;
    Ok(())
}

/// While this is set, the claim outlasts the command, and the agents complete the removal when it lapses.
pub fn keep_for_agents(ctx: &mut Context, is_needed: bool) {
    ctx.claim.iter_mut().for_each(|held| held.is_needed = is_needed && held.claim.leaving.is_some());
}

pub async fn release(ctx: &mut Context) {
    let Some(held) = ctx.claim.take() else { return };
    held.renewals.abort();
    if let Some(node) = held.claim.leaving.as_ref().filter(|_| held.is_needed) {
        let hint = format!("Hint: if {} has left the embedded store, the agents complete its removal", node.member);
        return ctx.console.print_error(&hint);
    }
    let attempt = async || {
        let released = claim::edit(&*held.dcs, REQUEST_TIMEOUT, |claims| claims.release(&held.claim)).await;
        Ok(released.map_or_else(Poll::Waiting, Poll::Done))
    };
    if let Err(error) = Follower::new(REQUEST_TIMEOUT).until_reported(attempt).await {
        ctx.console.print_error(&format!("Warning: the claim was not released, and will lapse: {error}"));
    }
}

/// The claim of a command that has died, after the silence that shows it.
async fn dead_claim(ctx: &mut Context, named: &NamedCluster, command: &str) -> Result<Option<Claim>, Failure> {
    let Some(held) = named.cluster.claim() else { return Ok(None) };
    let Some(silence) = held.silence_to_replace(command, clock::now()) else { return Ok(None) };
    let (other, by, seconds) = (&held.command, &held.by, silence.as_secs());
    ctx.console.print_error(&format!("Waiting up to {seconds} s to see whether `{other}`, begun by {by}, still runs"));
    let dcs = ctx.dcs(&named.scope, named.group)?;
    let is_dead = claim::stays_silent(&*dcs, held, silence, DCS_TIMEOUT).await;
    let is_dead =
        is_dead.map_err(|error| Failure::Command(format!("Nothing was changed: reading the claim: {error}")))?;
    if is_dead && other != command {
        ctx.console.print_error(&format!("Warning: `{other}` was interrupted; repeat it to complete it"));
    }
    Ok(is_dead.then(|| held.clone()))
}

async fn keep_renewing(dcs: Arc<dyn Dcs>, own: Claim) {
    loop {
        follower::delay(Claim::RENEWAL_INTERVAL).await;
        // The command itself reports an outage of the DCS.
        let _ = claim::renew(&*dcs, &own, REQUEST_TIMEOUT).await;
    }
}

/// Enough to find the person and the process.
fn operator(ctx: &Context) -> String {
    let user = ctx.env.get("SUDO_USER").map_or_else(tamada_pg_client::os_user_name, str::to_owned);
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{user} on {} (pid {})", host.trim(), std::process::id())
}

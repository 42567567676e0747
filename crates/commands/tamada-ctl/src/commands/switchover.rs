//! `switchover` and `failover`: make another member the leader.
//!
//! After all prompts and checks, one request goes to the leader, or to the candidate if there is no leader. If that
//! request gets no response, the failover key is written to the DCS directly.

mod goal;
pub(super) mod harm;
mod potential_loss;

use std::time::Duration;

use serde_json::{Value, json};
use tamada_api::client::{CallError, Response};
use tamada_api::routes;
use tamada_diagnose::vip::PrimaryAddresses;
use tamada_model::{CandidateRule, Cluster, FailoverRequest, HarmName, MemberName, Obstacle, Site};

use crate::accept;
use crate::cli::{Args, CANDIDATE, CLUSTER, FORCE, LEADER};
use crate::clock::{self, When};
use crate::commands::operation::{PROGRESS_INTERVAL, Steps};
use crate::commands::reload::loop_wait;
use crate::context::{Context, require_done};
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::format::Format;
use crate::formation;
use crate::members::{self, Columns, NamedCluster};
use crate::selection;
use harm::Check;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Switchover,
    Failover,
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Action::Switchover => "switchover",
            Action::Failover => "failover",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Action::Switchover => "Switchover",
            Action::Failover => "Failover",
        }
    }
}

/// What the operator chose, by options or at the prompts.
struct Plan {
    action: Action,
    /// Set only for a switchover.
    leader: Option<MemberName>,
    candidate: Option<MemberName>,
    /// Set only without a candidate.
    site: Option<Site>,
    when: When,
    /// Set only with a schedule, by whose time the command's own check is outdated.
    cancel_for: Vec<HarmName>,
}

impl Plan {
    /// As the `failover` key has it.
    fn key(&self) -> FailoverRequest {
        let scheduled_at = match &self.when {
            When::Now => None,
            When::At(moment) => Some(moment.schedule()),
        };
        FailoverRequest {
            leader: self.leader.clone(),
            candidate: self.candidate.clone(),
            site: self.site.clone(),
            scheduled_at,
            cancel_for: self.cancel_for.clone(),
        }
    }
}

pub async fn run(ctx: &mut Context, args: &Args, action: Action) -> Result<(), Failure> {
    let named = read_group(ctx, args).await?;
    ctx.console.report.set("leader", named.cluster.leader_name().map(MemberName::as_str));
    if ctx.is_strict() {
        goal::end_if_reached(ctx, args, &named).await?;
    }
    let plan = make_plan(ctx, args, &named, action).await?;
    if ctx.is_strict()
        && plan.when != When::Now
        && named.cluster.failover.as_ref().is_some_and(|key| key.value == plan.key())
    {
        return Err(Failure::Already("This switchover is already scheduled".to_owned()));
    }
    confirm(ctx, args, &named, &plan).await?;
    execute(ctx, &named, &plan).await
}

/// With Citus configured and no `--group`, prompts for the group. `--force` takes that of the named members.
async fn read_group(ctx: &mut Context, args: &Args) -> Result<NamedCluster, Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let mut groups = formation::read(ctx, args, &scope).await?;
    ctx.console.print_table("Current cluster topology");
    members::show_groups(ctx, args, &groups, Format::Pretty, Columns::AsNeeded);
    if ctx.covers_all_groups(args) && !args.flag(FORCE) {
        let group = ctx.console.prompt_number("Citus group").await?;
        return ctx.read(&scope, Some(group)).await;
    }
    let names: Vec<_> = [LEADER, CANDIDATE].into_iter().filter_map(|id| args.text(id)).map(MemberName::new).collect();
    let places: Vec<_> = names.iter().map(|name| formation::place_of(name, &groups)).collect();
    if ctx.covers_all_groups(args) {
        groups.retain(|named| names.iter().all(|name| named.cluster.member(name).is_some()));
    }
    if names.is_empty() || groups.len() != 1 {
        ctx.group(args).map_err(|failure| failure.with_hints(places))?;
    }
    Ok(groups.remove(0))
}

async fn make_plan(ctx: &mut Context, args: &Args, named: &NamedCluster, action: Action) -> Result<Plan, Failure> {
    let leader = match action {
        Action::Switchover => Some(choose_leader(ctx, args, named).await?),
        Action::Failover => None,
    };
    let site = selection::site(args, std::slice::from_ref(named))?;
    if let (Action::Switchover, Some(site)) = (action, &site) {
        named
            .cluster
            .check_switchover_to(site)
            .map_err(|why| Failure::Command(format!("Cannot switch over: {why}")))?;
    }
    let candidate = choose_candidate(ctx, args, named, action, site.as_ref()).await?;
    let site = site.filter(|_| candidate.is_none());
    let when = match action {
        Action::Switchover => choose_time(ctx, args, named).await?,
        Action::Failover => When::Now,
    };
    let (accepted, is_checked_later) = (accept::accepted(args), when != When::Now && !ctx.is_patronictl());
    let cancel_for = HarmName::OF_SWITCHOVER.into_iter().filter(|harm| is_checked_later && !accepted.contains(harm));
    Ok(Plan { action, leader, candidate, site, when, cancel_for: cancel_for.collect() })
}

async fn choose_leader(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<MemberName, Failure> {
    let cause = named.cluster.blocker(tamada_model::Action::Switchover).map(|blocker| blocker.to_string());
    let no_leader = || Failure::command("This cluster has no leader").with_hints(cause);
    let current = named.cluster.leader_name().ok_or_else(no_leader)?;
    let entered = match args.text(LEADER) {
        Some(name) => name.to_owned(),
        None if args.flag(FORCE) => current.to_string(),
        None => {
            let question = if named.mode().standby_cluster { "Standby Leader" } else { "Primary" };
            ctx.console.prompt_or(question, current.as_str()).await?
        }
    };
    if entered != current.as_str() {
        return Err(Failure::Command(format!("Member {entered} is not the leader of cluster {}", named.scope)));
    }
    Ok(current.clone())
}

async fn choose_candidate(
    ctx: &mut Context,
    args: &Args,
    named: &NamedCluster,
    action: Action,
    site: Option<&Site>,
) -> Result<Option<MemberName>, Failure> {
    let mut candidates = candidates(&named.cluster);
    candidates.retain(|name| site.is_none() || named.cluster.site_of(name) == site);
    if candidates.is_empty() {
        for (name, obstacle) in obstacles(&named.cluster) {
            if let Some(obstacle) = obstacle.filter(|obstacle| *obstacle != Obstacle::IsLeader) {
                ctx.console.print_error(&format!("Warning: {name} {obstacle}"));
            }
        }
        return Err(Failure::Command(format!("No candidates found to {} to", action.name())));
    }
    let entered = match args.text(CANDIDATE) {
        Some(name) => name.to_owned(),
        None if args.flag(FORCE) || site.is_some() && action == Action::Switchover => String::new(),
        None => {
            let quoted: Vec<String> = candidates.iter().map(|name| format!("'{name}'")).collect();
            ctx.console.prompt_or(&format!("Candidate [{}]", quoted.join(", ")), "").await?
        }
    };
    if entered.is_empty() {
        return match action {
            Action::Switchover => {
                warn_about_addresses(ctx, &named.cluster, action, &candidates).await;
                confirm_harm(ctx, args, named, &open_race(named, site)).await?;
                Ok(None)
            }
            Action::Failover => Err(Failure::command("Failover could be performed only to a specific candidate")),
        };
    }
    let candidate = MemberName::new(&entered);
    if let Some(site) = site.filter(|site| named.cluster.site_of(&candidate) != Some(*site)) {
        return Err(Failure::Command(format!("Member {candidate} is not in site {site}")));
    }
    check_candidate(named, &candidate, &candidates)?;
    warn_about_addresses(ctx, &named.cluster, action, std::slice::from_ref(&candidate)).await;
    if action == Action::Switchover {
        confirm_harm(ctx, args, named, std::slice::from_ref(&candidate)).await?;
    } else {
        Check::of_keys(&named.cluster).warn(ctx, std::slice::from_ref(&candidate));
        let slots = potential_loss::slots(ctx, named, &candidate).await;
        let replay = potential_loss::replay(ctx, named, &candidate).await;
        ctx.console.print_warnings(potential_loss::describe(named, &candidate, replay).into_iter().chain(slots));
    }
    if action == Action::Failover && is_asynchronous(named, &candidate) {
        let question = format!("Are you sure you want to failover to the asynchronous node {candidate}?");
        selection::confirm(ctx, args, &question, "Aborting failover").await?;
    }
    Ok(Some(candidate))
}

/// The members that can win a switchover without a candidate. The leader adds one in a requested site to `/sync`.
pub(super) fn open_race(named: &NamedCluster, site: Option<&Site>) -> Vec<MemberName> {
    let mut candidates = candidates(&named.cluster);
    candidates.retain(
        |name| if site.is_some() { named.cluster.site_of(name) == site } else { !is_asynchronous(named, name) },
    );
    candidates
}

async fn confirm_harm(
    ctx: &mut Context,
    args: &Args,
    named: &NamedCluster,
    candidates: &[MemberName],
) -> Result<(), Failure> {
    let check = Check::fresh(ctx, &named.cluster, candidates).await;
    check.require_accepted(ctx, args, candidates)?;
    let names = check.warn(ctx, candidates).join(" or ");
    if names.is_empty() {
        return Ok(());
    }
    selection::confirm(ctx, args, &format!("Are you sure that {names} may become the leader?"), "Aborting switchover")
        .await
}

/// A member is promoted even if it cannot take the primary's virtual IPs.
async fn warn_about_addresses(ctx: &mut Context, cluster: &Cluster, action: Action, candidates: &[MemberName]) {
    // A failover must not wait for a leader that may be unreachable.
    let skipped = cluster.leader_name().filter(|_| action == Action::Failover);
    let members = cluster.members.iter().filter(|(name, _)| Some(*name) != skipped);
    let Some(client) = ctx.client() else { return };
    let addresses = PrimaryAddresses::request(client, members.map(|(name, key)| (name, &**key))).await;
    for name in candidates {
        for ip in addresses.all() {
            let Some(cause) = addresses.obstacle(name, ip) else { continue };
            ctx.console.print_error(&format!(
                "Warning: if {name} becomes the leader, clients cannot connect to the virtual IP {ip}: {cause}"
            ));
        }
    }
}

/// Each member, with the reason why it cannot be named. A missing `api_url` is left to the leader to refuse.
fn obstacles(cluster: &Cluster) -> impl Iterator<Item = (&MemberName, Option<Obstacle>)> {
    let rule = CandidateRule::new(cluster);
    cluster.members.iter().map(move |(name, member)| {
        (name, rule.obstacles_in_keys(name, member).find(|obstacle| *obstacle != Obstacle::NoApiUrl))
    })
}

fn candidates(cluster: &Cluster) -> Vec<MemberName> {
    obstacles(cluster).filter(|(_, obstacle)| obstacle.is_none()).map(|(name, _)| name.clone()).collect()
}

fn check_candidate(named: &NamedCluster, candidate: &MemberName, eligible: &[MemberName]) -> Result<(), Failure> {
    let scope = &named.scope;
    if named.cluster.leader_name() == Some(candidate) {
        return Err(Failure::Command(format!("Member {candidate} is already the leader of cluster {scope}")));
    }
    if !eligible.contains(candidate) {
        return Err(Failure::Command(format!(
            "Member {candidate} does not exist in cluster {scope} or is tagged as nofailover"
        )));
    }
    Ok(())
}

/// Whether synchronous mode is active and the candidate may lack acknowledged commits: it is not in `/sync`, or
/// that key is from a backup.
fn is_asynchronous(named: &NamedCluster, candidate: &MemberName) -> bool {
    let listed = |name: &MemberName| name.as_str().eq_ignore_ascii_case(candidate.as_str());
    let sync = named.cluster.trusted_sync();
    let is_safe = sync.is_ok_and(|sync| sync.leader.is_none() || sync.leader.iter().chain(&sync.standbys).any(listed));
    named.mode().synchronous && !is_safe
}

async fn choose_time(ctx: &mut Context, args: &Args, named: &NamedCluster) -> Result<When, Failure> {
    let question = format!("When should the switchover take place (e.g. {} ) ", clock::in_an_hour());
    let when = When::ask(ctx, args, &question).await?;
    if when != When::Now && named.mode().pause {
        return Err(Failure::command("Can't schedule switchover in the paused state"));
    }
    Ok(when)
}

async fn confirm(ctx: &mut Context, args: &Args, named: &NamedCluster, plan: &Plan) -> Result<(), Failure> {
    let action = plan.action.name();
    let demoting = named.cluster.leader_name().map(|leader| format!(", demoting current leader {leader}"));
    let demoting = demoting.unwrap_or_default();
    let scope = &named.scope;
    let (question, refusal) = match plan.when.iso() {
        None => (format!("Are you sure you want to {action} cluster {scope}{demoting}?"), format!("Aborting {action}")),
        Some(at) => (
            format!("Are you sure you want to schedule {action} of cluster {scope} at {at}{demoting}?"),
            format!("Aborting scheduled {action}"),
        ),
    };
    selection::confirm(ctx, args, &question, &refusal).await
}

async fn execute(ctx: &mut Context, named: &NamedCluster, plan: &Plan) -> Result<(), Failure> {
    ctx.console.flush();
    let confirms = ctx.is_strict() && plan.when == When::Now;
    match request(ctx, named, plan).await {
        Ok(response) if response.status == 202 => {
            ctx.console.print(format_args!("{} {}", clock::precise_timestamp(), response.text()));
        }
        Ok(response) => match outcome(ctx, named, &response, request_timeout(named), |new| success(plan, new)).await {
            Some(Ok(text)) => ctx.console.print(format_args!("{} {text}", clock::precise_timestamp())),
            Some(Err(cause)) => {
                let (title, status) = (plan.action.title(), response.status);
                ctx.console.print_failure(format_args!("{title} result unknown, details: {status}, {cause}"));
                return Ok(());
            }
            None if confirms && is_unknown(&response) => ctx.console.print(response.text()),
            None => {
                print_refusal(ctx, plan.action, &response);
                return Ok(());
            }
        },
        Err(error) => fall_back_to_dcs(ctx, named, plan, error).await?,
    }
    if confirms {
        goal::confirm(ctx, named, &plan.key()).await?;
    }
    let now = ctx.read_again(named).await?;
    let leader = now.cluster.leader_name();
    ctx.console.report.set("leader", leader.map(MemberName::as_str));
    if plan.when == When::Now && !leader.is_some_and(|name| goal::accepts(&plan.key(), name, &now.cluster)) {
        ctx.fail_if_strict("The cluster does not have the requested leader");
    }
    members::show(&mut ctx.console, &now, Format::Pretty, Columns::AsNeeded);
    Ok(())
}

/// The line of success once the new leader runs in its new role, or why it does not. `None` if the leader has stayed.
pub(super) async fn outcome(
    ctx: &mut Context,
    named: &NamedCluster,
    response: &Response,
    timeout: Duration,
    success: impl Fn(&MemberName) -> String,
) -> Option<Result<String, String>> {
    let text = match response.status {
        200 => response.text().to_string(),
        _ => success(&await_slow_handover(ctx, named, response).await?),
    };
    Some(goal::await_promotion(ctx, named, timeout).await.map(|()| text))
}

/// The member stops waiting for the outcome after a fixed time, but the leader's checkpoint and shutdown last for as
/// long as they make progress. Returns the new leader, if there is one in the end.
async fn await_slow_handover(ctx: &mut Context, named: &NamedCluster, response: &Response) -> Option<MemberName> {
    let former = named.cluster.leader_name().filter(|_| crate::outcome::is_indeterminate(response))?;
    let mut steps = Steps::of(Some(former.clone()));
    let check = async |ctx: &mut Context, NamedCluster { cluster, .. }| {
        Ok(match cluster.leader_name() {
            Some(leader) if leader != former => Poll::Done(Some(leader.clone())),
            Some(_) if cluster.failover.is_none() => Poll::Done(None),
            Some(_) | None => match steps.show_progress(ctx, &cluster).await {
                true => Poll::Working,
                false => Poll::Incomplete(None),
            },
        })
    };
    Follower::new(3 * PROGRESS_INTERVAL).until(ctx, named, check).await.ok()?
}

pub(super) fn switched_over(leader: &MemberName) -> String {
    format!("Successfully switched over to \"{leader}\"")
}

/// In the words of the member's own response.
fn success(plan: &Plan, leader: &MemberName) -> String {
    let (done, capitalized) = match plan.action {
        Action::Switchover => ("switched", "Switched"),
        Action::Failover => ("failed", "Failed"),
    };
    match plan.candidate.as_ref().filter(|candidate| *candidate != leader) {
        Some(candidate) => format!("{capitalized} over to \"{leader}\" instead of \"{candidate}\""),
        None => format!("Successfully {done} over to \"{leader}\""),
    }
}

/// Patroni and older members say it only in the body.
fn is_unknown(response: &Response) -> bool {
    crate::outcome::is_indeterminate(response) || response.text().contains(tamada_api::STATUS_UNKNOWN)
}

fn print_refusal(ctx: &mut Context, action: Action, response: &Response) {
    let body = response.text();
    let outcome = if is_unknown(response) { "result unknown" } else { "failed" };
    ctx.console.print_failure(format_args!("{} {outcome}, details: {}, {body}", action.title(), response.status));
    crate::outcome::print_causes(&mut ctx.console, response);
}

async fn request(ctx: &Context, named: &NamedCluster, plan: &Plan) -> Result<Response, CallError> {
    let cluster = &named.cluster;
    let target = if cluster.leader.is_some() { cluster.leader_name() } else { plan.candidate.as_ref() };
    let member = target.and_then(|name| cluster.members.get_key_value(name));
    let (name, member) =
        member.ok_or_else(|| CallError::Impossible("the leader or candidate has no member key".to_owned()))?;
    let body = body(plan);
    let timeout = request_timeout(named);
    let failover = || ctx.call(name, member, routes::Failover::request(&body).within(timeout));
    if plan.action == Action::Failover {
        return failover().await;
    }
    let response = ctx.call(name, member, routes::Switchover::request(&body).within(timeout)).await?;
    // Old Patroni versions have `/failover` but no `/switchover`.
    // Reads Patroni's reply, which has no code of its own.
    let unsupported = response.status == 501 && response.text().contains("Server does not support this operation");
    if unsupported { failover().await } else { Ok(response) }
}

/// The member waits up to twice `max(loop_wait, 10 s)` for the outcome, and a Citus worker for its pause too.
pub(super) fn request_timeout(named: &NamedCluster) -> Duration {
    Duration::from_secs(2 * loop_wait(named).max(10) + 20)
        + tamada_model::citus::pause_timeout(named.group, super::reload::ttl(named))
}

fn body(plan: &Plan) -> Value {
    let mut body = json!({"candidate": plan.candidate});
    if plan.action == Action::Switchover {
        body["leader"] = json!(plan.leader);
    }
    if let Some(site) = &plan.site {
        body["site"] = json!(site);
    }
    if let Some(at) = plan.when.iso() {
        body["scheduled_at"] = at.into();
    }
    if let Some(harms) = HarmName::list(plan.cancel_for.iter().copied()) {
        body["cancel_for"] = harms.into();
    }
    body
}

async fn fall_back_to_dcs(
    ctx: &mut Context,
    named: &NamedCluster,
    plan: &Plan,
    error: CallError,
) -> Result<(), Failure> {
    ctx.console.warn(format_args!("The REST request failed: {}", crate::outcome::describe_call_error(error)));
    ctx.console.warn("Failing over to DCS");
    let action = plan.action.name();
    ctx.console.print(format_args!(
        "{} Could not {action} using Patroni api, falling back to DCS",
        clock::precise_timestamp()
    ));
    let request = plan.key();
    let written =
        ctx.write(named, |dcs, timeout| Box::pin(async move { dcs.set_failover(&request, None, timeout).await }));
    require_done(written.await?, plan.action.title())
}

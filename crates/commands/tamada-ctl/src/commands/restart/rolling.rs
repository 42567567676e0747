//! `restart --rolling`: applies the pending restarts one member at a time, and stops at the first failure.
//!
//! The command keeps no state. Its plan follows from what is pending, so a second run continues an interrupted one.
//! With `--all`, every member counts as pending, and a second run starts over.

mod plan;
mod status;
mod successor;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tamada_api::client::{Request, Response};
use tamada_api::routes;
use tamada_config::dynamic::subscriptions::{self, Records};
use tamada_model::document::boolean;
use tamada_model::hold::Hold;
use tamada_model::restart_parameters::LimitChange;
use tamada_model::{Action, CandidateRule, HarmKind, HarmName, MemberName, PendingRestart};
use tamada_wire::rest::MemberStatus;

use crate::cli::{ALL, Args, TIMEOUT};
use crate::commands::operation::left_behind;
use crate::commands::reload::settled;
use crate::commands::switchover::{self, harm, harm::Check};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::format::Format;
use crate::members::{self, Columns, NamedCluster};
use crate::outcome::{describe_call_error, warnings};
use crate::selection::{self, Selection};
use crate::{accept, claim};
use plan::{InPlace, Pass, Pending, Step};

/// `primary_start_timeout` may be 0, to fail over at once after a crash.
const MIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the default `wal_retrieve_retry_interval`.
const RECONNECT_TIME: Duration = Duration::from_secs(6);

type Statuses = BTreeMap<MemberName, MemberStatus>;

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    // A rolling restart covers one Citus group.
    ctx.group(args)?;
    let Selection { clusters, members } = selection::choose_by_role(ctx, args).await?;
    let whole = clusters.of(&members[0]);
    let action = Action::RollingRestart;
    claim::check(ctx, whole, action.command())?;
    for name in whole.cluster.members.keys().filter(|name| whole.cluster.stays_stopped(name)) {
        ctx.console.print(format!("Left out: {}", left_behind(&ctx.prog, whole, name)));
    }
    let named = without_stopped(whole.clone());
    let refused = |reason| Failure::Command(format!("No member was restarted: {reason}"));
    let leader = undisturbed_leader(&named).map_err(refused)?.clone();
    // A member that is down is named at once.
    let running = Vec::from_iter(statuses(ctx, &named).await.map_err(refused)?.into_keys());
    let before = settled(ctx, &clusters, &running).await.map_err(reason).map_err(refused)?;
    let mut pending = pending(&before);
    for name in before.keys().filter(|_| args.flag(ALL)) {
        pending.entry(name.clone()).or_default();
    }
    let mut steps = plan::plan(&named, &leader, &pending);
    if steps.is_empty() {
        // A run that was killed in its last step has left only its claim, which this one releases.
        if named.cluster.claim().is_some() {
            claim::take(ctx, &named, action, action.command(), None).await?;
        }
        ctx.console.print("No restart is pending");
        return Ok(());
    }
    check_streaming(ctx, &named, &leader).await.map_err(refused)?;
    let restarted = Vec::from_iter(pending.keys().cloned());
    let check = Check::fresh(ctx, &named.cluster, &running).await;
    check_restarts(ctx, args, &check, &restarted).map_err(refused)?;
    let candidates = switchover::open_race(&named, None);
    if let Some(last @ Step::Switchover) = steps.last_mut()
        && least_harm(args, &check, &candidates) == Some(HarmKind::Loses)
    {
        *last = Step::Leader(InPlace::KeepsData);
        ctx.console.print(format_args!("After a switchover, {}", harm::describe(&check.unaccepted(args, &candidates))));
    }
    show_plan(ctx, &named, &leader, &pending, &steps);
    let absent =
        Vec::from_iter(whole.cluster.roster_entries().filter(|(name, _)| whole.cluster.member(name).is_none()));
    for (name, _) in &absent {
        ctx.console.print_error(&format!("Warning: {name} is absent, and is left out; {}", ctx.see_why(&named.scope)));
    }
    let question = format!("Are you sure you want to restart cluster {} in this order?", named.scope);
    selection::confirm(ctx, args, &question, "Aborted restart").await?;
    claim::take(ctx, &named, action, action.command(), None).await?;
    let rolling = Rolling { args, named: &named, leader: &leader, before };
    let (next_run, success) = match args.flag(ALL) {
        true if !absent.is_empty() || named.cluster.members.len() < whole.cluster.members.len() => {
            ("restarts every member again", "every running member was restarted")
        }
        true => ("restarts every member again", "every member was restarted"),
        false => ("continues with what is still pending", "the pending restarts are applied"),
    };
    let callers_message = ctx.if_interrupted.clone();
    for (number, step) in (1..).zip(&steps) {
        ctx.console.print_now(format_args!("Step {number} of {}: {}", steps.len(), step.describe(&leader)));
        let own_message = ctx.console.is_terminal().then(|| {
            Failure::Command(format!("Interrupted at step {number} of {}, which may still complete", steps.len()))
                .with_hints([format!("run the command again; it {next_run}")])
        });
        ctx.if_interrupted = own_message.or_else(|| callers_message.clone());
        rolling.perform(ctx, step).await.map_err(|reason| {
            Failure::Command(format!(
                "Stopped at step {number} of {}: {reason}\nHint: correct the cause and run the command again; it \
                 {next_run}",
                steps.len()
            ))
            .with_hints([ctx.see_why(&named.scope)])
        })?;
    }
    ctx.if_interrupted = callers_message;
    // A package may have been installed on another host meanwhile.
    for name in rolling.before.keys().filter(|name| !pending.contains_key(*name)) {
        if rolling.status(ctx, name).await.is_ok_and(|status| status.pending_restart.is_some()) {
            ctx.console.print_error(&format!("Warning: {name} needs a restart too by now; run the command again"));
            ctx.fail_if_strict(format!("{name} still needs a restart"));
        }
    }
    ctx.console.print(format_args!("Success: {success}"));
    let now = ctx.read_again(&named).await?;
    members::show(&mut ctx.console, &now, Format::Pretty, Columns::AsNeeded);
    Ok(())
}

pub fn check_restarts(ctx: &Context, args: &Args, check: &Check, members: &[MemberName]) -> Result<(), String> {
    if accept::accepted(args).contains(&HarmName::BrokenDatabase) {
        return Ok(());
    }
    let hint = "Hint: keep that in shared_preload_libraries, or first drop its extension from each database";
    let harm = members.iter().find_map(|name| Some(format!("{name} {}\n{hint}", check.cluster.harm_of_restart(name)?)));
    harm.map_or(Ok(()), |harm| Err(with_way_to_accept(ctx, harm)))
}

fn with_way_to_accept(ctx: &Context, refusal: String) -> String {
    reason(Failure::Command(refusal).with_hints(accept::hint(ctx, [HarmName::BrokenDatabase])))
}

/// What even the best of the candidates would cause, beyond the accepted harms.
fn least_harm(args: &Args, check: &Check, candidates: &[MemberName]) -> Option<HarmKind> {
    candidates.chunks(1).map(|one| check.unaccepted(args, one).first().map(|harm| harm.kind)).min()?
}

/// A member that stays stopped on purpose has nothing to restart, and reads the configuration when it starts.
fn without_stopped(mut named: NamedCluster) -> NamedCluster {
    let mut members = named.cluster.members.clone();
    members.retain(|name, _| !named.cluster.stays_stopped(name));
    named.cluster.members = members;
    named
}

/// In pause, or while `/sync` is outdated, no member would replace a leader whose restart fails. A switchover would
/// replace a scheduled one.
pub fn undisturbed_leader(named: &NamedCluster) -> Result<&MemberName, String> {
    if let Some(blocker) = named.cluster.operation_blocker(Action::RollingRestart) {
        return Err(blocker.to_string());
    }
    if named.mode().pause {
        return Err("the cluster is paused; resume it, or restart the members by name".to_owned());
    }
    if named.cluster.failover.is_some() {
        return Err(
            "a switchover or failover is requested; wait for it, or cancel it with the flush command".to_owned()
        );
    }
    if named.mode().synchronous {
        named.cluster.trusted_sync().map_err(|outdated| format!("{outdated}; wait until it has"))?;
    }
    named.cluster.leader_name().ok_or_else(|| "the cluster has no leader".to_owned())
}

/// What a rolling restart needs before its first step, for a command that ends with one.
pub async fn check_ready(ctx: &Context, named: &NamedCluster) -> Result<(), String> {
    let named = without_stopped(named.clone());
    let leader = undisturbed_leader(&named)?;
    statuses(ctx, &named).await?;
    check_streaming(ctx, &named, leader).await
}

fn check_not_replaced(now: &NamedCluster, leader: &MemberName) -> Result<(), String> {
    let successor = now.cluster.leader_name().filter(|name| *name != leader);
    successor.map_or(Ok(()), |successor| Err(format!("{successor} has replaced {leader} as the leader")))
}

async fn statuses(ctx: &Context, named: &NamedCluster) -> Result<Statuses, String> {
    let mut statuses = Statuses::new();
    for name in named.cluster.members.keys() {
        let status = status::of_running(ctx, named, name).await;
        statuses.insert(name.clone(), status.map_err(|problem| format!("{name} {problem}"))?);
    }
    Ok(statuses)
}

fn refusal(name: &MemberName, response: &Response) -> String {
    let causes: String = warnings(response).map(|cause| format!("\n{cause}")).collect();
    format!("{name} responded with status {}: {}{causes}", response.status, response.text())
}

fn reason(failure: Failure) -> String {
    match failure {
        Failure::Command(reason) | Failure::Already(reason) | Failure::Usage(reason) => reason,
        Failure::Reported | Failure::Critical | Failure::Aborted => "the DCS could not be read".to_owned(),
    }
}

fn pending(statuses: &Statuses) -> Pending {
    statuses.iter().filter_map(|(name, status)| Some((name.clone(), status.pending_restart.clone()?))).collect()
}

/// An earlier run may have left a replica that runs but does not stream. The next one would end in the same state.
async fn check_streaming(ctx: &Context, named: &NamedCluster, leader: &MemberName) -> Result<(), String> {
    let problem = || format!("is not streaming; {}", ctx.see_why(&named.scope));
    for name in streaming_replicas(named, leader) {
        wait_for(ctx, named, name, RECONNECT_TIME, |now| now.is_streaming().then_some(()).ok_or_else(problem)).await?;
    }
    Ok(())
}

/// The members that are meant to stream while `leader` leads.
fn streaming_replicas<'a>(named: &'a NamedCluster, leader: &'a MemberName) -> impl Iterator<Item = &'a MemberName> {
    let replicas =
        named.cluster.members.iter().filter(move |(name, member)| *name != leader && !member.tags.nostream());
    replicas.map(|(name, _)| name)
}

/// Polls until the member is running and passes `check`, whose error is in the words that follow the member's name.
async fn wait_for(
    ctx: &Context,
    named: &NamedCluster,
    name: &MemberName,
    timeout: Duration,
    check: impl Fn(&MemberStatus) -> Result<(), String>,
) -> Result<MemberStatus, String> {
    let poll =
        async || Ok(checked_status(ctx, named, name, timeout, &check).await.map_or_else(Poll::Waiting, Poll::Done));
    Follower::new(timeout).until_reported(poll).await
}

/// One poll of a wait. The error is what the wait reports if it times out.
async fn checked_status(
    ctx: &Context,
    named: &NamedCluster,
    name: &MemberName,
    timeout: Duration,
    check: impl Fn(&MemberStatus) -> Result<(), String>,
) -> Result<MemberStatus, String> {
    let status = status::of_running(ctx, named, name).await.and_then(|status| check(&status).map(|()| status));
    status.map_err(|problem| format!("after {} s, {name} {problem}", timeout.as_secs()))
}

fn show_plan(ctx: &mut Context, named: &NamedCluster, leader: &MemberName, pending: &Pending, steps: &[Step]) {
    for (name, changes) in pending.iter().filter(|(_, changes)| !changes.is_empty()) {
        let changes: Vec<_> =
            changes.iter().map(|(name, value)| format!("{name}: {}->{}", value.old, value.new)).collect();
        ctx.console.print(format_args!("Pending on {name}: {}", changes.join(", ")));
    }
    ctx.console.print("Plan:");
    for (number, step) in (1..).zip(steps) {
        ctx.console.print(format_args!("  {number}. {}", step.describe(leader)));
    }
    if steps.iter().any(|step| matches!(step, Step::Leader(_))) {
        ctx.console.print_error(&format!("Warning: the cluster accepts no writes while {leader} restarts"));
    }
    if named.mode().synchronous && steps.iter().any(|step| matches!(step, Step::Replica(..))) {
        let is_strict = named.config_in_force().get("synchronous_mode_strict").and_then(boolean).unwrap_or(false);
        let until =
            if is_strict { "it is back or another replica replaces it" } else { "the leader replaces or drops it" };
        ctx.console
            .print_error(&format!("Warning: when a synchronous standby restarts, commits may wait until {until}"));
    }
}

/// A rolling restart in progress. Errors are the reason for stopping.
struct Rolling<'a> {
    args: &'a Args,
    named: &'a NamedCluster,
    /// The leader at the beginning. Only the last step replaces it.
    leader: &'a MemberName,
    before: Statuses,
}

impl Rolling<'_> {
    async fn perform(&self, ctx: &mut Context, step: &Step) -> Result<(), String> {
        self.read_unchanged_cluster(ctx).await?;
        match step {
            Step::Replica(name, pass) => {
                if *pass == Pass::AfterLowering {
                    self.wait_for_replay(ctx, name).await?;
                }
                let status = self.restart(ctx, name).await?;
                self.check_applied(name, &status, *pass)?;
                self.wait_for_catch_up(ctx, name, self.leader).await
            }
            Step::Leader(_) | Step::Switchover => self.restart_leader(ctx, *step == Step::Switchover).await,
        }
    }

    /// The last check comes here, because the replicas show only after their restarts what they can run.
    async fn restart_leader(&self, ctx: &mut Context, may_switch_over: bool) -> Result<(), String> {
        self.check_replicas_have_raised(ctx).await?;
        if may_switch_over {
            self.wait_for_synchronous_candidate(ctx).await?;
        }
        let now = self.read_unchanged_cluster(ctx).await?;
        let check = Check::fresh(ctx, &now.cluster, &Vec::from_iter(now.cluster.members.keys().cloned())).await;
        check_restarts(ctx, self.args, &check, std::slice::from_ref(self.leader))?;
        let candidates = switchover::open_race(&now, None);
        let (harm, mut harms) = (least_harm(self.args, &check, &candidates), check.unaccepted(self.args, &candidates));
        // A restart in place that fails would promote such a replica too.
        if harm == Some(HarmKind::CannotRun) {
            harms.retain(|harm| harm.kind == HarmKind::CannotRun);
            let (harms, leader) = (harm::describe(&harms), self.leader);
            let refusal = format!("{harms}, so a database would not work there; {leader} was not touched");
            return Err(with_way_to_accept(ctx, refusal));
        }
        let (status, leader) = if may_switch_over && harm != Some(HarmKind::Loses) {
            let old = self.status(ctx, self.leader).await?;
            let successor = self.switch_over(ctx, &check).await?;
            (self.wait_for_new_postmaster(ctx, self.leader, &old).await?, successor)
        } else {
            if may_switch_over {
                let harms = harm::describe(&harms);
                ctx.console.print(format_args!("Restarting {} in place instead, because {harms}", self.leader));
            }
            (self.restart(ctx, self.leader).await?, self.leader.clone())
        };
        self.check_applied(self.leader, &status, Pass::Only)?;
        self.wait_for_replicas(ctx, &leader).await
    }

    /// Outlasts an outage of the DCS, as the waits within a step do.
    async fn read(&self, ctx: &mut Context) -> Result<NamedCluster, String> {
        let read = async |_: &mut Context, now| Ok(Poll::Done(without_stopped(now)));
        Follower::new(self.timeout()).until(ctx, self.named, read).await.map_err(reason)
    }

    async fn read_unchanged_cluster(&self, ctx: &mut Context) -> Result<NamedCluster, String> {
        let now = self.read(ctx).await?;
        self.check_unchanged(&now).map(|()| now)
    }

    /// The plan holds only for the leader and the configuration that it was made for.
    fn check_unchanged(&self, now: &NamedCluster) -> Result<(), String> {
        undisturbed_leader(now)?;
        check_not_replaced(now, self.leader)?;
        // The leader keeps its records of the subscriptions there.
        let settings =
            |named: &NamedCluster| subscriptions::with(&named.config_in_force(), &Records::new(), &Hold::default());
        if settings(now) != settings(self.named) {
            return Err("the dynamic configuration has changed since the plan was made".to_owned());
        }
        Ok(())
    }

    /// Like [`wait_for`], for something that may never happen once another member has replaced `leader`.
    async fn wait_unless_replaced(
        &self,
        ctx: &mut Context,
        leader: &MemberName,
        name: &MemberName,
        check: impl Fn(&MemberStatus) -> Result<(), String>,
    ) -> Result<MemberStatus, String> {
        let poll = async |ctx: &mut Context, now: NamedCluster| {
            check_not_replaced(&now, leader).map_err(Failure::Command)?;
            let status = checked_status(ctx, self.named, name, self.timeout(), &check).await;
            Ok(status.map_err(Failure::Command).map_or_else(Poll::Waiting, Poll::Done))
        };
        Follower::new(self.timeout()).until(ctx, self.named, poll).await.map_err(reason)
    }

    async fn status(&self, ctx: &Context, name: &MemberName) -> Result<MemberStatus, String> {
        status::of_running(ctx, self.named, name).await.map_err(|problem| format!("{name} {problem}"))
    }

    fn timeout(&self) -> Duration {
        super::start_timeout(self.args, self.named).max(MIN_TIMEOUT)
    }

    async fn post(&self, ctx: &mut Context, name: &MemberName, request: Request) -> Result<Response, String> {
        let member = self.named.cluster.member(name).ok_or_else(|| format!("{name} has left the cluster"))?;
        let path = request.route().path;
        let result = ctx.call_slow(&self.named.scope, name, member, request).await;
        result.map_err(|error| format!("{name} did not respond to POST {path} ({})", describe_call_error(error)))
    }

    /// Returns the status of the restarted server.
    async fn restart(&self, ctx: &mut Context, name: &MemberName) -> Result<MemberStatus, String> {
        let old = self.status(ctx, name).await?;
        let body = self.args.text(TIMEOUT).map_or_else(|| json!({}), |timeout| json!({"timeout": timeout}));
        let request = routes::Restart::request(&body).within(super::request_timeout(self.args, self.named));
        let response = self.post(ctx, name, request).await?;
        if response.status != 200 {
            return Err(refusal(name, &response));
        }
        self.wait_for_new_postmaster(ctx, name, &old).await
    }

    async fn wait_for_new_postmaster(
        &self,
        ctx: &Context,
        name: &MemberName,
        old: &MemberStatus,
    ) -> Result<MemberStatus, String> {
        let is_new = |now: &MemberStatus| {
            now.postmaster_start_time.is_some() && now.postmaster_start_time != old.postmaster_start_time
        };
        let check = |now: &MemberStatus| is_new(now).then_some(()).ok_or_else(|| "has not restarted".to_owned());
        wait_for(ctx, self.named, name, self.timeout(), check).await
    }

    /// A member that cannot start with a new value starts with the old one. The next member would fail in the same way.
    fn check_applied(&self, name: &MemberName, status: &MemberStatus, pass: Pass) -> Result<(), String> {
        let wanted = self.before.get(name).and_then(|status| status.pending_restart.clone()).unwrap_or_default();
        if let Some(reason) = wanted.keys().find_map(|parameter| status.pending_configuration.get(parameter)) {
            return Err(format!("{name} is running, but without the change. {reason}"));
        }
        let mut left: PendingRestart = status.pending_restart.clone().unwrap_or_default();
        left.retain(|parameter, change| {
            pass != Pass::BeforeLowering || LimitChange::of(parameter, change) != Some(LimitChange::Lowered)
        });
        match left.first_key_value() {
            None => Ok(()),
            Some((parameter, change)) => Err(format!(
                "{name} was restarted, but still has {parameter} = {} instead of {}",
                change.old, change.new
            )),
        }
    }

    /// A replica that the plan does not cover, such as one that has just joined, would stop replaying.
    async fn check_replicas_have_raised(&self, ctx: &mut Context) -> Result<(), String> {
        let now = self.read(ctx).await?;
        let pending = pending(&statuses(ctx, &now).await?);
        match pending.iter().find(|(name, changes)| *name != self.leader && plan::has(changes, LimitChange::Raised)) {
            Some((name, _)) => Err(format!("{name} does not run with the raised limits yet")),
            None => Ok(()),
        }
    }

    async fn wait_for_replay(&self, ctx: &mut Context, name: &MemberName) -> Result<(), String> {
        let needed = self.status(ctx, self.leader).await?.replayed().unwrap_or_default();
        let check = |now: &MemberStatus| match now.replayed().unwrap_or_default() {
            replayed if replayed < needed => Err(format!(
                "has replayed up to {replayed}, and needs {needed}; with recovery_min_apply_delay, give a longer --timeout"
            )),
            _ => Ok(()),
        };
        self.wait_unless_replaced(ctx, self.leader, name, check).await.map(drop)
    }

    /// Waits until a replica streams again, and has the WAL that the leader has now.
    async fn wait_for_catch_up(&self, ctx: &mut Context, name: &MemberName, leader: &MemberName) -> Result<(), String> {
        if !streaming_replicas(self.named, leader).any(|replica| replica == name) {
            return Ok(());
        }
        let needed = self.wait_unless_replaced(ctx, leader, leader, |_| Ok(())).await?.replayed().unwrap_or_default();
        let check = |now: &MemberStatus| match now.position().unwrap_or_default() {
            _ if !now.is_streaming() => Err("is not streaming".to_owned()),
            position if position < needed => Err(format!("is {} behind {leader}", (needed - position).pretty())),
            _ => Ok(()),
        };
        self.wait_unless_replaced(ctx, leader, name, check).await.map(drop)
    }

    async fn wait_for_replicas(&self, ctx: &mut Context, leader: &MemberName) -> Result<(), String> {
        for name in self.before.keys().filter(|name| *name != leader) {
            self.wait_for_catch_up(ctx, name, leader).await?;
        }
        Ok(())
    }

    /// Names no candidate unless sites, logical slots or a harm need one, so that positions and `failover_priority`
    /// decide. Returns the new leader.
    async fn switch_over(&self, ctx: &mut Context, check: &Check) -> Result<MemberName, String> {
        let now = NamedCluster { cluster: check.cluster.clone(), ..self.named.clone() };
        let statuses = statuses(ctx, &now).await?;
        let is_safe = |name: &MemberName| now.cluster.worst_harm(name) <= Some(HarmKind::Differs);
        let local = successor::in_leaders_site(&now, &statuses).filter(is_safe);
        let race = switchover::open_race(&now, None);
        let unaccepted = |name| Reverse(least_harm(self.args, check, std::slice::from_ref(name)));
        let best = race.iter().max_by_key(|name| (unaccepted(*name), successor::rank(&now.cluster, name)));
        let candidate = successor::for_slots(&now, &statuses).filter(is_safe);
        let candidate = candidate.or(best.filter(|_| !race.iter().all(is_safe)).cloned());
        let mut possible = candidate.clone().map_or(race, |name| vec![name]);
        possible.extend(local.clone().filter(|name| !possible.contains(name)));
        check.warn(ctx, &possible);
        match self.request_switchover(ctx, local.as_ref().or(candidate.as_ref())).await {
            // Only the leader knows all that can keep the local replica from taking over.
            Err(refusal) if local.is_some() => {
                ctx.console.print(format!("{refusal}; switching over to a synchronous standby instead"));
                self.read_unchanged_cluster(ctx).await?;
                self.request_switchover(ctx, candidate.as_ref()).await??;
            }
            result => result??,
        }
        self.read(ctx).await?.cluster.leader_name().cloned().ok_or_else(|| "the cluster has no leader".to_owned())
    }

    /// The outer error is a refusal, and the inner one a failed promotion.
    async fn request_switchover(
        &self,
        ctx: &mut Context,
        candidate: Option<&MemberName>,
    ) -> Result<Result<(), String>, String> {
        let (mut body, timeout) = (json!({"leader": self.leader.as_str()}), switchover::request_timeout(self.named));
        if let Some(candidate) = candidate {
            body["candidate"] = candidate.as_str().into();
        }
        let response = self.post(ctx, self.leader, routes::Switchover::request(&body).within(timeout)).await?;
        let outcome = switchover::outcome(ctx, self.named, &response, self.timeout(), switchover::switched_over).await;
        Ok(outcome.ok_or_else(|| refusal(self.leader, &response))?.map(|text| ctx.console.print_now(text)))
    }

    /// The leader removes a restarting standby from `/sync`, and lists it again one or two HA cycles after its return.
    async fn wait_for_synchronous_candidate(&self, ctx: &mut Context) -> Result<(), String> {
        if !self.named.mode().synchronous {
            return Ok(());
        }
        let timeout =
            Failure::Command(format!("after {} s, no synchronous standby can take over", self.timeout().as_secs()));
        let check = async |ctx: &mut Context, now: NamedCluster| {
            let has_candidate = self.has_synchronous_candidate(ctx, &now).await.map_err(Failure::Command)?;
            Ok(if has_candidate { Poll::Done(()) } else { Poll::Waiting(timeout.clone()) })
        };
        Follower::new(self.timeout()).until(ctx, self.named, check).await.map_err(reason)
    }

    async fn has_synchronous_candidate(&self, ctx: &Context, now: &NamedCluster) -> Result<bool, String> {
        let leader = self.status(ctx, self.leader).await?;
        self.check_unchanged(now)?;
        let sync = now.cluster.trusted_sync().map_err(|outdated| outdated.to_string())?;
        let rule = CandidateRule::among(&now.cluster, Some(sync));
        let mut candidates =
            now.cluster.members.iter().filter(|(name, key)| rule.obstacles_in_keys(name, key).next().is_none());
        Ok(candidates.any(|(name, _)| status::has_synchronous_standby(&leader, name)))
    }
}

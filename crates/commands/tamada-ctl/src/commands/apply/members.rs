//! Has every member try new parameters, and waits until the members use a stored configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::routes;
use tamada_config::dynamic::kept_slots;
use tamada_config::value_at;
use tamada_model::{Document, Member, MemberName, PermanentSlot};
use tamada_wire::parameters::{ParametersRequest, ParametersResponse, Progress};

use crate::commands::edit_config::parameters;
use crate::commands::hba::survey::NoStatus;
use crate::commands::reload::ttl;
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// On top of `ttl`, in which a member either reads `/config` or loses its key.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

async fn ask(
    ctx: &Context,
    name: &MemberName,
    member: &Member,
    body: &ParametersRequest,
) -> Result<ParametersResponse, NoStatus> {
    let request = routes::Parameters::request(body);
    Ok(ctx.ask(name, member, if body.proposed.is_some() { request } else { request.within(STATUS_TIMEOUT) }).await?)
}

/// The members' objections. If every check is needed, at least one member must have tried the parameters.
pub async fn try_parameters(ctx: &mut Context, named: &NamedCluster, after: &Document) -> Vec<String> {
    let before = named.config_in_force();
    let [old, new] = [&before, after].map(|config| value_at(config, "postgresql.recovery_conf"));
    let slots = kept_slots(&before);
    let adds_logical_slot =
        kept_slots(after).iter().any(|slot| matches!(slot.1, PermanentSlot::Logical { .. }) && !slots.contains(slot));
    if old == new && !adds_logical_slot && parameters::all(&before).eq(parameters::all(after)) {
        return Vec::new();
    }
    let request = ParametersRequest {
        parameters: parameters::changed(&before, after),
        proposed: Some(after.clone()),
        stored: None,
    };
    let members = &named.cluster.members;
    let responses = join_all(members.iter().map(|(name, member)| ask(ctx, name, member, &request))).await;
    let (mut objections, mut unchecked) = (BTreeMap::<String, Vec<&str>>::new(), Vec::new());
    for (name, response) in members.keys().zip(responses) {
        match response {
            Ok(ParametersResponse { unchecked: Some(cause), .. }) => {
                unchecked.push(format!("{name} cannot try a start: {cause}"));
            }
            Ok(ParametersResponse { warnings, .. }) => {
                warnings.into_iter().for_each(|text| objections.entry(text).or_default().push(name.as_str()));
            }
            Err(refusal @ NoStatus::Refused(_)) if ctx.needs_every_check() => return vec![format!("{name} {refusal}")],
            Err(cause) => unchecked.push(format!("{name} {cause}, and has not tried the parameters")),
        }
    }
    ctx.console.print_warnings(&unchecked);
    if unchecked.len() == members.len() {
        let untried = vec!["no member could try the parameters".to_owned()];
        if ctx.needs_every_check() {
            return untried;
        }
        ctx.console.print_warnings(untried);
    }
    objections.iter().map(|(text, names)| format!("on {}: {text}", names.join(", "))).collect()
}

#[derive(Default)]
pub struct Outcome {
    pub pending_restart: BTreeSet<String>,
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

/// Whether the member's status reflects the configuration that is stored `now`. `None` if it cannot confirm that.
pub async fn has_applied(ctx: &Context, now: &NamedCluster, name: &MemberName) -> Option<bool> {
    let member = now.cluster.member(name).filter(|member| member.agent.is_some())?;
    let response = ask(ctx, name, member, &progress_request(now)).await.ok()?;
    // With causes, it has reloaded and only waits for slots.
    Some(!matches!(response.progress?, Progress::Applying) || !response.warnings.is_empty())
}

fn progress_request(now: &NamedCluster) -> ParametersRequest {
    ParametersRequest { stored: Some(now.config_in_force()), ..ParametersRequest::default() }
}

/// Waits until each member uses the newest configuration, which `is_new` if this command has just stored it.
pub async fn await_applied(ctx: &mut Context, named: &NamedCluster, is_new: bool) -> Result<Outcome, Failure> {
    let mut reads = BTreeMap::<_, Vec<_>>::new();
    let check = async |ctx: &mut Context, now: NamedCluster| {
        let request = progress_request(&now);
        let responses =
            join_all(now.cluster.members.iter().map(|(name, member)| ask(ctx, name, member, &request))).await;
        let (mut outcome, mut waiting) = (Outcome::default(), Vec::new());
        let mut down: Vec<_> = now.cluster.lost_members().map(|(name, _)| name).collect();
        for ((name, member), response) in now.cluster.members.iter().zip(responses) {
            match response.map(|response| Some((response.progress?, response.warnings))) {
                Ok(Some((Progress::Applied { pending_restart, problems }, warnings))) => {
                    outcome.pending_restart.extend(pending_restart);
                    outcome.problems.extend(problems.iter().map(|text| format!("{name}: {text}")));
                    outcome.warnings.extend(warnings.iter().map(|text| format!("{name}: {text}")));
                }
                Ok(Some((Progress::Stopped, _))) => down.push(name),
                Ok(Some((Progress::Applying, causes))) if !causes.is_empty() => {
                    waiting.extend(causes.iter().map(|text| format!("{name}: {text}")));
                }
                Ok(Some((Progress::Applying, _))) => waiting.push(format!("{name} has not applied it")),
                Ok(None) | Err(NoStatus::TooOld) => {
                    let status = ctx.status_of(name, member).await;
                    // Such a member reads the change in its next HA cycle, and has reloaded by the one after that.
                    let reads = reads.entry(name.clone()).or_default();
                    reads.extend(status.as_ref().map(|status| status.dcs_last_seen.clone()));
                    reads.dedup();
                    waiting.extend((is_new && reads.len() < 3).then(|| format!("{name} has not read it")));
                    let pending = status.and_then(|status| status.pending_restart).unwrap_or_default();
                    outcome.pending_restart.extend(pending.into_keys());
                    outcome
                        .warnings
                        .push(format!("{name} {}, which cannot confirm the configuration", NoStatus::TooOld));
                }
                Err(cause) => waiting.push(format!("{name} {cause}")),
            }
        }
        outcome
            .warnings
            .extend(down.iter().map(|name| format!("{name} is down, and gets the configuration when it starts")));
        let lacks_leader = now.cluster.leader_name().is_none_or(|leader| down.contains(&leader));
        if lacks_leader && !kept_slots(&now.config_in_force()).is_empty() {
            waiting.push("no leader is running to confirm the slots".to_owned());
        }
        let poll = if waiting.is_empty() { Poll::Done } else { Poll::Incomplete };
        outcome.problems.extend(waiting);
        Ok(poll(outcome))
    };
    Follower::new(ttl(named) + APPLY_TIMEOUT).until(ctx, named, check).await
}

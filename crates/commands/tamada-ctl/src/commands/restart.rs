//! `restart`: restarts PostgreSQL on members, now or at a scheduled time, optionally under conditions.

mod rolling;

use std::time::Duration;

use serde_json::{Map, Value};
use tamada_api::client::Response;
use tamada_api::routes;
use tamada_model::{Member, MemberName, ScheduledRestart, units};
use tamada_wire::keys::parse_member;

use super::switchover::harm::Check;
use crate::cli::{ANY, Args, FORCE, PENDING, PG_VERSION, ROLLING, TIMEOUT};
use crate::clock::{self, When};
use crate::context::Context;
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::outcome::{self, Outcomes};
use crate::selection::{self, Clusters, Selection, choose_by_role, join_names};
pub use rolling::{check_ready, undisturbed_leader};

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The shutdown checkpoint may take long on slow disks. This time is added to the start timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(900);
const START_TIMEOUT: Duration = Duration::from_secs(300);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    if args.flag(ROLLING) {
        return rolling::run(ctx, args).await;
    }
    let Selection { clusters, members: mut chosen } = choose_by_role(ctx, args).await?;
    if args.flag(ANY) {
        chosen = pick_one(chosen);
    }
    let question = format!("When should the restart take place (e.g. {}) ", clock::in_an_hour());
    let when = When::ask(ctx, args, &question).await?;
    if when == When::Now && args.flag(PENDING) {
        chosen = pending(ctx, &clusters, chosen).await?;
    }
    for name in &chosen {
        check_harm(ctx, args, clusters.of(name), name).await?;
    }
    confirm(ctx, args, &chosen, &when).await?;
    let version = ask_version(ctx, args).await?;
    if when != When::Now && chosen.iter().any(|name| clusters.of(name).mode().pause) {
        return Err(Failure::command("Can't schedule restart in the paused state"));
    }
    if ctx.is_strict() {
        for name in std::mem::take(&mut chosen) {
            if !is_scheduled(ctx, &name, clusters.member(&name), args, &when, &version).await {
                chosen.push(name);
            }
        }
        if chosen.is_empty() {
            return Err(Failure::Already("No member needs another restart".to_owned()));
        }
    }
    let body = body(args, &when, version);
    restart_each(ctx, args, &clusters, &chosen, &body).await
}

/// Those of the members that have a pending restart.
async fn pending(
    ctx: &mut Context,
    clusters: &Clusters,
    mut names: Vec<MemberName>,
) -> Result<Vec<MemberName>, Failure> {
    // Right after `edit-config`, the member keys do not show the pending restart yet.
    if ctx.is_strict() {
        match super::reload::settled(ctx, clusters, &names).await {
            Ok(settled) => {
                names.retain(|name| settled[name].pending_restart.is_some());
                return Ok(names);
            }
            Err(Failure::Command(cause)) if !ctx.needs_every_check() => {
                ctx.console.print_warnings([format!("{cause}; the member keys decide what is pending")]);
            }
            Err(failure) => return Err(failure),
        }
    }
    names.retain(|name| clusters.member(name).pending_restart);
    Ok(names)
}

/// Refuses a restart after which a working database would not run. `patronictl` only warns.
async fn check_harm(ctx: &mut Context, args: &Args, named: &NamedCluster, name: &MemberName) -> Result<(), Failure> {
    // The key shows a change only after an HA cycle, so an agent that has the check is asked in any case.
    let may_refuse = !ctx.is_patronictl();
    if !named.cluster.member(name).is_some_and(|key| key.pending_restart || may_refuse && key.agent.is_some()) {
        return Ok(());
    }
    let alone = std::slice::from_ref(name);
    let check = Check::fresh(ctx, &named.cluster, alone).await;
    if may_refuse && check.is_serving(name) {
        rolling::check_restarts(ctx, args, &check, alone)
            .map_err(|harm| Failure::Command(format!("No member was restarted: {harm}")))?;
    }
    ctx.console.print_warnings(check.cluster.harm_of_restart(name).map(|harm| format!("{name} {harm}")));
    Ok(())
}

/// Whether the member has this very restart scheduled. Its key may still show one that was cancelled.
async fn is_scheduled(
    ctx: &Context,
    name: &MemberName,
    member: &Member,
    args: &Args,
    when: &When,
    version: &str,
) -> bool {
    let When::At(moment) = when else { return false };
    let Ok(status) = ctx.call(name, member, routes::Status::request().within(STATUS_TIMEOUT)).await else {
        return false;
    };
    let Some(ScheduledRestart { schedule, conditions, .. }) = parse_member(&status.body).scheduled_restart else {
        return false;
    };
    let timeout = args.text(TIMEOUT).and_then(|text| units::integer(text, Some("s")));
    schedule.at == moment.schedule().at
        && conditions.role.is_none()
        && conditions.postgres_version.as_deref().unwrap_or_default() == version
        && conditions.restart_pending.is_some() == args.flag(PENDING)
        && conditions.timeout_seconds.map(i128::from) == timeout.map(i128::from)
}

/// The clock's microseconds are random enough for this.
fn pick_one(mut members: Vec<MemberName>) -> Vec<MemberName> {
    let random = std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.subsec_micros()) as usize;
    let at = random % members.len().max(1);
    members.drain(..).skip(at).take(1).collect()
}

async fn confirm(ctx: &mut Context, args: &Args, chosen: &[MemberName], when: &When) -> Result<(), Failure> {
    let members = join_names(chosen);
    let (question, refusal) = match when {
        When::Now => (format!("Are you sure you want to restart members {members}?"), "Aborted restart"),
        When::At(_) if args.flag(PENDING) => (
            "The nodes needing a restart will be identified at the scheduled time, and might be different from the ones \
             showing pending restart right now. Is this fine?"
                .to_owned(),
            "Aborted scheduled restart",
        ),
        When::At(moment) => {
            let at = moment.iso().replacen('T', " ", 1);
            let question = format!("Are you sure you want to schedule restart of members {members} at {at}?");
            (question, "Aborted scheduled restart")
        }
    };
    selection::confirm(ctx, args, &question, refusal).await
}

/// An empty result means no version condition.
async fn ask_version(ctx: &mut Context, args: &Args) -> Result<String, Failure> {
    let version = match args.text(PG_VERSION) {
        Some(version) => version.to_owned(),
        None if args.flag(FORCE) => String::new(),
        None => {
            let question = "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2) ";
            ctx.console.prompt_or(question, "").await?
        }
    };
    check_version(&version).map(|()| version)
}

/// The same check as in the REST API.
fn check_version(version: &str) -> Result<(), Failure> {
    if version.is_empty() {
        return Ok(());
    }
    let parts: Option<Vec<i64>> = version.split('.').map(|part| part.trim().parse().ok()).collect();
    match parts.as_deref() {
        None => Err(Failure::Command(format!("Invalid PostgreSQL version: {version}"))),
        Some([_, _, _]) => Ok(()),
        Some([major, _]) if *major >= 10 => Ok(()),
        Some(_) => {
            Err(Failure::Command(format!("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {version}")))
        }
    }
}

fn body(args: &Args, when: &When, version: String) -> Value {
    let mut body = Map::new();
    if args.flag(PENDING) {
        body.insert("restart_pending".into(), true.into());
    }
    if !version.is_empty() {
        body.insert("postgres_version".into(), version.into());
    }
    if let Some(at) = when.iso() {
        body.insert("schedule".into(), at.into());
    }
    if let Some(timeout) = args.text(TIMEOUT) {
        body.insert("timeout".into(), timeout.into());
    }
    Value::Object(body)
}

/// Immediate restarts stop at the first failure: its cause, such as a bad parameter, would stop the other servers too.
async fn restart_each(
    ctx: &mut Context,
    args: &Args,
    clusters: &Clusters,
    chosen: &[MemberName],
    body: &Value,
) -> Result<(), Failure> {
    let scheduled = body.get("schedule").is_some();
    let mut outcomes = Outcomes::of("restart");
    for (position, name) in chosen.iter().enumerate() {
        let member = clusters.member(name);
        if scheduled && replaces_schedule(ctx, args, name, member).await? {
            cancel_scheduled_restart(ctx, member, name).await;
        }
        let request = routes::Restart::request(body).within(request_timeout(args, clusters.of(name)));
        let result = ctx.call_slow(&clusters.of(name).scope, name, member, request).await;
        let response = outcomes.record(&mut ctx.console, name, result);
        if let Some(response) = &response {
            match response.status {
                200 => {
                    ctx.console.print(format_args!("Success: restart on member {name}"));
                    for warning in outcome::warnings(response) {
                        ctx.console.print_error(&format!("Warning: {name}: {warning}"));
                        ctx.fail_if_strict(format!("{name}: {warning}"));
                    }
                }
                202 => ctx.console.print(format_args!("Success: restart scheduled on member {name}")),
                409 => ctx
                    .console
                    .print_failure(format_args!("Failed: another restart is already scheduled on member {name}")),
                _ if outcome::is_skipped(response) && (ctx.is_strict() || ctx.console.report.is_json) => {
                    ctx.console.print(format_args!("Member {name} needs no restart"));
                }
                _ => outcomes.print_failure(&mut ctx.console, name, response),
            }
        }
        ctx.console.flush();
        if scheduled || response.as_ref().is_some_and(restarted_or_skipped) {
            continue;
        }
        return match &chosen[position + 1..] {
            [] => outcomes.finish().and(Err(Failure::Reported)),
            remaining => Err(Failure::Command(format!(
                "Stopped because the restart of {name} failed. Members not restarted: {}",
                join_names(remaining)
            ))),
        };
    }
    outcomes.finish()
}

fn restarted_or_skipped(response: &Response) -> bool {
    matches!(response.status, 200 | 202) || outcome::is_skipped(response)
}

/// Whether a new schedule replaces the member's present one. `patronictl` does not ask, and needs `--force` for that.
async fn replaces_schedule(
    ctx: &mut Context,
    args: &Args,
    name: &MemberName,
    member: &Member,
) -> Result<bool, Failure> {
    let has_schedule = member.scheduled_restart.is_some();
    if args.flag(FORCE) {
        return Ok(has_schedule || ctx.is_strict());
    }
    let question = format!("Replace the restart that is scheduled on {name}?");
    Ok(has_schedule && !ctx.is_patronictl() && ctx.console.confirm(&question).await?)
}

/// Cancels the old schedule before a new one is set. Prints only failures.
async fn cancel_scheduled_restart(ctx: &mut Context, member: &Member, name: &MemberName) {
    let mut outcomes = Outcomes::of("flush scheduled restart");
    let result = ctx.call(name, member, routes::CancelRestart::request()).await;
    match outcomes.record(&mut ctx.console, name, result) {
        Some(response) if response.status == 404 && ctx.is_strict() => {}
        Some(response) if response.status != 200 => outcomes.print_failure(&mut ctx.console, name, &response),
        Some(_) | None => {}
    }
}

/// The member responds only when PostgreSQL is up again or has failed to start.
fn request_timeout(args: &Args, named: &NamedCluster) -> Duration {
    start_timeout(args, named).saturating_add(STOP_TIMEOUT)
}

fn start_timeout(args: &Args, named: &NamedCluster) -> Duration {
    let configured = || named.config_in_force().get("primary_start_timeout").and_then(Value::as_u64);
    let wanted = args.text(TIMEOUT).and_then(|text| units::integer(text, Some("s")));
    let wanted = wanted.and_then(|seconds| u64::try_from(seconds).ok()).or_else(configured);
    wanted.map_or(START_TIMEOUT, Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_two_parts_since_ten_and_three_before() {
        for fine in ["", "16.4", " 16.4 ", "9.6.24", "10.1.2"] {
            assert!(check_version(fine).is_ok(), "{fine}");
        }
        for bad in ["sixteen", "16", "9.6", "16.", "16.4beta", "9.6.24.1", "-1.2"] {
            assert!(check_version(bad).is_err(), "{bad}");
        }
    }
}

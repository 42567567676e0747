//! `pooler add`, `pooler remove` and `pooler list`: the application hosts' PgBouncers in the dynamic configuration.
//!
//! One write is the whole change. The command then waits for the members' reports, so it can be killed and repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tamada_api::client::RouteError;
use tamada_api::routes;
use tamada_config::dynamic;
use tamada_config::pooler::{self, POOLERS, Pooler};
use tamada_dcs::Change;
use tamada_diagnose::doctor::Code;
use tamada_model::{Cluster, Member, MemberName};
use tamada_wire::diagnostics::{PoolerStatus, Problem};

use super::{config_key, hba};
use crate::cli::{Args, CLUSTER, NAME, POOLER};
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::format::{EmptyCells, Format, Sheet};
use crate::members::NamedCluster;
use crate::selection::join_names;

/// For the members to read the change, and for the leader to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn add(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let Some((name, address)) = args.text(POOLER).and_then(|text| text.split_once('=')) else {
        let hint = "give both as for `tamada init client`, such as app1=10.0.0.5:6432";
        return Err(Failure::command("The pooler needs a name and an address").with_hints([hint.to_owned()]));
    };
    let new = Pooler::new(name, address).map_err(|error| Failure::Command(format!("Cannot add it: {error}")))?;
    let (address, remove) = (new.address(), ctx.bare_command(args, "pooler remove"));
    let cluster = args.text(CLUSTER).map(|cluster| format!("{cluster} ")).unwrap_or_default();
    let named = store(ctx, args, name, |poolers| {
        match poolers.iter().find(|other| other.name != name && other.address() == address) {
            Some(Pooler { name: other, .. }) => {
                let hint = format!("if that name is wrong, first run `{remove} {cluster}{other}`");
                Err(Failure::Command(format!("{address} is already registered as {other}")).with_hints([hint]))
            }
            None => Ok((!poolers.contains(&new)).then(|| json!(address))),
        }
    })
    .await?;
    ctx.console.print_error(tamada_config::pooler::CAUTION);
    ctx.console.print(format_args!("The pooler {name} at {address} is registered."));
    let (_, reports) = await_reports(ctx, &named, |_, reports| reports.obstacles(&new).is_empty()).await?;
    reports.warn(ctx, "it may not pause the pooler as the leader");
    if let Some((_, Problem { message, hint, .. })) = reports.problems(&new).find(|(_, problem)| is_advice(problem)) {
        ctx.console.print_error(&format!("Warning: {message}\nHint: {hint}"));
    }
    let obstacles = reports.obstacles(&new);
    if !obstacles.is_empty() {
        let again = "Repeat this command to check again, or take the pooler out with `pooler remove`.";
        return Err(Failure::Command(format!("It does not work yet.\n{}\n{again}", obstacles.join("\n"))));
    }
    ctx.console.print(format_args!("It looks users up, and {} can pause it.", join_names(reports.members())));
    Ok(())
}

pub async fn remove(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let name = args.text(NAME).unwrap_or_default();
    let before = hba::read(ctx, args).await?;
    // An invalid entry can be removed too, and a role can outlast the entry.
    let is_stored = before.config_in_force().get(POOLERS).is_some_and(|poolers| poolers.get(name).is_some());
    if !is_stored
        && let reports = Reports::take(ctx, &before.cluster).await
        && reports.of(name).next().is_none()
    {
        let has_reported = reports.members().any(|member| Some(member) == before.cluster.leader_name());
        if !has_reported && before.cluster.leader_member().is_none_or(|leader| leader.agent.is_some()) {
            ctx.fail_if_strict(format!("No leader has confirmed that the role of the pooler {name} is gone"));
        }
        let hint = format!("`{}` shows the poolers", ctx.ctl(&before).bare("pooler list"));
        return Err(Failure::Already(format!("There is no pooler {name}")).with_hints([hint]));
    }
    let named = store(ctx, args, name, |_| Ok(is_stored.then_some(Value::Null))).await?;
    let is_gone = |named: &NamedCluster, reports: &Reports| {
        reports.of(name).next().is_none() && reports.members().any(|member| Some(member) == named.cluster.leader_name())
    };
    let (named, reports) = await_reports(ctx, &named, is_gone).await?;
    if !is_gone(&named, &reports) {
        reports.warn(ctx, "it has not confirmed the removal");
        let problems = reports.of(name).flat_map(|(member, status)| status.problems.iter().map(move |it| (member, it)));
        let message =
            format!("The pooler {name} is no longer registered, but no leader has confirmed that its role is gone");
        return Err(Failure::Command([vec![message], describe(problems)].concat().join("\n")));
    }
    ctx.console
        .print(format_args!("Removed the pooler {name}. It can no longer look users up, so it admits no new client."));
    Ok(())
}

pub async fn list(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = hba::read(ctx, args).await?;
    let (poolers, reports) = (registered(&named.cluster), Reports::take(ctx, &named.cluster).await);
    let row = |pooler: &Pooler| {
        let version = reports.of(&pooler.name).find_map(|(_, status)| status.version.as_deref());
        let codes: BTreeSet<_> = reports.problems(pooler).map(|(_, problem)| problem.code.text()).collect();
        let state = match (codes.is_empty(), reports.obstacles(pooler).is_empty()) {
            (true, true) => "ok".to_owned(),
            (true, false) => "unknown".to_owned(),
            (false, _) => Vec::from_iter(codes).join(", "),
        };
        vec![json!(pooler.name), json!(pooler.address()), json!(version.unwrap_or_default()), json!(state)]
    };
    let (columns, rows) = (vec!["Name", "Address", "Version", "State"], poolers.iter().map(row).collect());
    Sheet { title: None, columns, rows, empty: EmptyCells::Kept }.print(&mut ctx.console, Format::from_args(args));
    if !poolers.is_empty() {
        reports.warn(ctx, "its view is missing");
    }
    Ok(())
}

/// What the members have found out about prepared statements in the poolers on one port.
pub enum PreparedStatements {
    Work,
    FailOn(Vec<String>),
    UnknownOn(Vec<String>),
}

impl PreparedStatements {
    /// For each port that a registered pooler has.
    pub async fn request(ctx: &Context, cluster: &Cluster) -> BTreeMap<u16, Self> {
        let poolers = registered(cluster);
        if poolers.is_empty() {
            return BTreeMap::new();
        }
        let reports = Reports::take(ctx, cluster).await;
        let on_port = |port| {
            let names = |is_meant: &dyn Fn(&Pooler) -> bool| {
                let meant = poolers.iter().filter(|it| it.port == port && is_meant(it));
                Some(Vec::from_iter(meant.map(|it| it.name.clone()))).filter(|names| !names.is_empty())
            };
            let failing = names(&|pooler| reports.problems(pooler).any(|(_, problem)| is_advice(problem)));
            let unknown = names(&|pooler| reports.current(pooler).all(|(_, status)| status.version.is_none()));
            failing.map(Self::FailOn).or(unknown.map(Self::UnknownOn)).unwrap_or(Self::Work)
        };
        poolers.iter().map(|pooler| (pooler.port, on_port(pooler.port))).collect()
    }
}

fn registered(cluster: &Cluster) -> Vec<Pooler> {
    let config = cluster.config.as_ref().map(|config| dynamic::in_force(&config.value)).unwrap_or_default();
    pooler::registered(&config, &mut Vec::new())
}

/// `entry` gets the registered poolers, and returns the new value for `name`, or `None` if nothing is to be written.
async fn store(
    ctx: &mut Context,
    args: &Args,
    name: &str,
    entry: impl Fn(&[Pooler]) -> Result<Option<Value>, Failure>,
) -> Result<NamedCluster, Failure> {
    let named = hba::read(ctx, args).await?;
    let plan = async |_: &Context, now: &NamedCluster| {
        let value = entry(&registered(&now.cluster))?;
        Ok(value.map_or(Change::Keep(()), |value| Change::Write(json!({POOLERS: {name: value}}), ())))
    };
    config_key::patch(ctx, &named, config_key::edited_concurrently(), plan).await.map(|()| named)
}

/// Returns the last reports, also after the timeout.
async fn await_reports(
    ctx: &mut Context,
    named: &NamedCluster,
    are_final: impl Fn(&NamedCluster, &Reports) -> bool,
) -> Result<(NamedCluster, Reports), Failure> {
    ctx.if_interrupted = Some(Failure::command("Stopped waiting; the change is stored, and the members will apply it"));
    let check = async |ctx: &mut Context, now: NamedCluster| {
        let reports = Reports::take(ctx, &now.cluster).await;
        Ok(if are_final(&now, &reports) { Poll::Done((now, reports)) } else { Poll::Incomplete((now, reports)) })
    };
    Follower::new(APPLY_TIMEOUT).until(ctx, named, check).await
}

/// Such a pooler works for the drivers that prepare no statements.
fn is_advice(problem: &Problem) -> bool {
    problem.code == Code::PgBouncerPreparedStatements
}

/// Each different problem once, with the members that have it.
fn describe<'a>(problems: impl Iterator<Item = (&'a MemberName, &'a Problem)>) -> Vec<String> {
    let mut grouped: Vec<(&Problem, Vec<MemberName>)> = Vec::new();
    for (member, problem) in problems {
        match grouped.iter_mut().find(|(earlier, _)| *earlier == problem) {
            Some((_, members)) => members.push(member.clone()),
            None => grouped.push((problem, vec![member.clone()])),
        }
    }
    let text = |(Problem { message, hint, .. }, members): (&Problem, Vec<MemberName>)| {
        format!("{}: {message}\nHint: {hint}", join_names(&members))
    };
    grouped.into_iter().map(text).collect()
}

/// Each running member's poolers, or why they are unknown.
struct Reports(Vec<(MemberName, Result<Vec<PoolerStatus>, String>)>);

impl Reports {
    async fn take(ctx: &Context, cluster: &Cluster) -> Self {
        let members = &cluster.members;
        let responses = join_all(members.iter().map(|(name, member)| Self::request(ctx, name, member))).await;
        Self(members.keys().cloned().zip(responses).collect())
    }

    async fn request(ctx: &Context, name: &MemberName, member: &Member) -> Result<Vec<PoolerStatus>, String> {
        let facts = ctx.ask(name, member, routes::Diagnostics::request()).await;
        if let Err(RouteError::NoResponse(error)) = facts {
            return Err(format!("does not respond ({error})"));
        }
        facts.ok().and_then(|facts| facts.routing?.poolers).ok_or_else(|| "runs Patroni or an older Tamada".to_owned())
    }

    /// Those that have reported.
    fn members(&self) -> impl Iterator<Item = &MemberName> {
        self.0.iter().filter(|(_, poolers)| poolers.is_ok()).map(|(member, _)| member)
    }

    fn of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a MemberName, &'a PoolerStatus)> {
        let statuses = self.0.iter().flat_map(|(member, poolers)| poolers.iter().flatten().map(move |it| (member, it)));
        statuses.filter(move |(_, status)| status.name == name)
    }

    /// A member that has not read the last change reports on another address.
    fn current<'a>(&'a self, pooler: &'a Pooler) -> impl Iterator<Item = (&'a MemberName, &'a PoolerStatus)> {
        self.of(&pooler.name).filter(|(_, status)| status.address == Some(pooler.address()))
    }

    fn problems<'a>(&'a self, pooler: &'a Pooler) -> impl Iterator<Item = (&'a MemberName, &'a Problem)> {
        self.current(pooler).flat_map(|(member, status)| status.problems.iter().map(move |problem| (member, problem)))
    }

    /// Why the pooler is not known to work.
    fn obstacles(&self, pooler: &Pooler) -> Vec<String> {
        let mut obstacles = describe(self.problems(pooler).filter(|(_, problem)| !is_advice(problem)));
        let behind = self.members().filter(|member| self.current(pooler).all(|(other, _)| other != *member));
        obstacles.extend(behind.map(|member| format!("{member} has not read the registration")));
        obstacles.extend(self.members().next().is_none().then(|| "No member has tried it.".to_owned()));
        obstacles
    }

    fn warn(&self, ctx: &mut Context, consequence: &str) {
        for (member, poolers) in &self.0 {
            if let Err(reason) = poolers {
                ctx.console.print_error(&format!("Warning: {member} {reason}, so {consequence}"));
            }
        }
    }
}

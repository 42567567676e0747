//! `why`: prints what each member is doing, since when, the cause, and what would help.

mod screen;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_api::client::member::endpoint;
use tamada_config::yaml;
use tamada_diagnose::dcs_hint;
use tamada_diagnose::why::{Problem, Survey, infer};
use tamada_model::{MemberName, Severity, Wall, rough_duration};
use tamada_wire::events::Kind;
use tamada_wire::json;
use tamada_wire::rest::MemberWhy;
use tamada_wire::time;

use crate::cli::{ALL, Args, CLUSTER, MEMBERS, URL};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::{first_line, formation, wrap};

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    if let Some(url) = args.text(URL).filter(|url| endpoint(url, "").is_none()) {
        return Err(Failure::Command(format!("--url {url} is not a URL such as http://db1:8008")));
    }
    let (mut documents, mut paragraphs, mut has_members) = (Vec::new(), Vec::new(), false);
    for (group, wanted) in members_by_group(ctx, args, &scope).await? {
        let (target, url, width) = (ctx.target(&scope, group)?, args.text(URL), ctx.console.width());
        let observed = first_line::observe(&target, url, width.filter(|_| Format::from_args(args).is_table()));
        let (survey, observed) = tokio::join!(Survey::take(&target, &wanted, url), observed);
        let availability = observed.and_then(|observed| observed.availability());
        if let Err(error) = &survey.dcs {
            ctx.setup.record_failure(error);
        }
        let mut members = infer::members(&survey, &wanted).map_err(Failure::Command)?;
        let mut problem = infer::problem(&survey, &ctx.prog, dcs_hint::THIS_COMMAND);
        if let Some((group, cluster)) = group.zip(survey.cluster()) {
            problem = formation::foreign_data(ctx, &scope, group, cluster).await.or(problem);
        }
        let (summary, problem) = (summary(&survey, group, &members), problem.as_ref());
        let brief = width.filter(|_| wanted.is_empty() && !args.flag(ALL));
        let is_at_risk = availability.as_ref().is_some_and(|it| it.severity > Severity::Note);
        let mut brief = brief.map(|width| screen::text(&summary, &survey, problem, &members, is_at_risk, width));
        if let Some((text, false)) = brief.as_mut().filter(|_| group.is_none() && !is_at_risk) {
            text.extend(
                open_problems(ctx, args, &scope).await.map(|line| format!("\n\n{}", paragraph(&line, &[], width))),
            );
        }
        infer::add_lost_voters(&survey, &mut members);
        documents.push(formation::with_group(document(&survey, problem, &members), group));
        let first = first_line::text(availability.as_ref(), group, width);
        paragraphs.push(first + &brief.map_or_else(|| in_full(&summary, problem, &members, width), |(text, _)| text));
        has_members |= !members.is_empty();
    }
    let document = match ctx.covers_all_groups(args) {
        true => json!({"cluster": scope, "groups": documents}),
        false => documents.pop().unwrap_or_default(),
    };
    ctx.console.print(match Format::from_args(args) {
        Format::Json => json::spaced(&document),
        Format::Yaml => yaml::dump(&document),
        Format::Pretty | Format::Topology | Format::Tsv => paragraphs.join("\n\n"),
    });
    if has_members { Ok(()) } else { Err(Failure::Reported) }
}

/// What no member's diagnosis covers, for a screen that would look healthy.
async fn open_problems(ctx: &mut Context, args: &Args, scope: &str) -> Option<String> {
    let list = super::events::read(ctx, args).await.ok()?;
    let grave = list.open().filter(|event| event.kind == Kind::ArchivingFails || event.severity().text() == "critical");
    let kinds = Vec::from_iter(BTreeSet::from_iter(grave.map(|event| event.kind.to_string()))).join(", ");
    (!kinds.is_empty()).then(|| format!("Open problems: {kinds}; see tamadactl doctor {scope}"))
}

/// The groups to show, each with its share of the named members.
async fn members_by_group(
    ctx: &mut Context,
    args: &Args,
    scope: &str,
) -> Result<Vec<(Option<i64>, Vec<String>)>, Failure> {
    let wanted = args.texts(MEMBERS);
    let groups = match args.text(URL) {
        Some(_) => vec![ctx.group(args)?],
        None => formation::groups_to_diagnose(ctx, args, scope).await?,
    };
    if wanted.is_empty() || groups.len() == 1 {
        return Ok(groups.into_iter().map(|group| (group, wanted.to_vec())).collect());
    }
    let mut shares = Vec::new();
    for group in groups {
        let cluster = ctx.read(scope, group).await?.cluster;
        let has = |name: MemberName| {
            cluster.member(&name).is_some() || cluster.absent_members().any(|slot| name.slot_name() == slot)
        };
        let share: Vec<_> = wanted.iter().filter(|name| has(name.as_str().into())).cloned().collect();
        shares.extend((!share.is_empty()).then_some((group, share)));
    }
    match wanted.iter().find(|name| shares.iter().all(|(_, share)| !share.contains(name))) {
        Some(name) => Err(Failure::Command(format!("No Citus group of {scope} has a member {name}"))),
        None => Ok(shares),
    }
}

fn document(survey: &Survey, problem: Option<&Problem>, members: &[MemberWhy]) -> Value {
    let problem =
        problem.map(|Problem { code, cause, hint }| json!({"code": code.text(), "cause": cause, "hint": hint}));
    json!({
        "cluster": survey.scope,
        "leader": survey.cluster().and_then(|cluster| cluster.leader_name()).map(|leader| leader.as_str()),
        "paused": survey.dcs.as_ref().ok().map(|named| named.mode().pause),
        "problem": problem,
        "members": members,
    })
}

fn summary(survey: &Survey, group: Option<i64>, members: &[MemberWhy]) -> String {
    let mut text = format!("Cluster {}: ", formation::label(&survey.scope, group));
    match &survey.dcs {
        Ok(named) => {
            text += &named.cluster.leader_name().map_or("no leader".into(), |leader| format!("the leader is {leader}"));
            if named.mode().pause {
                // The DCS does not record when a key was written, so the agent that has run longest knows best.
                let since = members.iter().filter_map(|member| member.paused_since).min_by_key(|at| at.micros());
                let since = since.map(|since| format!(" since {} or earlier", local_time(since))).unwrap_or_default();
                text += &format!("; paused{since}, so there is no automatic failover");
            } else if named.cluster.fast_failover_obstacle().is_none() {
                text += "; fast failover is in force";
            }
        }
        Err(_) => text += "the leader is unknown",
    }
    text
}

/// A paragraph for the cluster, and one for each member. It is wrapped only on a terminal.
fn in_full(summary: &str, problem: Option<&Problem>, members: &[MemberWhy], width: Option<usize>) -> String {
    let of_members = members.iter().map(|member| paragraph(&heading(member, true), &details(member, true), width));
    Vec::from_iter([paragraph(summary, &of_problem(problem), width)].into_iter().chain(of_members)).join("\n\n")
}

/// A label and its text.
type Row = (&'static str, String);

fn paragraph(heading: &str, rows: &[Row], width: Option<usize>) -> String {
    let line = |label: &str, text: &str| match width {
        Some(width) => wrap::labelled(label, text, width),
        None => format!("{label}{text}"),
    };
    let rows = rows.iter().map(|(label, text)| line(&format!("  {label:<7} "), text));
    Vec::from_iter([line("", heading)].into_iter().chain(rows)).join("\n")
}

fn of_problem(problem: Option<&Problem>) -> Vec<Row> {
    let rows =
        |Problem { code, cause, hint }: &Problem| [("Why:", format!("{cause} [{code}]")), ("Hint:", hint.clone())];
    problem.into_iter().flat_map(rows).collect()
}

fn heading(member: &MemberWhy, with_date: bool) -> String {
    let mut text = member.name.clone();
    let facts: Vec<&str> = member.role.iter().chain(&member.state).map(String::as_str).collect();
    if !facts.is_empty() {
        text += &format!(" ({})", facts.join(", "));
    }
    text += &format!(": {}", member.code.text());
    if let Some((since, seconds)) = member.since.zip(member.seconds) {
        text += &format!(" for {}", rough_duration(Duration::from_secs(seconds)));
        text.extend(with_date.then(|| format!(", since {}", local_time(since))));
    }
    text
}

fn details(member: &MemberWhy, with_status: bool) -> Vec<Row> {
    let rows = [
        ("Status:", member.status.clone().filter(|_| with_status)),
        ("Copy:", member.progress.as_ref().map(ToString::to_string)),
        ("Why:", member.cause.clone()),
        ("Hint:", member.hint.clone()),
    ];
    rows.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
}

fn local_time(at: Wall) -> String {
    time::local(at).format("%Y-%m-%d %H:%M:%S")
}

#[cfg(test)]
mod tests {
    use tamada_model::Progress;
    use tamada_wire::rest::WhyDocument;

    use super::*;

    #[test]
    fn the_progress_in_a_response_is_printed() {
        let elapsed = Duration::from_secs(200);
        let progress = Some(Progress { program: "pg_basebackup".into(), bytes: None, percent: Some(42), elapsed });
        let member = MemberWhy { progress, ..MemberWhy::new("b", tamada_model::Code::Cloning) };
        let body = json!(WhyDocument { member, scope: "test".into(), members: [].into(), checks_dcs: false });
        let received = WhyDocument::parse(&body).unwrap();
        let text = paragraph(&heading(&received.member, true), &details(&received.member, true), None);
        assert_eq!(text, "b: cloning\n  Copy:   pg_basebackup: 42%, 0:03:20 elapsed");
    }
}

//! `hba add`, `hba remove` and `hba list`: the rules in `postgresql.pg_hba` of the dynamic configuration.
//!
//! Every member checks the new list, a compare-and-swap writes it, and the command waits until it is loaded.

pub mod migrate;
pub(super) mod survey;

use std::cell::Cell;
use std::collections::BTreeSet;

use serde_json::{Value, json};
use tamada_config::dynamic::in_force;
use tamada_dcs::Change;
use tamada_diagnose::doctor::{BYPASS_HINT, Bypassed};
use tamada_model::document::scalar_text;
use tamada_model::{Action, Ctl, Document};
use tamada_pg_client::hba::line::LineError;
use tamada_pg_client::hba::members::Hosts;
use tamada_pg_client::hba::order::Shadow;
use tamada_pg_client::hba::{line, members, order, subnets};

use super::config_key::{self, edited_concurrently};
use crate::cli::{Args, BEFORE, RULE};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet};
use crate::members::NamedCluster;
use survey::Survey;

enum Edit<'a> {
    Add { rule: &'a str, before: Option<i64> },
    Remove(&'a str),
}

pub async fn add(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let rule = args.text(RULE).unwrap_or_default();
    line::check(rule).map_err(|error| {
        let hint = "keep a list with such a rule in postgresql.pg_hba of each member's file";
        Failure::Command(format!("Cannot add this line: {error}"))
            .with_hints((error == LineError::Secret).then(|| hint.to_owned()))
    })?;
    change(ctx, args, &Edit::Add { rule: rule.trim(), before: args.integer(BEFORE) }).await
}

pub async fn remove(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    change(ctx, args, &Edit::Remove(args.text(RULE).unwrap_or_default())).await
}

pub async fn list(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let named = read(ctx, args).await?;
    let survey = Survey::take(ctx, &named, None).await;
    let lines = match configured(&named.config_in_force()) {
        Some(lines) => lines,
        None => {
            let (name, rules) = survey.rules().next().ok_or_else(survey::no_rules)?;
            ctx.console.print_warnings([format!(
                "the dynamic configuration has no postgresql.pg_hba; these are the rules of {name}"
            )]);
            rules.clone()
        }
    };
    let hosts = members::hosts(&named.cluster);
    let row = |(index, text): (usize, &String)| {
        let whole = order::shadows(&lines, index, &hosts).into_iter().find(|(_, shadow)| *shadow == Shadow::Whole);
        let note = whole.map(|(by, _)| format!("shadowed by rule {}", by + 1)).unwrap_or_default();
        vec![json!(index + 1), json!(line::masked(text).replace(char::is_control, " ")), json!(note)]
    };
    let rows = lines.iter().enumerate().map(row).collect();
    let sheet = Sheet { title: None, columns: vec!["Number", "Rule", "Note"], rows, empty: EmptyCells::Kept };
    sheet.print(&mut ctx.console, Format::from_args(args));
    ctx.console.print_warnings(survey.overrides().chain(survey.problems()));
    Ok(())
}

/// For `edit-config`, which checks no rule, so that it can repair a list that has locked the agents out.
pub async fn warn_about_edit(ctx: &mut Context, named: &NamedCluster, after: &Document) {
    let before = configured(&named.config_in_force());
    let Some(lines) = configured(&in_force(after)).filter(|lines| Some(lines) != before.as_ref()) else { return };
    let survey = Survey::take(ctx, named, None).await;
    ctx.console.print_warnings(survey.overrides());
    if lines.iter().any(|text| line::has_secret(text)) {
        ctx.console.print_warnings([format!("postgresql.pg_hba: {}", LineError::Secret)]);
    }
}

pub(super) async fn read(ctx: &mut Context, args: &Args) -> Result<NamedCluster, Failure> {
    let named = ctx.read_one(args).await?;
    match named.cluster.config {
        Some(_) => Ok(named),
        None => Err(crate::formation::no_config_key(&named)),
    }
}

/// The lines of `postgresql.pg_hba`. The agents do not apply a list without rules, so it counts as none.
pub fn configured(config: &Document) -> Option<Vec<String>> {
    list_at(config, "pg_hba")
}

fn list_at(config: &Document, key: &str) -> Option<Vec<String>> {
    let entries: Vec<String> = match config.get("postgresql")?.get(key)? {
        Value::Array(items) => items.iter().map(scalar_text).collect(),
        other => vec![other.as_str()?.to_owned()],
    };
    (!line::rules(&entries).is_empty()).then(|| line::split(&entries))
}

async fn change(ctx: &mut Context, args: &Args, edit: &Edit<'_>) -> Result<(), Failure> {
    let (named, is_repeated) = (read(ctx, args).await?, Cell::new(false));
    let stored = config_key::patch(ctx, &named, edited_concurrently(), async |ctx, now| {
        // After another edit, a number may mean another rule.
        if is_repeated.replace(true) && matches!(edit, Edit::Add { before: Some(_), .. }) {
            return Err(edited_concurrently());
        }
        plan(ctx, now, edit).await
    });
    let stored = stored.await;
    // An earlier run may have stored the removal, and failed while it waited.
    if ctx.is_strict() && matches!(stored, Err(Failure::Already(_))) && configured(&named.config_in_force()).is_some() {
        survey::await_loaded(ctx, &named, None).await?;
    }
    let (report, verdicts) = stored?;
    report.iter().for_each(|text| ctx.console.print(text));
    if let Edit::Add { rule, .. } = edit {
        report_bypasses(ctx, &verdicts, rule);
    }
    super::edit_config::note_declared_file(ctx);
    ctx.if_interrupted = Some(Failure::command("Stopped waiting; the change is stored, and the members will load it"));
    survey::await_loaded(ctx, &named, None).await
}

/// The patch that the members have approved, with what to print and their verdicts.
async fn plan(
    ctx: &Context,
    named: &NamedCluster,
    edit: &Edit<'_>,
) -> Result<Change<Value, (Vec<String>, Survey)>, Failure> {
    super::require_permitted(named, Action::EditHba)?;
    let survey = Survey::take(ctx, named, None).await;
    survey.require_no_override()?;
    let stored = configured(&named.config_in_force());
    let before = match &stored {
        Some(lines) => lines.clone(),
        None => survey.common_rules(<[String]>::to_vec)?,
    };
    let (after, mut report) = edit.apply(&before, &members::hosts(&named.cluster), named.ctl())?;
    match stored {
        Some(stored) if stored == after => return Ok(Change::Keep((report, survey))),
        Some(_) => {}
        None => {
            report.insert(0, format!("Copied {} rules from pg_hba.conf to the dynamic configuration", before.len()))
        }
    }
    let verdicts = Survey::take(ctx, named, Some(&after)).await;
    verdicts.require_approval()?;
    require_support(&verdicts, &before, &after)?;
    Ok(Change::Write(json!({"postgresql": {"pg_hba": after}}), (report, verdicts)))
}

fn require_support(verdicts: &Survey, before: &[String], after: &[String]) -> Result<(), Failure> {
    let adds = |has: fn(&str) -> bool| after.iter().any(|text| has(text) && !before.contains(text));
    if adds(members::is_in) {
        verdicts.require_all("An agent that does not know {members} could not load this rule")?;
    }
    if adds(subnets::is_in) && !before.iter().any(|text| subnets::is_in(text)) {
        let reason = "An agent that does not know {subnets} would admit no client by this rule";
        verdicts.require_all(reason)?;
        if let Some((name, _)) = verdicts.statuses().find(|(_, status)| !status.knows_subnets) {
            return Err(Failure::Command(format!("{reason}, so upgrade {name} first")));
        }
    }
    Ok(())
}

/// The checks of `hba add`, for each list that a new configuration puts in force in some role.
pub async fn check_edit(ctx: &mut Context, named: &NamedCluster, after: &Document) -> Result<(), Failure> {
    const ROLES: [&str; 3] = ["pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader"];
    let before = named.config_in_force();
    let lists =
        |key| [&before, after].map(|config| list_at(config, key).or_else(|| configured(config)).unwrap_or_default());
    for [old, new] in BTreeSet::from(ROLES.map(lists)).into_iter().filter(|[old, new]| old != new) {
        if new.is_empty() {
            // A list that no member uses may go.
            let survey = Survey::take(ctx, named, None).await;
            if !ctx.needs_every_check() && survey.statuses().all(|(_, status)| status.overridden_by.is_some()) {
                continue;
            }
            return Err(Failure::command(
                "Without rules in postgresql.pg_hba, the old ones would stay, and new members get none",
            ));
        }
        let added: Vec<_> =
            (0..new.len()).filter(|at| !old.contains(&new[*at]) && !new[*at].starts_with('#')).collect();
        for rule in added.iter().map(|at| &new[*at]) {
            line::check(rule)
                .map_err(|error| Failure::Command(format!("Cannot add '{}': {error}", line::masked(rule))))?;
        }
        let verdicts = Survey::take(ctx, named, Some(&new)).await;
        if ctx.needs_every_check() {
            verdicts.require_approval()?;
        }
        let unchecked = verdicts.require_no_objection()?;
        ctx.console.print_warnings(unchecked.map(|causes| format!("no member could check the rules{causes}")));
        if ctx.needs_every_check() || verdicts.has_old_agent() {
            require_support(&verdicts, &old, &new)?;
        }
        if ROLES.iter().all(|key| list_at(&before, key).is_none()) {
            verdicts.require_no_override()?;
        }
        ctx.console.print_warnings(
            old.is_empty().then(|| "this list replaces the rules in each member's pg_hba.conf".to_owned()),
        );
        for at in added {
            let shadows = order::shadows(&new, at, &members::hosts(&named.cluster));
            let whole = shadows.into_iter().find(|(_, shadow)| *shadow == Shadow::Whole);
            ctx.console.print_warnings(
                whole.map(|(by, _)| format!("'{}' has no effect after '{}'", new[at], line::masked(&new[by]))),
            );
            report_bypasses(ctx, &verdicts, &new[at]);
        }
    }
    Ok(())
}

/// Says if a router lets clients past the new rule, or if the new rule lets a router's clients past a rejection.
fn report_bypasses(ctx: &mut Context, survey: &Survey, rule: &str) {
    let lists = survey.statuses().map(|(name, status)| (name.as_str(), status.router_bypasses.as_slice()));
    let (mut bypassed, rule) = (Bypassed::collect(lists), line::normalized(rule));
    bypassed.retain(|Bypassed { bypass, .. }| bypass.rule == rule || bypass.rejects && bypass.admitted_by == rule);
    for found in bypassed {
        let text = format!("{}; {BYPASS_HINT}", found.message());
        match found.bypass.rejects {
            true => ctx.console.print_warnings([text]),
            false => ctx.console.print(format_args!("Note: {text}")),
        }
    }
}

impl Edit<'_> {
    /// The new list, and what to print.
    fn apply(&self, lines: &[String], hosts: &Hosts, ctl: Ctl<'_>) -> Result<(Vec<String>, Vec<String>), Failure> {
        let (Self::Add { rule, .. } | Self::Remove(rule)) = *self;
        let wanted = line::normalized(rule);
        let is_same = |text: &String| if wanted.is_empty() { text == rule } else { line::normalized(text) == wanted };
        let others = |lines: &[String]| lines.iter().filter(|text| !is_same(text)).cloned().collect::<Vec<_>>();
        let inserted = |at: usize| {
            let ahead = others(&lines[..at]);
            (ahead.len(), [ahead, vec![rule.to_owned()], others(&lines[at..])].concat())
        };
        let see_list = || [format!("`{}` shows the rules", ctl.bare("hba list"))];
        let (verb, (index, after)) = match (self, lines.iter().position(is_same)) {
            (Self::Remove(_), None) => {
                // A repeated command would remove another rule under the same number.
                let numbered = rule.parse::<usize>().ok().and_then(|number| lines.get(number.checked_sub(1)?));
                return Err(match numbered {
                    Some(text) => {
                        Failure::command("A rule is removed by its text, because the numbers change").with_hints([
                            format!("rule {rule} is '{}'", line::masked(text).replace(char::is_control, " ")),
                        ])
                    }
                    None if line::check(rule).is_ok() => {
                        Failure::Already("There is no such rule".to_owned()).with_hints(see_list())
                    }
                    None => Failure::command("There is no such rule").with_hints(see_list()),
                });
            }
            (Self::Remove(_), Some(at)) => {
                return Ok((others(lines), vec![format!("Removed rule {}: {}", at + 1, line::masked(&lines[at]))]));
            }
            (Self::Add { before: None, .. }, Some(at)) => ("Already present as", (at, lines.to_vec())),
            (Self::Add { before: None, .. }, None) => ("Added", inserted(order::position(lines, rule, hosts))),
            (Self::Add { before: Some(number), .. }, existing) => {
                let end = lines.len() + 1;
                let number = usize::try_from(*number).ok().filter(|number| (1..=end).contains(number));
                let range = || Failure::Command(format!("--before must be from 1 to {end}")).with_hints(see_list());
                (if existing.is_some() { "Moved to" } else { "Added" }, inserted(number.ok_or_else(range)? - 1))
            }
        };
        let mut report = vec![format!("{verb} rule {}: {rule}", index + 1)];
        report.extend(notes(&after, index, hosts));
        Ok((after, report))
    }
}

/// How the rule at `index` and the others shadow each other.
fn notes(lines: &[String], index: usize, hosts: &Hosts) -> Vec<String> {
    let shown = |at: usize| format!("rule {} ({})", at + 1, line::masked(&lines[at]));
    let earlier = order::shadows(lines, index, hosts).into_iter().map(|(at, shadow)| match shadow {
        Shadow::Whole => {
            format!("Note: it is shadowed by {}, and has no effect; --before {} moves it", shown(at), at + 1)
        }
        Shadow::Part => format!("Note: {} comes first for connections that match both", shown(at)),
    });
    let later = (index + 1..lines.len()).filter(|at| order::shadows(lines, *at, hosts) == [(index, Shadow::Whole)]);
    earlier.chain(later.map(|at| format!("Note: it shadows {}, which has no effect now", shown(at)))).collect()
}

//! `reinit`: replicas throw their data away and copy it anew (ctl.md 4.3).

mod wait;

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tamada_model::MemberName;

use crate::cli::{FORCE, FROM_LEADER, Given, WAIT};
use crate::console::Consent;
use crate::failure::Failure;
use crate::members::NamedCluster;
use crate::outcome::Outcomes;
use crate::roles::Wanted;
use crate::selection::{self, Chosen, choose, listed};
use crate::tool::{Request, Tool};

/// The member starts the copy and answers; with force it cancels what runs first.
const PATIENCE: Duration = Duration::from_secs(60);

pub async fn run(tool: &mut Tool, given: &Given) -> Result<(), Failure> {
    let Chosen { named, members } = choose(tool, given, Wanted::Replica, "replica").await?;
    let chosen = match given.arguments(1) {
        [] if given.flag(&FORCE) => Vec::new(),
        [] => vec![ask_member(tool, members).await?],
        _ => members,
    };
    if !chosen.is_empty() {
        let question = format!("Are you sure you want to reinitialize members {}?", listed(&chosen));
        selection::confirm(tool, given, &question, "Aborted reinitialize").await?;
    }
    let mut outcomes = Outcomes::of("reinitialize");
    let mut started = Vec::new();
    for name in &chosen {
        let member = selection::record(&named.cluster, name)?;
        let watched = if given.flag(&WAIT) { Some(wait::Watched::new(tool, name, member).await) } else { None };
        if reinitialize(tool, given, &named, name, &mut outcomes).await? == Begun::Yes {
            started.extend(watched);
        }
    }
    let completed = wait::until_finished(tool, &named, started).await?;
    outcomes.end()?;
    if given.flag(&WAIT) && completed < chosen.len() {
        return Err(Failure::Reported);
    }
    Ok(())
}

async fn ask_member(tool: &mut Tool, replicas: Vec<MemberName>) -> Result<MemberName, Failure> {
    let question = format!("Which member do you want to reinitialize [{}]?", listed(&replicas));
    let answer = tool.console.ask_or(&question, "").await?;
    match replicas.into_iter().find(|name| name.as_str() == answer) {
        Some(name) => Ok(name),
        None => Err(Failure::Command(format!("{answer} is not a member of cluster"))),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Begun {
    Yes,
    No,
}

/// A member busy with something else may be told to drop that.
async fn reinitialize(
    tool: &mut Tool,
    given: &Given,
    named: &NamedCluster,
    name: &MemberName,
    outcomes: &mut Outcomes,
) -> Result<Begun, Failure> {
    let mut force = given.flag(&FORCE);
    loop {
        let body = json!({"force": force, "from_leader": given.flag(&FROM_LEADER)});
        let request = Request { method: Method::POST, path: "/reinitialize", body: Some(&body), within: PATIENCE };
        let answer = tool.call(selection::record(&named.cluster, name)?, request).await;
        let Some(heard) = outcomes.note(&mut tool.console, name, answer) else { return Ok(Begun::No) };
        if heard.status == 200 {
            tool.console.say(format_args!("Success: reinitialize for member {name}"));
            return Ok(Begun::Yes);
        }
        outcomes.say_failed(&mut tool.console, name, &heard);
        if given.flag(&FORCE) || !heard.text().ends_with(" already in progress") {
            return Ok(Begun::No);
        }
        match tool.console.confirm("Do you want to cancel it and reinitialize anyway?").await? {
            Consent::Given => force = true,
            Consent::Refused => return Ok(Begun::No),
        }
    }
}

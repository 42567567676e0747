//! `events` and `notify test`. Both ask every member, and work without the DCS.

mod witnesses;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tamada_api::client::member::endpoint;
use tamada_api::client::{Request, RouteError};
use tamada_api::routes;
use tamada_config::yaml;
use tamada_model::MemberName;
use tamada_wire::events::{Event, EventList, TestResult, one_line, word};
use tamada_wire::json;
use tamada_wire::time;
use tokio::task::JoinSet;

use crate::cli::{ALL, Args, CLUSTER, URL};
use crate::context::Context;
use crate::failure::Failure;
use crate::format::{EmptyCells, Format, Sheet};

/// How many events a terminal shows beside the open ones.
const LATEST: usize = 10;

pub(super) async fn read(ctx: &mut Context, args: &Args) -> Result<EventList, Failure> {
    let scope = ctx.scope(args.text(CLUSTER))?;
    let (mut list, mut failures) = (None::<EventList>, Vec::new());
    for (name, response) in ask_all(ctx, args, routes::Events::request).await? {
        match response {
            Ok(theirs) if theirs.scope == scope => list = Some(list.unwrap_or_default().merged(theirs.events.all())),
            Ok(theirs) => failures.push(format!("{name}: its address belongs to the cluster {}", theirs.scope)),
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    list.ok_or_else(|| Failure::Command(format!("No member lists the events\n{}", failures.join("\n"))))
}

pub async fn list(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let list = read(ctx, args).await?;
    let is_open = |event: &Event| list.open().any(|open| open.id == event.id);
    let document = || {
        let with_state = list.all().iter().map(|event| {
            let mut fields = json!(event);
            (fields["severity"], fields["open"]) = (event.severity().text().into(), is_open(event).into());
            fields
        });
        with_state.collect::<Value>()
    };
    match Format::from_args(args) {
        Format::Json => ctx.console.print(json::spaced(&document())),
        Format::Yaml => ctx.console.print(yaml::dump(&document())),
        Format::Pretty if list.all().is_empty() && ctx.console.is_terminal() => ctx.console.print("No events."),
        format @ (Format::Pretty | Format::Topology | Format::Tsv) => {
            let is_screen = format.is_table() && ctx.console.is_terminal();
            let zone = if is_screen { "" } else { "%:z" };
            let shown = if is_screen && !args.flag(ALL) { latest_and_open(&list) } else { list.all().iter().collect() };
            if let hidden @ 1.. = list.all().len() - shown.len() {
                ctx.console.print(format_args!("Earlier events: {hidden}; --all shows them."));
            }
            let rows = shown.into_iter().map(|event| {
                let at = time::local(event.at).format(&format!("%Y-%m-%d %H:%M:%S{zone}"));
                let open = if is_open(event) { "*" } else { "" };
                vec![at.into(), event.kind.to_string().into(), open.into(), event.text.as_str().into()]
            });
            let columns = vec!["Time", "Event", "Open", "Text"];
            Sheet { title: None, columns, rows: rows.collect(), empty: EmptyCells::Kept }
                .print(&mut ctx.console, format);
        }
    }
    Ok(())
}

/// The open events come last, where a short terminal still shows them.
fn latest_and_open(list: &EventList) -> Vec<&Event> {
    let latest = &list.all()[list.all().len().saturating_sub(LATEST)..];
    latest.iter().filter(|event| list.open().all(|open| open.id != event.id)).chain(list.open()).collect()
}

/// The result of `notify test` on a member or a witness.
enum Tested {
    Channels(Vec<TestResult>),
    /// It cannot be tested, which is no fault.
    Skipped(String),
    Failed(String),
}

impl From<RouteError> for Tested {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::Unsupported => Self::Skipped(error.to_string()),
            RouteError::NoResponse(_) | RouteError::Denied(_) | RouteError::Failed(_) | RouteError::Malformed(..) => {
                Self::Failed(error.to_string())
            }
        }
    }
}

pub async fn test_notify(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let (mut has_sent, mut has_failed) = (false, false);
    let members = ask_all(ctx, args, routes::NotifyTest::request).await?;
    let witnesses = witnesses::test(ctx, args, &Vec::from_iter(members.keys().cloned())).await?;
    let members = members
        .into_iter()
        .map(|(name, response)| (name.to_string(), response.map_or_else(Tested::from, Tested::Channels)));
    for (name, tested) in members.chain(witnesses) {
        has_failed |= matches!(tested, Tested::Failed(_));
        match tested {
            Tested::Channels(results) if results.is_empty() => {
                ctx.console.print(format_args!("{name}: notify is not configured"))
            }
            Tested::Channels(results) => {
                for TestResult { channel, error } in results {
                    *(if error.is_some() { &mut has_failed } else { &mut has_sent }) = true;
                    let result = error.map_or("sent".to_owned(), |error| format!("failed: {}", one_line(&error)));
                    ctx.console.print(format_args!("{name}: {} {result}", word(channel)));
                }
            }
            Tested::Skipped(reason) | Tested::Failed(reason) => {
                ctx.console.print(format_args!("{name}: not tested: {reason}"));
            }
        }
    }
    match (has_failed, has_sent) {
        (true, _) => Err(Failure::command("Not every member could send the test notification")),
        (false, false) => Err(Failure::command("No member has notify.webhook or notify.command")
            .with_hints([format!("set a webhook with: {} notify webhook -", ctx.prog)])),
        (false, true) => Ok(()),
    }
}

pub(super) async fn ask_all<R: Send + 'static>(
    ctx: &mut Context,
    args: &Args,
    request: impl Fn() -> Request<R>,
) -> Result<BTreeMap<MemberName, Result<R, RouteError>>, Failure> {
    if let Some(url) = args.text(URL).filter(|url| endpoint(url, "").is_none()) {
        return Err(Failure::Command(format!("--url {url} is not a URL such as http://db1:8008")));
    }
    let scope = ctx.scope(args.text(CLUSTER))?;
    let target = ctx.target(&scope, ctx.group_or_own(args))?;
    let urls = target.api_urls(args.text(URL)).await.map_err(|error| {
        ctx.setup.record_failure(&error);
        Failure::Command(format!("Neither the DCS nor an agent lists the members: {error}"))
            .with_hints(["name the REST API of a running member with --url".to_owned()])
    })?;
    if urls.is_empty() {
        return Err(Failure::Command(format!("The cluster {scope} has no members")));
    }
    let mut requests = JoinSet::new();
    for (name, url) in urls {
        let (client, request) = (target.client.clone(), request());
        requests.spawn(async move { (name.clone(), client.ask(&name, &url, request).await) });
    }
    Ok(requests.join_all().await.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use tamada_model::Wall;
    use tamada_wire::events::Kind;

    use super::*;

    #[test]
    fn a_terminal_shows_the_latest_ten_events_and_then_the_open_ones() {
        let event = |number: i64| {
            let kind = if [2, 15].contains(&number) { Kind::MemberLost } else { Kind::Switchover };
            Event::new(number.to_string(), Wall::from_micros(number), kind, "", "")
        };
        let shown = |count| {
            let list = EventList::default().merged(&Vec::from_iter((1..=count).map(event)));
            Vec::from_iter(latest_and_open(&list).iter().map(|event| event.id.as_str())).join(" ")
        };
        assert_eq!([0, 3, 20].map(shown), ["", "1 3 2", "11 12 13 14 16 17 18 19 20 2 15"]);
    }
}

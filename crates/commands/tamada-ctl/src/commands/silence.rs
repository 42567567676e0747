//! `notify silence`. A silence is an open event, so the members share and keep it, also without the DCS.

use std::time::Duration;

use tamada_api::routes;
use tamada_model::{Code, Escalation, Severity, Wall};
use tamada_wire::events::{Event, EventList, EventsDocument, Kind};
use tamada_wire::time::ZonedTime;

use super::doctor::duration;
use super::events::{ask_all, read};
use crate::cli::{Args, CLUSTER, CODE, FOR};
use crate::context::Context;
use crate::failure::Failure;

const LONGEST: Duration = Duration::from_secs(366 * 86_400);

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let code = args.text(CODE).unwrap_or_default();
    let (kind, time) =
        (kind(ctx, args, code)?, args.text(FOR).map(|text| duration(FOR, text, "30min, 36h or 8d")).transpose()?);
    if time.is_some_and(|time| time.is_zero() || time > LONGEST) {
        return Err(Failure::Usage("error: '--for' must be between 1s and 366d".to_owned()));
    }
    let (list, now) = (read(ctx, args).await?, tamada_os::clock::now().wall);
    let until = time.map(|time| Wall::from_micros(now.micros() + time.as_micros() as i64));
    let text = match until {
        Some(at) => format!("{code} is silenced until {} UTC", ZonedTime::utc(at).format("%Y-%m-%d %H:%M:%S")),
        None if list.is_silenced(kind, now) => format!("the silence of {code} is lifted"),
        None => return Err(Failure::Already(format!("{code} is not silenced"))),
    };
    // A silence without a time has expired, so the leader records and sends its end.
    let id = format!("{}-{:x}", Kind::Silenced, now.micros());
    let event = Event {
        subject: Some(code.to_owned()),
        until,
        silenced: until.is_none(),
        ends: list.open().filter(|event| event.silences(kind)).map(|event| event.id.clone()).collect(),
        ..Event::new(id.clone(), now, Kind::Silenced, &text, "tamadactl")
    };
    let (scope, events) = (ctx.scope(args.text(CLUSTER))?, EventList::default().merged(&[event]));
    let document = EventsDocument { scope, member: String::new(), channels: Default::default(), events };
    let responses = ask_all(ctx, args, || routes::MergeEvents::request(&document));
    let (mut is_stored, mut failures) = (false, Vec::new());
    for (name, response) in responses.await? {
        match response {
            Ok(theirs) if theirs.events.get(&id).is_some() => is_stored = true,
            Ok(_) => failures.push(format!("{name} runs an older Tamada, which knows no silences")),
            Err(error) => failures.push(format!("{name} has not stored it yet: {error}")),
        }
    }
    if !is_stored {
        return Err(Failure::Command(format!("No member has stored the change\n{}", failures.join("\n"))));
    }
    ctx.console.report.note_change(true);
    ctx.console.print(text);
    failures.iter().for_each(|line| ctx.console.print_failure(line));
    Ok(())
}

fn kind(ctx: &Context, args: &Args, code: &str) -> Result<Kind, Failure> {
    let problem = match Kind::parse(code) {
        None => {
            let nearest = tamada_config::nearest_key(code, Code::findings().map(Code::text));
            let tip = nearest.map(|nearest| format!("; did you mean '{nearest}'?")).unwrap_or_default();
            format!(
                "it is no code of `{} doctor`, and no kind of `{}`{tip}",
                ctx.prog,
                ctx.bare_command(args, "events")
            )
        }
        Some(kind) if kind.canonical() == Kind::DatabasesLost => "a witness sends it, and knows no silences".to_owned(),
        Some(Kind::Finding(code)) if code.escalation() == Some(Escalation::Note) => "a note is never sent".to_owned(),
        Some(Kind::Finding(code)) if code.escalation() == Some(Escalation::Standing) => "it is never sent".to_owned(),
        Some(kind) if kind.usual_severity() > Severity::Info || kind == Kind::Switchover => return Ok(kind),
        Some(_) => "name the event that begins the condition".to_owned(),
    };
    Err(Failure::Usage(format!("error: cannot silence '{code}': {problem}")))
}

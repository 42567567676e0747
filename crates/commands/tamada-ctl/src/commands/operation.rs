//! Requests and follows an operation that the agents carry out through a DCS key: a recovery or a major upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use tamada_api::client::{CallError, Request, RouteError, Unexpected};
use tamada_api::routes;
use tamada_diagnose::way_back::race_settings;
use tamada_model::{Cluster, Ctl, DataState, Member, MemberName, Role, rough_duration, shell_word};
use tamada_os::clock::{Deadline, Stopwatch};
use tamada_wire::events::one_line;
use tamada_wire::rest::parse_progress;

use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, LastLine, Poll};
use crate::format::Format;
use crate::members::{self, Columns, NamedCluster};
use crate::outcome::describe_call_error;
use crate::selection::join_names;

/// How long a command waits while no member makes progress. The agents carry on regardless.
pub const PHASE_TIMEOUT: Duration = Duration::from_secs(300);
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A step without figures is first mentioned when its phase has lasted this long, and then at the longer interval.
const FIRST_MENTION: Duration = Duration::from_secs(10);
const MENTION_INTERVAL: Duration = Duration::from_secs(20);
/// For what is shown while a command waits.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a request that changes the operation's key. The reply has its new value.
pub async fn post<K>(ctx: &Context, name: &MemberName, member: &Member, request: Request<K>) -> Result<K, Failure> {
    ctx.ask(name, member, request).await.map_err(|error| failure(name, error))
}

/// Sends the request to the first member that can be reached, because any member can write the key.
pub async fn post_to_any<K>(
    ctx: &Context,
    named: &NamedCluster,
    takes_part: impl Fn(&MemberName, &Member) -> bool,
    request: impl Fn() -> Request<K>,
) -> Result<K, Failure> {
    let mut errors = Vec::new();
    for (name, member) in named.cluster.members.iter().filter(|(name, member)| takes_part(name, member)) {
        match ctx.ask(name, member, request()).await {
            Err(RouteError::NoResponse(error @ (CallError::Impossible(_) | CallError::Unreachable(_)))) => {
                errors.push(format!("; {name}: {}", describe_call_error(error)));
            }
            result => return result.map_err(|error| failure(name, error)),
        }
    }
    Err(Failure::Command(format!("No member can be reached; start an agent{}", errors.concat())))
}

fn failure(name: &MemberName, error: RouteError) -> Failure {
    Failure::Command(match error {
        RouteError::NoResponse(error) => format!("No response from {name}: {}", describe_call_error(error)),
        RouteError::Unsupported => format!("{name} runs Patroni or an older Tamada; upgrade its agent first"),
        RouteError::Denied(Unexpected { status: 401, .. }) => {
            format!("{name} refuses the credentials; set ctl.authentication")
        }
        RouteError::Denied(response) | RouteError::Failed(response) => response.text,
        RouteError::Malformed(..) => format!("The response of {name} is not understood"),
    })
}

/// So many long steps of a member extend the wait for one phase. An agent repeats a failing step without end.
const MAX_STEPS: u32 = 5;

/// Prints the members' long steps at intervals, and tells whether they make progress.
pub struct Steps {
    next_progress: Deadline,
    /// The only member whose steps count; `None` for all.
    member: Option<MemberName>,
    phase: LastLine,
    /// The members whose step makes progress, and how many of each member's steps have ended or stalled in this phase.
    busy: BTreeSet<MemberName>,
    ended: BTreeMap<MemberName, u32>,
    in_phase: Stopwatch,
    /// When each member's step was last mentioned, as a time in the phase.
    mentioned: BTreeMap<MemberName, Duration>,
    /// The members whose stall has been shown.
    stalled: BTreeSet<MemberName>,
}

impl Steps {
    pub fn of(member: Option<MemberName>) -> Self {
        let next_progress = Deadline::after(PROGRESS_INTERVAL);
        let (phase, busy, ended, mentioned, stalled) = Default::default();
        Self { next_progress, member, phase, busy, ended, in_phase: Stopwatch::start(), mentioned, stalled }
    }

    /// Prints the operation's phase if it is new, and returns whether it is.
    pub fn show_phase(&mut self, ctx: &mut Context, line: String) -> bool {
        let is_new = self.phase.show(ctx, line);
        if is_new {
            self.ended.clear();
            self.mentioned.clear();
            self.stalled.clear();
            self.in_phase = Stopwatch::start();
        }
        is_new
    }

    /// Returns whether a step extends the wait.
    pub async fn show_progress(&mut self, ctx: &mut Context, cluster: &Cluster) -> bool {
        if !self.next_progress.has_passed() {
            return false;
        }
        let mut extends = false;
        for (name, member) in cluster.members.iter() {
            let request = async { ctx.ask(name, member, routes::Progress::request()).await.ok() };
            if let Some(step) = self.read_step(name, request).await {
                step.text.iter().for_each(|text| ctx.console.print_now(format!("  {name}: {}", one_line(text))));
                extends |= step.extends_wait;
            }
        }
        self.next_progress = Deadline::after(PROGRESS_INTERVAL);
        extends
    }

    /// `None` for a member that does not count, or does not respond.
    async fn read_step(&mut self, name: &MemberName, request: impl Future<Output = Option<Value>>) -> Option<Step> {
        if self.member.as_ref().is_some_and(|member| member != name) {
            return None;
        }
        let document = request.await?;
        let text = self.line(name, &document, self.in_phase.time());
        if !document["step"].is_string() {
            *self.ended.entry(name.clone()).or_default() += u32::from(self.busy.remove(name));
            return Some(Step { text, extends_wait: false });
        }
        self.busy.insert(name.clone());
        Some(Step { text, extends_wait: self.ended.get(name).is_none_or(|ended| *ended < MAX_STEPS) })
    }

    /// What to print at this time of the phase. Processes are named only when they make no progress.
    fn line(&mut self, name: &MemberName, document: &Value, time: Duration) -> Option<String> {
        if let Some(cause) = document["stalled"].as_str() {
            self.mentioned.remove(name);
            return self.stalled.insert(name.clone()).then(|| format!("warning: {cause}"));
        }
        self.stalled.remove(name);
        let step = document["step"].as_str()?;
        if let Some(progress) = parse_progress(document) {
            return Some(progress.to_string());
        }
        if time < self.mentioned.get(name).map_or(FIRST_MENTION, |last| *last + MENTION_INTERVAL) {
            return None;
        }
        self.mentioned.insert(name.clone(), time);
        let in_progress = |what: &str| format!("{what} is in progress, {} into this phase", rough_duration(time));
        Some(document["step_name"].as_str().map_or_else(|| step.to_owned(), in_progress))
    }
}

struct Step {
    text: Option<String>,
    extends_wait: bool,
}

/// How a command ends whose operation has stayed in one phase for [`PHASE_TIMEOUT`].
pub fn stalled(ctx: &Context, named: &NamedCluster, operation: &str, phase: &str, choices: &str) -> Failure {
    Failure::Command(format!(
        "The {operation} has made no progress in phase \"{phase}\" for {} s\nHint: see why with: {} why {}; then {choices}",
        PHASE_TIMEOUT.as_secs(),
        ctx.prog,
        named.scope
    ))
}

/// Waits for a primary that the other members follow, and prints the cluster. A member that will not follow is named.
pub async fn until_members_run(ctx: &mut Context, named: &NamedCluster) -> Result<(), Failure> {
    let (mut steps, mut line) = (Steps::of(None), LastLine::default());
    let check = async |ctx: &mut Context, now: NamedCluster| {
        let Some(what) = expected(&now.cluster) else { return Ok(Poll::Done(now)) };
        require_promotable_data(ctx, &now)?;
        // A change does not extend the wait, because a member may come and go forever.
        line.show(ctx, format!("Waiting for {what}"));
        Ok(if steps.show_progress(ctx, &now.cluster).await { Poll::Working } else { Poll::Incomplete(now) })
    };
    let named = Follower::new(PHASE_TIMEOUT).until(ctx, named, check).await?;
    members::show(&mut ctx.console, &named, Format::Pretty, Columns::AsNeeded);
    for name in named.cluster.members.keys().filter(|name| named.cluster.data_state(name).needs_reinitialize()) {
        ctx.console.print_now(format!("Warning: {}", left_behind(&ctx.prog, &named, name)));
    }
    if let Some(what) = awaited(&named.cluster) {
        ctx.console.print_failure(format!("The agents still wait for {what}; {}", ctx.see_why(&named.scope)));
    }
    if named.cluster.is_unlocked() { Err(Failure::Reported) } else { Ok(()) }
}

/// Why the member does not follow the primary, and the cure.
pub fn left_behind(prog: &str, named: &NamedCluster, name: &MemberName) -> String {
    let (scope, word) = (&named.scope, shell_word(name.as_str()));
    let cure = if named.cluster.upgrade_reserve() == Some(name) {
        format!("it joins after: {prog} upgrade {scope} --finalize")
    } else if race_settings(&named.cluster).auto_reinitialize && named.cluster.data_state(name) != DataState::Foreign {
        format!("see whether its agent clones it again: {prog} why {scope} {word}")
    } else {
        format!("clone it again with: {} {word}", Ctl { program: prog, ..named.ctl() }.command("reinit"))
    };
    format!("{name} {}; {cure}", named.cluster.data_state(name).describe())
}

/// What the agents will bring about unaided. In pause they start no server and elect no leader.
fn expected(cluster: &Cluster) -> Option<String> {
    awaited(cluster).filter(|_| !race_settings(cluster).pause)
}

/// Fails if the lock is free, and every member needs a primary to get the cluster's data from.
fn require_promotable_data(ctx: &Context, named: &NamedCluster) -> Result<(), Failure> {
    let cluster = &named.cluster;
    let states = || cluster.members.keys().map(|name| (name, cluster.data_state(name)));
    let may_lead =
        |data: DataState| data.can_be_promoted() || matches!(data, DataState::Upgrading | DataState::Unknown);
    if !cluster.is_unlocked() || cluster.members.is_empty() || states().any(|(_, data)| may_lead(data)) {
        return Ok(());
    }
    let causes: Vec<String> = states().map(|(name, data)| format!("{name} {}", data.describe())).collect();
    let lost: Vec<MemberName> = cluster.lost_members().map(|(name, _)| name.clone()).collect();
    let absent = if lost.is_empty() { "the member that led last".to_owned() } else { join_names(&lost) };
    Err(Failure::Command(format!("No running member can become the primary: {}", causes.join("; ")))
        .with_hints([format!("start {absent}; for the other choices, {}", ctx.see_why(&named.scope))]))
}

fn awaited(cluster: &Cluster) -> Option<String> {
    let primary = cluster.leader_member().filter(|leader| leader.is_running() && leader.role == Some(Role::Primary));
    let Some((leader, primary)) = cluster.leader_name().zip(primary) else { return Some("a primary".into()) };
    let follows = |member: &Member| {
        member.is_running() && member.timeline == primary.timeline && (member.is_streaming() || member.tags.nostream())
    };
    let will_follow = |name| !cluster.stays_stopped(name) && !cluster.data_state(name).needs_reinitialize();
    let others =
        cluster.members.iter().filter(|(name, member)| *name != leader && !follows(member) && will_follow(*name));
    let names: Vec<MemberName> = others.map(|(name, _)| name.clone()).collect();
    (!names.is_empty()).then(|| format!("{} to follow {leader}", join_names(&names)))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use serde_json::json;

    use super::*;

    fn extends(steps: &mut Steps, name: &str, step: Option<&str>) -> bool {
        let step = steps.read_step(&name.into(), async { Some(json!({"step": step})) }).now_or_never().unwrap();
        step.is_some_and(|step| step.extends_wait)
    }

    #[test]
    fn a_long_step_extends_the_wait_until_it_has_begun_again_too_often() {
        let mut steps = Steps::of(None);
        for attempt in 0..=MAX_STEPS {
            for poll in 0..10 {
                let step = format!("the clone, for {attempt}{poll} s");
                assert_eq!(extends(&mut steps, "a", Some(&step)), attempt < MAX_STEPS, "{step}");
            }
            assert!((0..10).all(|_| !extends(&mut steps, "a", None)));
        }
        assert!(extends(&mut steps, "b", Some("the clone")));
    }

    #[test]
    fn progress_is_mentioned_seldom_and_a_stall_at_once() {
        let (mut steps, stall) = (Steps::of(None), json!({"stalled": "no progress"}));
        let work = json!({"step": "details", "step_name": "the upgrade"});
        for (second, document, expected) in [
            (5, &work, None),
            (10, &work, Some("the upgrade is in progress, 10 s into this phase")),
            (25, &work, None),
            (30, &json!({"step": "of an older agent"}), Some("of an older agent")),
            (45, &stall, Some("warning: no progress")),
            (50, &stall, None),
            (55, &work, Some("the upgrade is in progress, 55 s into this phase")),
        ] {
            assert_eq!(steps.line(&"a".into(), document, Duration::from_secs(second)).as_deref(), expected);
        }
    }

    #[test]
    fn only_a_member_that_will_follow_is_awaited() {
        let with = |b: Value| {
            let a = json!({"role": "primary", "state": "running", "timeline": 1});
            awaited(&tamada_wire::fixture::cluster(&[("leader", json!("a")), ("members/a", a), ("members/b", b)]))
        };
        // A reserve that is no longer held is about to join.
        for data in ["current", "none", "retired", "predates recovery", "reserve", "of a later release"] {
            assert_eq!(with(json!({"state": "stopped", "data": data})).as_deref(), Some("b to follow a"), "{data}");
        }
        for key in [json!({"data": "missed upgrade"}), json!({"data": "stuck"}), json!({"stuck": "WAL is gone"})] {
            assert_eq!(with(key), None);
        }
    }

    #[test]
    fn nothing_is_expected_of_a_paused_cluster() {
        let with = |pause: bool| expected(&tamada_wire::fixture::cluster(&[("config", json!({"pause": pause}))]));
        assert_eq!((with(false).as_deref(), with(true)), (Some("a primary"), None));
    }

    #[test]
    fn the_wait_for_one_member_ignores_the_steps_of_others() {
        let mut steps = Steps::of(Some("a".into()));
        assert!(!extends(&mut steps, "b", Some("the clone")));
        assert!(extends(&mut steps, "a", Some("the checkpoint")));
    }
}

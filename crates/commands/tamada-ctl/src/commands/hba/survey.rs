//! Requests the members' `pg_hba` status, and draws the conclusions from their responses.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::RouteError;
use tamada_api::routes;
use tamada_config::dynamic::shared_settings;
use tamada_model::{Member, MemberName};
use tamada_pg_client::hba::line;
use tamada_pg_client::hba::line::LineError;
use tamada_wire::hba::{HbaRequest, HbaStatus, Override, Verdict};

use super::configured;
use crate::commands::edit_config::diff;
use crate::context::Context;
use crate::failure::Failure;
use crate::follower::{Follower, Poll};
use crate::members::NamedCluster;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// On top of `ttl`, in which a member either reads `/config` or loses its key.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a member has no status.
#[derive(Debug, thiserror::Error)]
pub enum NoStatus {
    #[error("is down")]
    Down,
    #[error("runs Patroni or an older Tamada")]
    TooOld,
    #[error("does not respond ({0})")]
    Unreachable(String),
    #[error("refused the request with status {0}")]
    Refused(u16),
}

impl From<RouteError> for NoStatus {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::NoResponse(error) => Self::Unreachable(error.to_string()),
            RouteError::Unsupported => Self::TooOld,
            RouteError::Denied(response) | RouteError::Failed(response) | RouteError::Malformed(response, _) => {
                Self::Refused(response.status)
            }
        }
    }
}

pub struct Survey(BTreeMap<MemberName, Result<HbaStatus, NoStatus>>);

async fn request(ctx: &Context, name: &MemberName, member: &Member, body: &HbaRequest) -> Result<HbaStatus, NoStatus> {
    let request = routes::Hba::request(body);
    Ok(ctx.ask(name, member, if body.rules.is_some() { request } else { request.within(STATUS_TIMEOUT) }).await?)
}

impl Survey {
    /// With `proposed`, each member also checks those rules.
    pub async fn take(ctx: &Context, named: &NamedCluster, proposed: Option<&[String]>) -> Self {
        let (body, members) = (HbaRequest { rules: proposed.map(<[_]>::to_vec) }, &named.cluster.members);
        let responses = join_all(members.iter().map(|(name, member)| request(ctx, name, member, &body))).await;
        let lost = named.cluster.lost_members().map(|(name, _)| (name.clone(), Err(NoStatus::Down)));
        Self(members.keys().cloned().zip(responses).chain(lost).collect())
    }

    pub fn statuses(&self) -> impl Iterator<Item = (&MemberName, &HbaStatus)> {
        self.0.iter().filter_map(|(name, status)| Some((name, status.as_ref().ok()?)))
    }

    fn absences(&self) -> Vec<String> {
        self.0.iter().filter_map(|(name, status)| Some(format!("{name} {}", status.as_ref().err()?))).collect()
    }

    pub fn rules(&self) -> impl Iterator<Item = (&MemberName, &Vec<String>)> {
        self.statuses().filter_map(|(name, status)| Some((name, status.rules.as_ref()?)))
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.statuses().filter_map(|(name, status)| Some(format!("{name}: {}", status.problem.as_ref()?)))
    }

    pub fn overrides(&self) -> impl Iterator<Item = String> {
        self.statuses().filter_map(|(name, status)| Some(describe(name, status.overridden_by.as_ref()?)))
    }

    pub fn require_no_override(&self) -> Result<(), Failure> {
        let overrides: Vec<_> = self.overrides().collect();
        if overrides.is_empty() {
            return Ok(());
        }
        let hint = "in a cluster from `tamada init`, run `sudo tamada init migrate` on each host; otherwise remove that \
                    setting, and reload";
        Err(Failure::Command(overrides.join("; ")).with_hints([hint.to_owned()]))
    }

    pub fn require_all(&self, reason: &str) -> Result<(), Failure> {
        let absences = self.absences();
        if absences.is_empty() {
            return Ok(());
        }
        let hint = "start or upgrade that member's agent; if its host is lost for good, `tamadactl why` has the steps";
        Err(Failure::Command(format!("{reason}, and {}", absences.join("; "))).with_hints([hint.to_owned()]))
    }

    /// The rules that all members have, after `prepare`. The first list in `/config` replaces each member's file, so it
    /// must have all of them.
    pub fn common_rules(&self, prepare: impl Fn(&[String]) -> Vec<String>) -> Result<Vec<String>, Failure> {
        self.require_all("The first list in the dynamic configuration needs every member's rules")?;
        let (first, rules) = self.rules().next().ok_or_else(no_rules)?;
        let rules = prepare(rules);
        if let Some((name, _)) = self.statuses().find(|(_, status)| status.running && status.rules.is_none()) {
            return Err(Failure::Command(format!("{name} cannot read its pg_hba.conf")));
        }
        for (name, other) in self.rules() {
            let hint = "give the members the same rules, reload them, and repeat the command";
            require_equal((first.as_str(), &rules), (name.as_str(), &prepare(other)), hint)?;
        }
        match rules.iter().find(|rule| line::has_secret(rule)) {
            Some(rule) => Err(Failure::Command(format!("Cannot copy '{rule}' from {first}: {}", LineError::Secret))),
            None => Ok(rules),
        }
    }

    /// No member may object or refuse the request, and at least one PostgreSQL must have parsed the rules.
    pub fn require_approval(&self) -> Result<(), Failure> {
        let unchecked = self.require_no_objection()?;
        if let Some((name, Err(refusal))) =
            self.0.iter().find(|(_, status)| matches!(status, Err(NoStatus::Refused(_))))
        {
            return Err(Failure::Command(format!("{name} {refusal}")));
        }
        let refusal =
            |causes| Failure::Command(format!("No member could check the rules, so nothing was changed{causes}"));
        unchecked.map(refusal).map_or(Ok(()), Err)
    }

    /// If no PostgreSQL has parsed the rules, returns the causes, each after a semicolon.
    pub fn require_no_objection(&self) -> Result<Option<String>, Failure> {
        let (mut is_accepted, mut unchecked) = (false, self.absences());
        for (name, status) in self.statuses() {
            match &status.verdict {
                Some(Verdict::Accepted) => is_accepted = true,
                Some(Verdict::Unchecked(reason)) => unchecked.push(format!("{name}: {reason}")),
                Some(Verdict::Invalid(message)) => {
                    return Err(Failure::Command(format!("PostgreSQL on {name} refuses the rules: {message}")));
                }
                Some(Verdict::LocksOut(login)) => {
                    let hint =
                        "a rule that admits this login must come first; `hba add --before NUMBER` sets the position";
                    let message = format!("This change could lock the agents out of {name}: {login}");
                    return Err(Failure::Command(message).with_hints([hint.to_owned()]));
                }
                None => {}
            }
        }
        Ok((!is_accepted).then(|| unchecked.iter().map(|cause| format!("; {cause}")).collect()))
    }

    pub fn has_old_agent(&self) -> bool {
        self.0.values().any(|status| matches!(status, Err(NoStatus::TooOld)))
    }
}

pub fn describe(name: &MemberName, Override { key, location }: &Override) -> String {
    let location = location.as_deref().unwrap_or("dynamic configuration");
    format!("the cluster's pg_hba is overridden on {name} by {key} ({location})")
}

pub fn no_rules() -> Failure {
    Failure::command("The dynamic configuration has no postgresql.pg_hba, and no member reports its rules")
}

/// Each list comes with its owner. Comments and blanks do not count.
pub fn require_equal(a: (&str, &[String]), b: (&str, &[String]), hint: &str) -> Result<(), Failure> {
    let text = |lines| -> String {
        line::rules(lines).iter().map(|rule| line::masked(&line::normalized(rule)) + "\n").collect()
    };
    let (ours, theirs) = (text(a.1), text(b.1));
    if ours == theirs {
        return Ok(());
    }
    let difference: String = diff::unified(&ours, &theirs).lines().skip(2).flat_map(|line| ["\n", line]).collect();
    let message = format!("The pg_hba rules of {} (-) and {} (+) differ:{difference}", a.0, b.0);
    Err(Failure::Command(message).with_hints([hint.to_owned()]))
}

/// Waits until each running member, or `only` one, has loaded the newest list in `/config`.
pub async fn await_loaded(ctx: &mut Context, named: &NamedCluster, only: Option<&MemberName>) -> Result<(), Failure> {
    let (settings, _) = shared_settings(&named.config_in_force(), ctx.setup.dcs_config()?.section());
    let check = async |ctx: &mut Context, named: NamedCluster| {
        let wanted = line::rules(&configured(&named.config_in_force()).unwrap_or_default());
        let wanted: Vec<_> = wanted.iter().map(|rule| line::masked(rule)).collect();
        let survey = Survey::take(ctx, &named, None).await;
        let (mut loaded, mut skipped, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
        for (name, status) in survey.0.iter().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
            match status {
                Ok(HbaStatus { overridden_by: Some(setting), .. }) => waiting.push(describe(name, setting)),
                Ok(status) if status.loaded && status.rules.as_ref() == Some(&wanted) => loaded.push(name.to_string()),
                Ok(HbaStatus { running: false, .. }) | Err(NoStatus::Down) => {
                    skipped.push(format!("{name} is down, and loads the rules when it starts"));
                }
                Ok(HbaStatus { problem: Some(problem), .. }) => waiting.push(format!("{name}: {problem}")),
                Ok(_) => waiting.push(format!("{name} has not confirmed that it has loaded them")),
                Err(old @ NoStatus::TooOld) => {
                    skipped.push(format!("{name} {old}, which cannot check or confirm rules"))
                }
                Err(other @ (NoStatus::Unreachable(_) | NoStatus::Refused(_))) => {
                    waiting.push(format!("{name} {other}"))
                }
            }
        }
        let poll = if waiting.is_empty() { Poll::Done } else { Poll::Incomplete };
        Ok(poll((loaded, skipped, waiting)))
    };
    let (loaded, skipped, waiting) = Follower::new(settings.ttl + LOAD_TIMEOUT).until(ctx, named, check).await?;
    if only.is_none() && !loaded.is_empty() {
        ctx.console.print(format_args!("Loaded on {}", loaded.join(", ")));
    }
    ctx.console.print_warnings(skipped);
    if waiting.is_empty() {
        return Ok(());
    }
    let hint = format!("the agents keep trying; see `{} why`", ctx.prog);
    Err(Failure::Command(format!("The rules are stored, but {}", waiting.join("; "))).with_hints([hint]))
}

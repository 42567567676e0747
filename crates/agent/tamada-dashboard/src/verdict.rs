//! The top of the page: the cluster's state in one sentence, its cause, and the next step.
//!
//! The rules are tried from the worst state to the best. Causes and hints are those of `why` and `doctor`.

use serde::{Serialize, Serializer};
use tamada_diagnose::doctor::{Availability, Outcome};
use tamada_diagnose::{upgrade, way_back};
use tamada_model::{Code, Pitr, PitrPhase, Severity};

use crate::incident::{self, Incident};
use crate::member::MemberView;
use crate::overview::Overview;

pub fn write_level<S: Serializer>(level: &Severity, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(level.text())
}

#[derive(Debug, Serialize)]
pub struct Verdict {
    #[serde(serialize_with = "write_level")]
    level: Severity,
    /// Whether clients can write, unless all is well or the headline says it.
    availability: Option<String>,
    headline: String,
    cause: Option<String>,
    hint: Option<String>,
    command: Option<String>,
    incident: Option<Incident>,
}

impl Verdict {
    fn new(level: Severity, headline: impl Into<String>) -> Self {
        Self {
            level,
            availability: None,
            headline: headline.into(),
            cause: None,
            hint: None,
            command: None,
            incident: None,
        }
    }

    /// Only for a cluster that serves its clients: in an outage, an earlier failover would be taken for its end.
    fn after(self, incident: Option<Incident>) -> Self {
        let has_loss = incident.as_ref().is_some_and(|incident| incident.may_have_lost_commits);
        Self { level: if has_loss { self.level.max(Severity::Warning) } else { self.level }, incident, ..self }
    }

    fn explained_by(self, member: &MemberView, overview: &Overview<'_>) -> Self {
        let (name, why) = (member.name(), &member.why);
        let cause = why.cause.as_ref().or(why.status.as_ref()).map(|cause| format!("{name}: {cause}"));
        Self { cause, hint: why.hint.clone(), command: Some(overview.commands.line("why", &[name])), ..self }
    }
}

pub fn of(overview: &Overview<'_>) -> Verdict {
    let facts = &overview.facts;
    let is_outage = |found: &&Availability| found.severity == Severity::Critical || facts.dcs_error.is_some();
    let leader = overview.members.iter().find(|member| member.is_leader);
    let verdict = match (in_operation(overview), facts.availability.as_ref().filter(is_outage), leader) {
        (Some(verdict), _, _) => verdict,
        (None, Some(outage), _) => return explained(Verdict::new(outage.severity, &outage.line), leader, overview),
        (None, None, Some(leader)) => with_leader(leader, overview).after(incident::recent(overview)),
        (None, None, None) => explained(Verdict::new(Severity::Critical, "The DCS lists no members"), None, overview),
    };
    // Only `doctor` has the members try each other's ports, and then it knows better.
    let is_refuted = || results(overview).any(|result| result.code == Some(Code::PrimaryUnreachable));
    let Some(found) = facts.availability.as_ref().filter(|_| !is_refuted()) else { return verdict };
    let level = if found.severity == Severity::Warning { verdict.level.max(found.severity) } else { verdict.level };
    Verdict { level, availability: Some(found.line.clone()), ..verdict }
}

fn results<'a>(overview: &'a Overview<'_>) -> impl Iterator<Item = &'a Outcome> + Clone {
    overview.facts.checkup.iter().filter(|checkup| !checkup.is_outdated).flat_map(|run| &run.results)
}

/// A recovery or an upgrade that stops writes on purpose.
fn in_operation(overview: &Overview<'_>) -> Option<Verdict> {
    if overview.facts.problem.is_some() || has_several_primaries(overview) {
        return None;
    }
    if let Some(verdict) = overview.facts.keys.pitr.as_ref().and_then(|key| in_recovery(&key.value, overview)) {
        return Some(verdict);
    }
    // A leader that is lost during an upgrade is an outage like any other.
    overview.members.iter().find(|member| member.is_leader && member.responds && !member.has(Code::Stalled))?;
    let upgrade = upgrade::interrupting(overview.facts.keys)?;
    let hint = if upgrade.phase.can_be_aborted() { "follow it, or go back with --abort" } else { "follow it" };
    Some(Verdict {
        cause: Some(format!("writes are paused; this phase began at {}", upgrade.since.utc())),
        hint: Some(hint.to_owned()),
        command: Some(overview.commands.line("upgrade", &[])),
        ..Verdict::new(Severity::Warning, upgrade::headline(overview.facts.keys, upgrade))
    })
}

fn has_several_primaries(overview: &Overview<'_>) -> bool {
    overview.members.iter().filter(|member| member.is_primary).count() > 1
}

/// `None` once the recovery has ended.
fn in_recovery(pitr: &Pitr, overview: &Overview<'_>) -> Option<Verdict> {
    let Pitr { member: name, plan, .. } = pitr;
    let follow = "follow it";
    let (level, step, hint) = match pitr.phase {
        PitrPhase::Completed | PitrPhase::Aborted => return None,
        PitrPhase::Archiving => (Severity::Warning, "the primary archives its last WAL".to_owned(), follow),
        PitrPhase::Stopping => (Severity::Warning, "the members are stopping".to_owned(), follow),
        PitrPhase::Restoring => (Severity::Warning, format!("{name} is being restored"), follow),
        PitrPhase::AtTarget => (
            Severity::Warning,
            format!("{name} is at the target, and waits for your confirmation"),
            "check the restored data; then confirm",
        ),
        PitrPhase::Confirmed | PitrPhase::Promoting => {
            (Severity::Warning, format!("{name} is being promoted"), "follow it")
        }
        PitrPhase::Failed => {
            (Severity::Critical, format!("the restore of {name} has failed"), "try again, choose another target")
        }
    };
    let member = overview.members.iter().find(|member| member.name() == name.as_str() && member.responds);
    let (level, step, hint) = match member {
        Some(_) => (level, step, hint),
        None => (Severity::Critical, format!("{name} does not respond"), "start that member"),
    };
    let hint = match way_back::abort_obstacle(overview.facts.keys).is_none() && pitr.phase != PitrPhase::Confirmed {
        true => format!("{hint}, or go back with --abort"),
        false => hint.to_owned(),
    };
    let obstacle = member.filter(|member| member.has(Code::PitrWaiting)).and_then(|member| member.why.cause.clone());
    let cause = pitr.error.clone().or(obstacle).unwrap_or_else(|| {
        format!("the target is {}, from backup {}; writes stop until {name} is promoted", plan.target, plan.backup)
    });
    Some(Verdict {
        cause: Some(cause),
        hint: Some(hint),
        command: Some(overview.commands.line("pitr --resume", &[])),
        ..Verdict::new(level, format!("Point-in-time recovery: {step}"))
    })
}

/// Adds the cause of an outage, and the next step.
fn explained(verdict: Verdict, leader: Option<&MemberView>, overview: &Overview<'_>) -> Verdict {
    let with = |cause: Option<&str>, hint: &str, command| Verdict {
        cause: cause.map(str::to_owned),
        hint: Some(hint.to_owned()),
        command: Some(overview.commands.line(command, &[])),
        ..Verdict::new(verdict.level, &verdict.headline)
    };
    if has_several_primaries(overview) {
        return with(None, "stop the clients' writes first: a demotion discards the commits of that member", "why");
    }
    if let Some(problem) = &overview.facts.problem {
        return with(Some(&problem.cause), &problem.hint, "doctor");
    }
    // A member that could be promoted knows best why it is not, and a healthy leader knows nothing.
    let rank = |member: &&MemberView| (member.why.hint.is_none(), !member.responds, member.why.cause.is_none());
    let is_informed = |leader: &&MemberView| !leader.has(Code::Leading) || leader.why.hint.is_some();
    let others = overview.members.iter().filter(|member| leader.is_some() || member.responds);
    match leader.filter(is_informed).or_else(|| others.min_by_key(rank)) {
        Some(member) if member.is_leader && !member.responds => {
            let hint = match overview.mode.pause {
                true => "the cluster is paused, so there is no automatic failover",
                false => "if it is down, its lock expires within ttl and an eligible replica is promoted",
            };
            Verdict { hint: Some(format!("check that host; {hint}")), ..verdict.explained_by(member, overview) }
        }
        // Its diagnosis is from the last cycle with a leader.
        Some(member) if member.has(Code::Following) && overview.leader().is_none() => with(
            Some("the leader lock is free, and the members have not finished the leader race"),
            "wait a few seconds; a member that cannot be promoted then gives its reason",
            "why",
        ),
        Some(member) => verdict.explained_by(member, overview),
        None => verdict,
    }
}

fn with_leader(leader: &MemberView, overview: &Overview<'_>) -> Verdict {
    let role = if overview.mode.standby_cluster { "standby leader" } else { "primary" };
    let state = |level, rest: &str| Verdict::new(level, format!("{} is the {role}; {rest}", leader.name()));
    let is = |member: &MemberView, severity: Severity| member.why.severity == severity.text();
    let results = results(overview);
    let finding = |status: Severity| {
        // The card of the backups shows that there are none. Here it could not be ignored, and would hide the rest.
        let worst = results.clone().find(|it| it.status == status && it.code != Some(Code::BackupsNotConfigured))?;
        let level = if status == Severity::Unknown { Severity::Info } else { status };
        let verdict = state(level, &format!("doctor reports {}", worst.code?));
        let command = Some(overview.commands.line("doctor", &[]));
        Some(Verdict { cause: Some(worst.message.clone()), hint: worst.hint.clone(), command, ..verdict })
    };
    if let Some(verdict) = finding(Severity::Critical) {
        return verdict;
    }
    if overview.mode.pause {
        return Verdict {
            hint: Some("resume when the maintenance is over".into()),
            command: Some(overview.commands.line("resume", &[])),
            ..state(Severity::Warning, "automatic failover is paused")
        };
    }
    if overview.facts.problem.is_some() {
        return explained(state(Severity::Warning, "the cluster needs attention"), Some(leader), overview);
    }
    // A healthy member has a hint if it lacks its virtual IP, or could not apply a setting.
    let needs_attention =
        |member: &&MemberView| !is(member, Severity::Info) && (!is(member, Severity::Ok) || member.why.hint.is_some());
    let is_reserve = |member: &&MemberView| member.responds && upgrade::is_reserve(overview.facts.keys, member.name());
    let troubled: Vec<&MemberView> =
        overview.members.iter().filter(|member| needs_attention(member) && !is_reserve(member)).collect();
    if let Some(first) = troubled.first() {
        let what = match (troubled.iter().all(|member| member.has(Code::MemberAbsent)), troubled.len()) {
            (true, 1) => "is down",
            (true, _) => "are down",
            (false, 1) => "needs attention",
            (false, _) => "need attention",
        };
        return state(Severity::Warning, &format!("{} {what}", names(&troubled))).explained_by(first, overview);
    }
    if let Some(node) = overview.facts.dcs_nodes.iter().find(|node| node.problem.is_some()) {
        return Verdict {
            cause: node.problem.as_ref().map(|problem| format!("{}: {problem}", node.address)),
            command: Some(overview.commands.line("doctor", &[])),
            ..state(Severity::Warning, &format!("the DCS node {} needs attention", node.label()))
        };
    }
    if let Some(reserve) = overview.members.iter().find(is_reserve) {
        return Verdict {
            cause: Some("it stays stopped, and its slot retains WAL".into()),
            hint: Some(match overview.facts.keys.rollback_obstacle() {
                None => "test your application; then finalize the upgrade, or go back with --rollback".into(),
                Some(obstacle) => format!("finalize the upgrade; there is no way back, because {obstacle}"),
            }),
            command: Some(overview.commands.line("upgrade --finalize", &[])),
            ..state(Severity::Warning, &format!("{} is the reserve of the upgrade", reserve.name()))
        };
    }
    if let Some(busy) = overview.members.iter().find(|member| is(member, Severity::Info)) {
        return state(Severity::Info, &format!("{} is busy", busy.name())).explained_by(busy, overview);
    }
    if overview.facts.checkup.as_ref().is_none_or(|checkup| checkup.is_outdated) {
        return state(Severity::Info, "the checks are running");
    }
    finding(Severity::Warning).or_else(|| finding(Severity::Unknown)).unwrap_or_else(|| {
        let failover = results.clone().find(|result| result.check == "failover" && result.status == Severity::Ok);
        let cause = failover.map(|result| result.message.clone());
        let replicas = match overview.members.len() - 1 {
            0 => "it has no replica".to_owned(),
            1 => "its replica follows".to_owned(),
            count => format!("{count} replicas follow"),
        };
        Verdict { cause, ..state(Severity::Ok, &replicas) }
    })
}

/// At most three names, so that the headline stays short.
fn names(members: &[&MemberView]) -> String {
    let shown = members.iter().take(3).map(|member| member.name()).collect::<Vec<_>>().join(", ");
    if members.len() > 3 { format!("{shown} and {} more", members.len() - 3) } else { shown }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_diagnose::Problem;
    use tamada_model::{Cluster, KeyVersion, RecoveryTarget, RestorePlan, Roster, Timeline, Versioned};
    use tamada_wire::rest::{ClusterMode, MemberStatus, MemberWhy};

    use super::*;
    use crate::overview::{Checkup, Facts};

    fn key<T>(value: T) -> Versioned<T> {
        Versioned { version: KeyVersion::new("1"), value }
    }

    fn recovery_of_a(phase: PitrPhase) -> Pitr {
        let (id, backup, overwritten, reached, error, completed) = Default::default();
        let plan = RestorePlan { target: RecoveryTarget::Name("x".into()), backup, timeline: Timeline::FIRST };
        Pitr {
            id,
            member: "a".into(),
            plan,
            phase,
            last_timeline: Timeline::FIRST,
            overwritten,
            reached,
            error,
            completed,
        }
    }

    /// Members are `name:code`, with `*` for a running primary. Other words: `lock=NAME`, `paused`, `no-dcs`,
    /// `lost=NAME`, `pitr=PHASE`, `line=STATUS`, and `doctor=STATUS` or `old-doctor=STATUS`.
    fn verdict(words: &str) -> (Severity, String) {
        let value = |prefix: &str| words.split(' ').find_map(|word| word.strip_prefix(prefix));
        let roster = |name: &str| Roster { members: [(name.into(), Default::default())].into(), ..Roster::default() };
        let keys = Cluster {
            leader: value("lock=").map(|name| key(name.into())),
            roster: value("lost=").map(roster).map(key),
            pitr: value("pitr=").and_then(PitrPhase::parse).map(recovery_of_a).map(key),
            ..Cluster::default()
        };
        let statuses = [Severity::Critical, Severity::Warning, Severity::Note, Severity::Ok];
        let status = |prefix| statuses.into_iter().find(|status| Some(status.text()) == value(prefix));
        let checkup = |prefix, is_outdated| {
            let status = status(prefix)?;
            let (members, object, message, hint) = Default::default();
            let results = vec![Outcome {
                check: "disks",
                status,
                code: Some(Code::DiskSpaceLow),
                members,
                host: None,
                object,
                message,
                hint,
            }];
            Some(Checkup { results, is_outdated, ..Checkup::default() })
        };
        let problem = Problem { code: Code::DcsUnreachable, cause: String::new(), hint: String::new() };
        let mut facts = Facts {
            dcs_error: value("no-dcs").map(str::to_owned),
            problem: value("no-dcs").map(|_| problem),
            availability: status("line=").map(|severity| Availability { severity, line: "LINE".into() }),
            checkup: checkup("doctor=", false).or_else(|| checkup("old-doctor=", true)),
            ..Facts::of_keys(&keys)
        };
        for (name, state) in words.split(' ').filter_map(|word| word.split_once(':')) {
            facts.members.push(MemberWhy::new(name, Code::parse(state.trim_end_matches('*')).unwrap()));
            let primary = MemberStatus::of(&json!({"xlog": {"location": 1}}));
            facts.statuses.extend(state.ends_with('*').then(|| (name.to_owned(), primary)));
        }
        let mode = ClusterMode { pause: value("paused").is_some(), ..ClusterMode::default() };
        let verdict = of(&Overview::new("main", mode, facts));
        (verdict.level, verdict.availability.map(|line| line + " / ").unwrap_or_default() + &verdict.headline)
    }

    #[test]
    fn the_page_gets_every_field() {
        let expected = r#"{"level":"ok","availability":null,"headline":"h","cause":null,"hint":null,"command":null,"incident":null}"#;
        assert_eq!(json!(Verdict::new(Severity::Ok, "h")).to_string(), expected);
        let levels = [Severity::Critical, Severity::Warning, Severity::Info];
        assert_eq!(
            levels.map(|level| json!(Verdict::new(level, "h"))["level"].clone()),
            ["critical", "warning", "info"]
        );
    }

    #[test]
    fn the_worst_state_makes_the_headline() {
        use Severity::{Critical, Info, Ok, Warning};
        for (cluster, level, headline) in [
            ("lock=a a:leading* b:following c:following doctor=ok", Ok, "a is the primary; 2 replicas follow"),
            ("lock=a a:leading* b:following doctor=ok", Ok, "a is the primary; its replica follows"),
            ("lock=a a:leading* b:following", Info, "a is the primary; the checks are running"),
            ("lock=a a:leading* b:following old-doctor=critical", Info, "a is the primary; the checks are running"),
            ("lock=a a:agent-stalled* paused", Warning, "a is the primary; automatic failover is paused"),
            ("lock=a a:leading* b:stalled doctor=ok", Warning, "a is the primary; b needs attention"),
            ("lock=a a:leading* b:cloning doctor=warning", Info, "a is the primary; b is busy"),
            ("lock=a a:leading* doctor=warning", Warning, "a is the primary; doctor reports disk-space-low"),
            ("lock=a a:leading* b:cloning c:member-absent", Warning, "a is the primary; c is down"),
            ("lock=a a:leading* lost=b doctor=ok", Warning, "a is the primary; b is down"),
            ("lock=a a:leading* pitr=completed doctor=ok", Ok, "a is the primary; it has no replica"),
            ("a:pitr pitr=restoring", Warning, "Point-in-time recovery: a is being restored"),
            ("a:pitr-failed pitr=failed", Critical, "Point-in-time recovery: the restore of a has failed"),
            ("b:pitr-waiting pitr=restoring", Critical, "Point-in-time recovery: a does not respond"),
            ("lock=a a:leading* b:following paused", Warning, "a is the primary; automatic failover is paused"),
            ("lock=a a:leading* paused doctor=critical", Critical, "a is the primary; doctor reports disk-space-low"),
            ("lock=a a:leading* b:following doctor=ok line=critical", Critical, "LINE"),
            ("a:member-absent b:lag line=critical", Critical, "LINE"),
            ("no-dcs a:failsafe-leading* line=warning", Warning, "LINE"),
            ("lock=a a:leading* doctor=ok line=warning", Warning, "LINE / a is the primary; it has no replica"),
            ("lock=a a:leading* b:following doctor=ok line=note", Ok, "LINE / a is the primary; its replica follows"),
            ("a:pitr pitr=restoring line=critical", Warning, "LINE / Point-in-time recovery: a is being restored"),
        ] {
            assert_eq!(verdict(cluster), (level, headline.to_owned()), "{cluster}");
        }
    }
}

//! Renders decisions and effects as the output lines of a text case.

use tamada_model::{
    CheckpointFirst, CloneSource, Code, ConsumerHistory, Job, KeptCommits, LeaderTimeline, Member, MemberName, OldData,
    Operation, Severity, SlotConsumer, SlotPlan, SlotServerRole, Status, Stop, StopMode, Upstream, WriteOutcome,
};

use crate::agent::plan::{Action, Plan, Then};
use crate::rules::explain::diagnose;
use crate::types::action::{Command, DcsWrite};
use crate::types::decision::{Decision, Fact, Note, NoteLevel, Reason, Verdict};
use crate::types::status_message::is_heartbeat;
use crate::types::view::View;

pub fn decision(decision: &Decision, plan: &Plan, view: &View<'_>) -> Vec<String> {
    let mut lines = vec![format!("{} because {:?}", verdict(&decision.verdict), decision.reason)];
    if let Some(message) = &plan.status_message {
        assert_eq!(is_heartbeat(&decision.reason), message.starts_with("no action."), "{message}");
        lines.push(format!("status: {message}"));
    }
    if let Some(diagnosis) = diagnose(&decision.reason, view) {
        let code = diagnosis.code;
        let is_dcs_hint = diagnosis.hint == Some(tamada_model::Diagnosis::dcs_hint(None));
        assert_eq!(diagnosis.checks_dcs, is_dcs_hint, "{lines:?}");
        assert!(diagnosis.cause.is_some() || code.severity() < Severity::Warning, "{code} has no cause: {lines:?}");
        // A promotion is reported as stalled before it is given up, and the agent keeps that time.
        let is_given_up = matches!(decision.reason, Reason::PromotionStalled);
        let is_stall = matches!(code, Code::Stalled | Code::StepStalled) && !is_given_up;
        let is_new = view.postgres().overdue.iter().any(|check| check.waited.is_zero());
        assert!(!is_stall || is_new || diagnosis.since != view.now, "{code} must count from the last progress");
        lines.extend(diagnosis.cause.map(|cause| format!("why: {cause} [{code}]")));
        lines.extend(diagnosis.hint.map(|hint| format!("hint: {hint}")));
    }
    lines.extend(plan.notes.iter().map(note));
    lines.extend(plan.actions.iter().map(|act| format!("action: {}", self::act(act))));
    lines.extend(plan.housekeeping.iter().map(|act| format!("housekeeping: {}", self::act(act))));
    if plan.then == Then::ObserveAgain {
        lines.push("then: next cycle at once".into());
    }
    if !plan.updates.is_empty() {
        let updates: Vec<String> = plan.updates.iter().map(|update| format!("{update:?}")).collect();
        lines.push(format!("state updates: {}", updates.join(", ")));
    }
    lines
}

fn verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Promote(_) => "Promote".into(),
        Verdict::TakeOver(_) => "TakeOver".into(),
        Verdict::Publish(_) => "Publish".into(),
        Verdict::Run(_) => "Run".into(),
        Verdict::Repoint { .. } => "Repoint".into(),
        Verdict::ResetKeys(_) => "ResetKeys".into(),
        Verdict::SetOperation { .. } => "SetOperation".into(),
        Verdict::Stay
        | Verdict::Renew
        | Verdict::Acquire
        | Verdict::Demote(_)
        | Verdict::FenceAndDemote
        | Verdict::Fence
        | Verdict::Release(_)
        | Verdict::BeginBootstrap
        | Verdict::FinishBootstrap(_)
        | Verdict::AbandonBootstrap
        | Verdict::ClearInitialize
        | Verdict::ClaimInitialize(_)
        | Verdict::CancelAndDemote(_)
        | Verdict::Cancel
        | Verdict::Exit(_) => format!("{verdict:?}"),
    }
}

pub fn note(note: &Note) -> String {
    let level = match note.level {
        NoteLevel::Info => "info",
        NoteLevel::Warning => "warning",
        NoteLevel::Error => "error",
        NoteLevel::Critical => "critical",
    };
    format!("{level}: {}", note.text.trim_end().replace('\n', "\\n"))
}

pub fn fact(fact: &Fact) -> String {
    match fact {
        Fact::Peers(questions) => {
            let each: Vec<String> =
                questions.iter().map(|question| format!("{} (for {:?})", question.name, question.timeout)).collect();
            each.join(", ")
        }
        Fact::RecoveryMatch(to) => format!("whether the recovery configuration follows {}", upstream(to)),
        Fact::Divergence(_, from) => format!("whether the local data has diverged from {}", upstream(from)),
        Fact::TimelineFingerprint(timeline) => format!("what timeline {timeline} has as fingerprint"),
        Fact::StoppedPrimary => "whether the stopped primary has unlogged tables".into(),
        Fact::Failsafe(question) => {
            format!(
                "whether [{}] acknowledge the failsafe request (for {:?})",
                names(question.members.keys()),
                question.timeout
            )
        }
        Fact::HistoryFile(timeline) => format!("for the local history file of timeline {timeline}"),
    }
}

pub fn names<'a>(names: impl Iterator<Item = &'a MemberName>) -> String {
    names.map(MemberName::as_str).collect::<Vec<_>>().join(", ")
}

pub fn upstream(upstream: &Upstream) -> String {
    match upstream {
        Upstream::None => "nobody".into(),
        Upstream::Member(member) => format!("{} at {}:{}", member.name, member.host, member.port),
        Upstream::Remote(remote) => remote.name().to_string(),
    }
}

pub fn act(act: &Action) -> String {
    match act {
        Action::Dcs(write) => self::write(write),
        Action::Command(command) => self::command(command),
        Action::Start(job) => self::job(job),
        Action::Cancel => "cancel the running job".into(),
        Action::Fence => "kill PostgreSQL at once".into(),
        Action::Exit(how) => format!("exit {how:?}"),
    }
}

pub fn write(write: &DcsWrite) -> String {
    match write {
        DcsWrite::Acquire => "take the lock if it is free".into(),
        DcsWrite::Renew { status, failsafe } => {
            let status = status.iter().map(|status| format!(", {}", self::status(status)));
            let failsafe = failsafe.iter().map(|members| format!(", failsafe [{}]", names(members.keys())));
            format!("renew the lock{}", status.chain(failsafe).collect::<String>())
        }
        DcsWrite::Take => "take the lock unconditionally".into(),
        DcsWrite::TakeOver(takeover) => {
            let (sync, expected_version) = (takeover.sync.clone(), Some(takeover.sync_version.clone()));
            let key = self::write(&DcsWrite::SetSync { sync, expected_version });
            format!("take the lock from {} and {key}", takeover.leader.value)
        }
        DcsWrite::Release { last: None } => "release the lock".into(),
        DcsWrite::Release { last: Some(last) } => {
            format!("release the lock with last position {} on tl {}", last.publish, last.timeline)
        }
        DcsWrite::BeginBootstrap => "create an empty initialize key".into(),
        DcsWrite::SetInitialize { id, expected_version: Some(_) } => format!("write {id} to the initialize key"),
        DcsWrite::SetInitialize { id, expected_version: None } => format!("create the initialize key with {id}"),
        DcsWrite::DeleteInitialize(_) => "delete the initialize key".into(),
        DcsWrite::SetConfig(config) => format!("write the config key: {} settings", config.len()),
        DcsWrite::ClearFailover(version) => format!("clear the failover key read as {}", version.as_str()),
        DcsWrite::SetFailover { request, expected_version: None } => {
            format!("request a switchover to {:?}", request.candidate)
        }
        DcsWrite::SetFailover { request, expected_version: Some(cleared) } if request.leader.is_some() => {
            format!("request a switchover to {:?} in the key read as {}", request.candidate, cleared.as_str())
        }
        DcsWrite::SetFailover { request, expected_version: Some(expected_version) } => {
            format!(
                "reduce the failover key read as {} to candidate {:?}",
                expected_version.as_str(),
                request.candidate
            )
        }
        DcsWrite::SetSync { sync, expected_version } => {
            let standbys: Vec<&str> = sync.standbys.iter().map(tamada_model::MemberName::as_str).collect();
            let leader = sync.leader.as_ref().map_or("nobody", |leader| leader.as_str());
            let quorum = if sync.quorum == 0 { String::new() } else { format!(", quorum {}", sync.quorum) };
            let read = expected_version
                .as_ref()
                .map_or("absent".into(), |expected_version| format!("read as {}", expected_version.as_str()));
            let course = match sync.leader_timeline {
                None => String::new(),
                Some(LeaderTimeline { timeline, promoted_from: None }) => format!(", tl {timeline}"),
                Some(LeaderTimeline { timeline, promoted_from: Some(from) }) => {
                    format!(", tl {timeline} promoted from {from}")
                }
            };
            let tamada_model::FastFailover { config, revoking, revoked } = &sync.fast_failover;
            let fast: String = (config.iter().map(|version| format!(", fast for config {}", version.as_str())))
                .chain(revoking.then(|| ", revoking".to_owned()))
                .chain(revoked.iter().map(|name| format!(", revoked {name}")))
                .collect();
            format!("write the sync key {read}: {leader} with [{}]{quorum}{course}{fast}", standbys.join(", "))
        }
        DcsWrite::DeleteSync(expected_version) => format!("delete the sync key read as {}", expected_version.as_str()),
        DcsWrite::SetOperation { operation: Operation::Upgrade(upgrade), .. } => {
            format!("write the upgrade key: {}", super::upgrade::render(upgrade))
        }
        DcsWrite::SetOperation { operation: Operation::Pitr(pitr), .. } => {
            format!("write the pitr key: {}", super::pitr::render(pitr))
        }
        DcsWrite::SetHistory(entries) => {
            let each: Vec<String> = entries
                .iter()
                .map(|entry| {
                    let known = if entry.at.is_some() { "" } else { " incomplete" };
                    let leader = entry.new_leader.as_ref().map_or(String::new(), |name| format!(" then led by {name}"));
                    let lost = entry.loss.as_ref().map_or(String::new(), |loss| format!(", {loss}"));
                    format!("{} at {}{leader}{known}{lost}", entry.timeline, entry.lsn)
                })
                .collect();
            format!("write the history key: [{}]", each.join(", "))
        }
    }
}

fn status(status: &Status) -> String {
    let slots: Vec<String> = status.slots.iter().map(|(name, lsn)| format!("{name} {lsn}")).collect();
    let switchback = status.switchback.as_ref().map(|name| format!(", switchback to {name}")).unwrap_or_default();
    let logical = match status.logical_slots.is_empty() {
        true => String::new(),
        false => format!(", logical [{}]", status.logical_slots.join(", ")),
    };
    let (slots, kept) = (slots.join(", "), status.retain_slots.join(", "));
    let undeclared: String = status.undeclared_slots.keys().map(|name| format!(", undeclared {name}")).collect();
    format!("at {}, slots [{slots}], kept [{kept}]{logical}{undeclared}{switchback}", status.optime)
}

pub fn command(command: &Command) -> String {
    match command {
        Command::Repoint { upstream, role } => {
            format!("point to {} by reload, as {}", self::upstream(upstream), role.text())
        }
        Command::SetRole(role) => format!("role is {} now", role.text()),
        Command::FireRoleChange(role) => format!("callback on_role_change {}", role.text()),
        Command::FireOnStart => "callback on_start".into(),
        Command::ReconnectNow => "reconnect to the upstream now".into(),
        Command::ForgetReplacement => "forget that the data was replaced".into(),
        Command::ResumeReplay => "resume WAL replay".into(),
        Command::TerminateConflicts => "terminate the sessions that block replay".into(),
        Command::MoveHistoryFilesAside => "move stale history files aside".into(),
        Command::SyncSlots(plan) => format!("slots: {}", slots(plan)),
        Command::SetSyncNames(names) if names.holds_commits() => format!("set synchronous_standby_names to {names}"),
        Command::SetSyncNames(_) => "clear synchronous_standby_names".into(),
        Command::CheckpointAfterPromote => "begin a checkpoint".into(),
    }
}

fn history_condition(history_condition: ConsumerHistory) -> String {
    match history_condition {
        ConsumerHistory::Compatible => String::new(),
        ConsumerHistory::Fingerprint(origin) => {
            format!(" if tl {} has fingerprint {:x}", origin.timeline, origin.checksum)
        }
        ConsumerHistory::Unknown => " if it is there".to_owned(),
    }
}

fn slots(plan: &SlotPlan) -> String {
    let each: Vec<String> = plan
        .wanted
        .iter()
        .map(|slot| match (slot.consumer, slot.lsn) {
            (SlotConsumer::Here, Some(lsn)) => {
                format!("{}{} at {lsn} or later", slot.name, history_condition(slot.history))
            }
            (SlotConsumer::Here, None) => format!("{}{}", slot.name, history_condition(slot.history)),
            (SlotConsumer::Elsewhere, Some(lsn)) => format!("{} kept at {lsn}", slot.name),
            (SlotConsumer::Elsewhere, None) => format!("{} kept", slot.name),
            (SlotConsumer::Absent, _) if slot.history == ConsumerHistory::Unknown => {
                format!("{} if it is there", slot.name)
            }
            (SlotConsumer::Absent, _) => format!("{} as it is", slot.name),
        })
        .collect();
    let unknown = if plan.keep_unknown { ", unknown ones stay" } else { "" };
    let ignored = plan.ignore.iter().filter_map(|slot| slot.get("name")?.as_str());
    let ignored: String = ignored.map(|name| format!(", {name} is ignored")).collect();
    // Slots left over from a time as primary are dropped once another member is the leader.
    let kept =
        if plan.place == SlotServerRole::Primary || plan.has_leader { "" } else { ", a former primary's slots stay" };
    format!("[{}]{unknown}{ignored}{kept}{}", each.join(", "), logical_slots(plan))
}

/// `, logical [cdc at 0/5000], hot_standby_feedback through b on a`
fn logical_slots(plan: &SlotPlan) -> String {
    let each: Vec<String> = plan
        .logical
        .iter()
        .map(|slot| slot.lsn.map_or(slot.name.clone(), |lsn| format!("{} at {lsn}", slot.name)))
        .collect();
    let logical = if each.is_empty() { String::new() } else { format!(", logical [{}]", each.join(", ")) };
    let feedback = match &plan.place {
        _ if !plan.feedback => String::new(),
        SlotServerRole::Standby { leader: Some(leader), feedback_slot: Some(slot) } => {
            format!(", hot_standby_feedback through {slot} on {}", leader.name)
        }
        SlotServerRole::Standby { .. } | SlotServerRole::Primary => ", hot_standby_feedback".into(),
    };
    let deferred = if plan.defers_failover_flag { " without failover" } else { "" };
    format!("{logical}{deferred}{feedback}")
}

pub fn job(job: &Job) -> String {
    let limit = |timeout: &Option<std::time::Duration>| timeout.map_or(String::new(), |t| format!(" within {t:?}"));
    match job {
        Job::Bootstrap => "bootstrap".into(),
        Job::PostBootstrap => "post_bootstrap".into(),
        Job::Clone { source, then_follow } => format!("clone {}, then follow {}", from(source), upstream(then_follow)),
        Job::Reinitialize { source, then_follow, only_basebackup, old_data } => {
            let only = if *only_basebackup { " by basebackup only" } else { "" };
            let first = if *old_data == OldData::SetAside { "set the data aside, " } else { "" };
            format!("{first}reinitialize {}{only}, then follow {}", from(source), upstream(then_follow))
        }
        Job::StartPrimary { sync_names: Some(names), .. } => format!("start PostgreSQL as a primary with {names}"),
        Job::StartPrimary { timeout, sync_names: None } => format!("start PostgreSQL as it is within {timeout:?}"),
        Job::StartStandby { upstream, role, timeout } => {
            format!("start as {} following {}{}", role.text(), self::upstream(upstream), limit(timeout))
        }
        Job::ChangeUpstream { upstream, role } => {
            format!("restart as {} following {}", role.text(), self::upstream(upstream))
        }
        Job::Restart { timeout } => format!("restart{}", limit(timeout)),
        Job::CopySlots { from, slots } => {
            let names: Vec<&str> = slots.iter().map(|slot| slot.name.as_str()).collect();
            format!("restart with the logical slots [{}] of {}", names.join(", "), from.name)
        }
        Job::Promote { wait, is_handed_over: false } => format!("promote, waiting {wait:?} for it to be writable"),
        Job::Promote { wait, is_handed_over: true } => {
            format!("promote after a handover, waiting {wait:?} for it to be writable")
        }
        Job::CrashRecovery => "crash recovery in single-user mode".into(),
        Job::Rewind { from, source_has_checkpointed, kept, .. } => {
            let after = if *source_has_checkpointed { "" } else { " after a checkpoint there" };
            let unless = match kept {
                KeptCommits::None => String::new(),
                KeptCommits::All => ", unless it has commits past the fork".to_owned(),
                KeptCommits::AfterFailover(at) => format!(", unless it was started and committed after {}", at.utc()),
            };
            format!("pg_rewind from {}{after}{unless}", upstream(from))
        }
        Job::Stop(stop) => self::stop(stop),
        Job::AbandonBootstrap => "stop PostgreSQL and move its data aside".into(),
        Job::Detach => "detach".into(),
        Job::ReadArchive { replays: true } => "read and replay the archive".into(),
        Job::ReadArchive { replays: false } => "read the archive".into(),
        Job::Pitr(job) => job.text(),
        Job::Upgrade(job) => job.text(),
    }
}

fn stop(stop: &Stop) -> String {
    let mode = match stop.mode {
        StopMode::Fast => "fast",
        StopMode::Immediate => "immediately",
    };
    let checkpoint = match stop.checkpoint {
        CheckpointFirst::Yes => " after a checkpoint",
        CheckpointFirst::No => "",
    };
    let limit = stop.timeout.map_or(String::new(), |timeout| format!(", immediate after {timeout:?}"));
    let report = if stop.report_shutdown { ", reporting the shutdown checkpoint" } else { "" };
    format!("stop PostgreSQL {mode}{checkpoint}{limit}{report} ({})", stop.purpose)
}

fn from(source: &CloneSource) -> String {
    match source {
        CloneSource::Member { member, is_leader: true } => format!("from leader {}", member.name),
        CloneSource::Member { member, is_leader: false } => format!("from replica {}", member.name),
        CloneSource::Remote(remote) => format!("from {}", remote.name()),
        CloneSource::WithoutLeader => "without a leader".into(),
    }
}

pub fn outcome(outcome: &WriteOutcome) -> &'static str {
    match outcome {
        WriteOutcome::Done => "done",
        WriteOutcome::Conflict => "refused",
        WriteOutcome::Indeterminate(_) => "indeterminate",
        WriteOutcome::Failed(_) => "failed",
    }
}

pub fn member(record: &Member) -> String {
    let mut text = record.state.clone().unwrap_or_default();
    if let Some(role) = record.role {
        text += &format!(" {}", role.text());
    }
    if let Some(timeline) = record.timeline {
        text += &format!(" tl {timeline}");
    }
    if let Some(origin) = record.fingerprint {
        text += &format!(", tl {} has fingerprint {:x}", origin.timeline, origin.checksum);
    }
    if record.checkpoint_after_promote == Some(false) {
        text += ", checkpoint after promotion not done";
    }
    if record.scheduled_restart.is_some() {
        text += ", restart planned";
    }
    if record.tags.nosync() {
        text += ", nosync";
    }
    if record.wal_stopped {
        text += ", no WAL arrives";
    }
    if record.pause {
        text += ", paused";
    }
    text
}

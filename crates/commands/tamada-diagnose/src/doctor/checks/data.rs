//! The checks of WAL archiving, backups and replication slots.

use std::time::Duration;

use tamada_model::{PeerResponse, WalBytes, rough_duration};
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::diagnostics::{Slot, Trial, Verdict};

use super::{Input, elapsed, host, server, stanza, trials};
use crate::backups::{ownership, pgbackrest_remedy};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::{MemberFacts, Repository};

/// A WAL file that has waited this long is not being archived, whatever `pg_stat_archiver` says.
pub const MAX_ARCHIVE_DELAY: Duration = Duration::from_secs(300);

const ADD_SECTION: &str = "give it the others' backup section and reload; on a cluster from tamada init, sudo tamada init \
                           migrate on each host shares that section";

/// The rule of `archiving-fails`, for a member whose oldest WAL file has `waited`. `failed` is the file of the last
/// attempt, if that has failed.
pub fn overdue_archiving(name: &str, failed: Option<&str>, files: u64, waited: Duration) -> Option<(Severity, String)> {
    let is_overdue = waited > MAX_ARCHIVE_DELAY;
    let cause = match failed {
        Some(file) => format!("cannot archive {file}"),
        None if is_overdue => "does not keep up with archiving, or its archive_command hangs".to_owned(),
        None => return None,
    };
    let message = format!("{name} {cause}; WAL files waiting: {files}, the oldest for {}", rough_duration(waited));
    Some((if is_overdue { Severity::Critical } else { Severity::Warning }, message))
}

pub fn archiving(input: &Input<'_>, findings: &mut Findings) -> String {
    let (keys, mut archivers) = (&input.cluster.keys, Vec::new());
    let cause = ownership(keys, &BackupTasks::of(keys)).filter(|own| own.withheld).map(stanza::code);
    let members = input.each(findings, |member| {
        let server = server(member)?;
        Ok((server, host(member)?.archive_backlog.as_ref().map_err(String::clone)?, member.facts.sent_at))
    });
    for (name, (server, backlog, now)) in members {
        if !server.archives {
            if input.is_leader(name) && input.cluster.settings.standby_cluster.is_none() {
                let message = format!("archive_mode is off on {name}, so there is no point-in-time recovery");
                findings.add(Severity::Note, Code::ArchivingOff, message).on(name);
            }
            continue;
        }
        archivers.push(name);
        let Some(waited) = backlog.oldest_at.map(|oldest| elapsed(oldest, now)) else { continue };
        let overdue = overdue_archiving(name, server.failed_archive.as_deref(), backlog.files, waited);
        let Some((status, message)) = overdue else { continue };
        let member = input.cluster.members.iter().find(|member| member.name.as_str() == name);
        let trial = member.and_then(|member| archive_trial(input, member)?.ok());
        let hint = if let Some(cause) = cause {
            format!("the agent holds the WAL back; follow the hint for {}", cause.text())
        } else if let Some(remedy) = trial.and_then(|trial| pgbackrest_remedy(&trial.detail, input.ctl)) {
            remedy
        } else if server.failed_archive.is_none() {
            format!("if one archive_command has run on {name} for minutes, end it; PostgreSQL then repeats it")
        } else {
            format!("PostgreSQL's log on {name} has the output of archive_command; pg_wal grows until it succeeds")
        };
        findings.add(status, Code::ArchivingFails, message).on(name).hint(hint);
    }
    let tried = match after_promotion(input, findings).join(", ") {
        names if names.is_empty() => names,
        names => format!(
            "; archive_command reaches the repository from {names} (write access is checked only for a directory)"
        ),
    };
    match archivers.is_empty() {
        true => "no member is expected to archive WAL".to_owned(),
        false => format!("no WAL file is overdue on {}{tried}", archivers.join(", ")),
    }
}

/// The member's trial, if it can become the leader of a cluster that archives.
fn archive_trial<'a>(input: &Input<'_>, member: &'a MemberFacts) -> Option<Result<&'a Trial, String>> {
    let archives = server(input.leader()?.diagnostics.as_ref().ok()?).ok()?.archives;
    let diagnosed = member.diagnostics.as_ref().ok().filter(|_| archives && input.can_lead(member.name.as_str()))?;
    Some(trials(diagnosed).map(|trials| &trials.archiving).map_err(String::from))
}

fn replica_cannot_archive(input: &Input<'_>, member: &MemberFacts) -> bool {
    !input.is_leader(member.name.as_str())
        && matches!(archive_trial(input, member), Some(Ok(Trial { verdict: Verdict::Failed | Verdict::Off, .. })))
}

fn lacks_section(input: &Input<'_>, member: &MemberFacts) -> bool {
    let has_one =
        |other: &MemberFacts| matches!(other.repository, Ok(Repository::Read { .. } | Repository::Unreadable(_)));
    matches!(member.repository, Ok(Repository::NotConfigured)) && input.cluster.members.iter().any(has_one)
}

/// Returns the members whose trial has passed.
fn after_promotion<'a>(input: &Input<'a>, findings: &mut Findings) -> Vec<&'a str> {
    let mut passed = Vec::new();
    for member in &input.cluster.members {
        let name = member.name.as_str();
        // The check of the backups reports a repository that cannot be read.
        let is_reported = findings.has_any_on(name) || matches!(member.repository, Ok(Repository::Unreadable(_)));
        let Trial { verdict, detail } = match archive_trial(input, member).filter(|_| !is_reported) {
            Some(Ok(trial)) => trial,
            Some(Err(reason)) => {
                findings.not_checked_on(name, &reason);
                continue;
            }
            None => continue,
        };
        match verdict {
            Verdict::Passed => passed.push(name),
            Verdict::Unsupported if input.is_leader(name) => {}
            Verdict::Unsupported => findings.cannot_be_checked(&format!("whether {name} could archive; {detail}")),
            Verdict::Unknown
            | Verdict::WrongPassword
            | Verdict::NotAdmitted
            | Verdict::NotPrivileged
            | Verdict::ServerError => {
                findings.not_checked_on(name, &format!("the trial of archive_command: {detail}"));
            }
            Verdict::Off | Verdict::Failed => {
                let mut hint = match *verdict == Verdict::Off {
                    true => {
                        format!("set archive_mode for {name} too, then: {}", input.rolling_restart())
                    }
                    false => format!(
                        "install and configure the program on {name}; pgBackRest needs write access to the cluster's \
                         repository, and the member's postgresql.data_dir as pg1-path"
                    ),
                };
                if lacks_section(input, member) {
                    hint = format!("{hint}. Also {ADD_SECTION}");
                }
                let message = format!("{name} could not archive WAL as the leader: {detail}");
                findings.warn(Code::ArchivingWouldFail, message).on(name).pgbackrest_remedy_or(input.ctl, hint);
            }
        }
    }
    passed
}

/// The newest backup that any member finds counts.
/// `running` describes the backup that is being taken.
pub fn backups(input: &Input<'_>, running: Option<String>, findings: &mut Findings) -> String {
    let members = &input.cluster.members;
    let mut ages = Vec::new();
    for member in members {
        let name = member.name.as_str();
        match &member.repository {
            Err(reason) => findings.not_checked_on(name, reason),
            Ok(Repository::NotConfigured) if lacks_section(input, member) && !replica_cannot_archive(input, member) => {
                let message = format!("{name} has no backup section, so a point-in-time recovery would be refused");
                findings.warn(Code::BackupSectionMissing, message).on(name).hint(ADD_SECTION);
            }
            Ok(Repository::NotConfigured) => {}
            Ok(Repository::Unreadable(error)) if replica_cannot_archive(input, member) => {
                let message = format!("{name} cannot list backups, and could not archive WAL as the leader: {error}");
                let hint = format!("{name} needs pgBackRest, with the same repository, stanza and keys as the leader");
                findings.warn(Code::BackupRepositoryUnusable, message).on(name).pgbackrest_remedy_or(input.ctl, hint);
            }
            Ok(Repository::Unreadable(error)) => findings
                .warn(Code::BackupRepositoryUnusable, format!("{name} cannot list backups: {error}"))
                .on(name)
                .pgbackrest_remedy_or(
                    input.ctl,
                    "correct backup.pgbackrest or pgBackRest's own configuration; test with pgbackrest check",
                ),
            Ok(Repository::Read { stanza, system_id, last_backup_age }) => {
                match input.cluster.keys.system_id().filter(|ours| ours != system_id) {
                    None => ages.push(*last_backup_age),
                    Some(ours) => {
                        let message = format!("the stanza {stanza} of {name} is for system {system_id}, not {ours}");
                        let hint = format!(
                            "name this cluster's stanza; after pg_upgrade, run pgbackrest stanza-upgrade; if the \
                             cluster was restored from before an upgrade: {} --new NAME",
                            input.ctl.bare("backups stanza")
                        );
                        findings.add(Severity::Critical, Code::BackupRepositoryUnusable, message).on(name).hint(hint);
                    }
                }
            }
        }
    }
    if members.is_empty() {
        findings.not_checked("the cluster has no members");
    } else if members.iter().all(|member| matches!(member.repository, Ok(Repository::NotConfigured))) {
        super::backup_tasks::not_configured(input, findings);
    }
    let newest = ages.iter().flatten().min();
    let message = match (newest.map(|age| format!("the last backup ended {} ago", rough_duration(*age))), &running) {
        (Some(last), Some(running)) => format!("{last}; {running}"),
        (Some(last), None) => last,
        (None, Some(running)) => format!("the first backup of this data has not ended yet; {running}"),
        (None, None) => "the repository holds no backup of the current data".to_owned(),
    };
    if !ages.is_empty() && newest.is_none_or(|age| *age > input.limits.backup_age) {
        let limit = rough_duration(input.limits.backup_age);
        let hint = match running {
            Some(_) => format!("wait for it; {} shows the progress", input.ctl.bare("backups")),
            None => format!(
                "run {}, and check backup.schedule; with a repository host, take backups there. The limit is {limit}",
                input.ctl.bare("backup")
            ),
        };
        findings.warn(Code::BackupTooOld, &message).hint(hint);
    }
    message
}

/// Every member that can be promoted needs a copy of the logical slots that are meant to outlive the primary.
fn slot_copies(input: &Input<'_>, findings: &mut Findings) {
    let required = &input.cluster.keys.status.logical_slots;
    for member in input.cluster.members.iter().filter(|member| !member.key.tags.nofailover()) {
        let (name, PeerResponse::Answered(status)) = (member.name.as_str(), &member.status) else { continue };
        let Some(slots) = status.missing_slots(required) else { continue };
        let message = format!(
            "{name} has no usable copy of {slots}: a switchover to it is refused, and a failover loses the slot"
        );
        let hint = if member.key.tags.nostream() {
            format!("a member tagged nostream gets no copy: tag {name} nofailover, or remove nostream")
        } else if member.key.tags.replicatefrom().is_some() {
            format!(
                "PostgreSQL copies no failover slot to a cascading replica: tag {name} nofailover, or remove \
                 replicatefrom. For a permanent slot, see the agent's log on {name}"
            )
        } else if !input.cluster.keys.status.undeclared_slots.is_empty() {
            format!(
                "a copy becomes usable once the consumer has advanced. Before PostgreSQL 17, the standbys restart for an \
                 undeclared slot one at a time and at most hourly, but at once if you declare it under slots. If this \
                 lasts, see the logs of the agent and of PostgreSQL on {name}"
            )
        } else {
            format!(
                "a copy becomes usable once the consumer has advanced; without manage_synchronized_standby_slots, a \
                 failover slot also needs sync_replication_slots and hot_standby_feedback. If this lasts, see the logs \
                 of the agent and of PostgreSQL on {name}"
            )
        };
        findings.warn(Code::SlotNotCopied, message).on(name).hint(hint);
    }
}

pub fn slots(input: &Input<'_>, findings: &mut Findings) -> String {
    slot_copies(input, findings);
    let mut most = 0;
    for (name, server) in input.each(findings, server) {
        blocked_consumers(input, name, &server.blocking_slots, findings);
        for slot in &server.slots {
            if input.is_leader(name) {
                consumer(input, name, slot, findings);
            }
            most = most.max(slot.retained_bytes);
        }
        super::slot_wal::check(input, name, server, findings);
    }
    format!("no slot retains more than {} of WAL", WalBytes::new(most).pretty())
}

/// Whether the consumer of one of the leader's slots has missed changes, or could in a failover.
fn consumer(input: &Input<'_>, leader: &str, slot: &Slot, findings: &mut Findings) {
    let (name, edit, settings) = (&slot.name, input.edit_config(), &input.cluster.settings);
    if let Some(text) = &slot.gap {
        let hint = "copy the consumer's data again, with a new slot: on a subscriber, DROP SUBSCRIPTION, empty its tables, \
                    and CREATE SUBSCRIPTION. This finding ends when the slot is dropped";
        findings.warn(Code::SlotGap, text).on(leader).about(name).hint(hint);
    }
    if slot.held != Some(false) || slot.lost || input.cluster.members.len() < 2 {
        return;
    }
    let (message, hint) = if input.cluster.keys.status.logical_slots.contains(name) {
        let hint = match settings.manage_synchronized_standby_slots {
            true => {
                "that needs PostgreSQL 17.7, 18.1 or later, a synchronous standby, and for a permanent slot no member \
                     that runs Patroni or an older Tamada"
                    .to_owned()
            }
            false => format!(
                "in a synchronous mode on PostgreSQL 17.7, 18.1 or later: {edit} -s \
                 manage_synchronized_standby_slots=true"
            ),
        };
        (
            format!(
                "the consumer of the slot {name} does not wait for the standbys, so it can miss changes in a failover"
            ),
            hint,
        )
    } else {
        let hint = format!(
            "unless it is in ignore_slots, a limit on the WAL of slots lets it survive: {edit} -s \
             max_slot_wal_keep_percent=25; or declare it under slots"
        );
        (format!("the logical slot {name} exists only on {leader}, and is lost when the leader changes"), hint)
    };
    findings.add(Severity::Note, Code::SlotNotHeld, message).on(leader).about(name).hint(hint);
}

fn blocked_consumers(input: &Input<'_>, name: &str, slots: &[String], findings: &mut Findings) {
    if slots.is_empty() {
        return;
    }
    let message = format!(
        "consumers of failover slots on {name} get no changes: synchronized_standby_slots lists {}, which no standby uses",
        slots.join(", ")
    );
    let hint = match input.cluster.settings.manage_synchronized_standby_slots {
        true => format!("a synchronous standby is missing: tamadactl why {}", input.ctl.scope),
        false => format!(
            "correct the parameter, or in a synchronous mode: {} -s manage_synchronized_standby_slots=true",
            input.edit_config()
        ),
    };
    findings.warn(Code::SlotBlocksConsumers, message).on(name).hint(hint);
}

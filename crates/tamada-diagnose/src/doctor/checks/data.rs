//! The checks of WAL archiving, backups and replication slots.

use std::time::Duration;

use tamada_model::{PeerResponse, WalBytes, rough_duration};

use super::{Input, elapsed, host, server};
use crate::doctor::finding::{Code, Findings, Status};
use crate::doctor::observe::Repository;

/// A WAL file that has waited this long is not being archived, whatever `pg_stat_archiver` says.
const MAX_ARCHIVE_DELAY: Duration = Duration::from_secs(300);

pub fn archiving(input: &Input<'_>, findings: &mut Findings) -> String {
    let mut archivers = Vec::new();
    let members = input.each(findings, |member| {
        let server = server(member)?;
        Ok((server, host(member)?.archive_backlog.as_ref().map_err(String::clone)?, member.facts.sent_at))
    });
    for (name, (server, backlog, now)) in members {
        if !server.archives {
            let is_leader = input.leader().is_some_and(|leader| leader.name.as_str() == name);
            if is_leader && input.cluster.settings.standby_cluster.is_none() {
                let message = format!("archive_mode is off on {name}, so there is no point-in-time recovery");
                findings.add(Status::Note, Code::ArchivingOff, message).on(name);
            }
            continue;
        }
        archivers.push(name);
        let Some(waited) = backlog.oldest_at.map(|oldest| elapsed(oldest, now)) else { continue };
        let (status, cause) = match (&server.failed_archive, waited > MAX_ARCHIVE_DELAY) {
            (Some(file), true) => (Status::Critical, format!("cannot archive {file}")),
            (Some(file), false) => (Status::Warning, format!("cannot archive {file}")),
            (None, true) => (Status::Critical, "does not keep up with archiving".to_owned()),
            (None, false) => continue,
        };
        let message =
            format!("{name} {cause}; WAL files waiting: {}, the oldest for {}", backlog.files, rough_duration(waited));
        let hint =
            format!("PostgreSQL's log on {name} has the output of archive_command; pg_wal grows until it succeeds");
        findings.add(status, Code::ArchivingFails, message).on(name).hint(hint);
    }
    match archivers.is_empty() {
        true => "no member is expected to archive WAL".to_owned(),
        false => format!("no WAL file is overdue on {}", archivers.join(", ")),
    }
}

/// One member with a `backup` section is enough, and the newest backup that any member finds counts.
pub fn backups(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = &input.cluster.members;
    let mut ages = Vec::new();
    for member in members {
        let name = member.name.as_str();
        match &member.repository {
            Err(reason) => findings.not_checked_on(name, reason),
            Ok(Repository::NotConfigured) => {}
            Ok(Repository::Unreadable(error)) => findings
                .add(Status::Warning, Code::BackupRepositoryUnusable, format!("{name} cannot list backups: {error}"))
                .on(name)
                .hint("correct backup.pgbackrest or pgBackRest's own configuration; test with pgbackrest check"),
            Ok(Repository::Read { stanza, system_id, last_backup_age }) => {
                match input.cluster.keys.system_id().filter(|ours| ours != system_id) {
                    None => ages.push(*last_backup_age),
                    Some(ours) => {
                        let message = format!("the stanza {stanza} of {name} is for system {system_id}, not {ours}");
                        let hint = "name this cluster's stanza, or after pg_upgrade run pgbackrest stanza-upgrade";
                        findings.add(Status::Critical, Code::BackupRepositoryUnusable, message).on(name).hint(hint);
                    }
                }
            }
        }
    }
    if members.is_empty() {
        findings.not_checked("the cluster has no members");
    } else if members.iter().all(|member| matches!(member.repository, Ok(Repository::NotConfigured))) {
        let message = "no member has a backup.pgbackrest section, so the age of the last backup is unknown";
        findings.add(Status::Note, Code::BackupsNotConfigured, message);
    }
    let newest = ages.iter().flatten().min();
    let message = newest.map_or("the repository holds no backup".to_owned(), |age| {
        format!("the last backup ended {} ago", rough_duration(*age))
    });
    if !ages.is_empty() && newest.is_none_or(|age| *age > input.limits.backup_age) {
        let hint = format!(
            "run pgbackrest backup and check its schedule; the limit is {}",
            rough_duration(input.limits.backup_age)
        );
        findings.add(Status::Warning, Code::BackupTooOld, &message).hint(hint);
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
        } else {
            format!(
                "a copy becomes usable once the consumer has advanced; a failover slot also needs \
                 sync_replication_slots and hot_standby_feedback. If this lasts, see the logs of the agent and of \
                 PostgreSQL on {name}"
            )
        };
        findings.add(Status::Warning, Code::SlotNotCopied, message).on(name).hint(hint);
    }
}

pub fn slots(input: &Input<'_>, findings: &mut Findings) -> String {
    slot_copies(input, findings);
    let mut most = 0;
    for (name, server) in input.each(findings, server) {
        for slot in &server.slots {
            most = most.max(slot.retained_bytes);
            let owner = input.cluster.members.iter().find(|member| member.name.slot_name() == slot.name);
            let hint = match owner {
                Some(owner) => format!("tamadactl why {} {}", input.scope, owner.name),
                None if input.cluster.keys.absent_members().any(|absent| absent == slot.name) => {
                    "start the member that used it; the slot is dropped after member_slots_ttl".to_owned()
                }
                None if input.cluster.settings.permanent_slots.contains_key(&slot.name) => format!(
                    "repair its consumer, or drop it: tamadactl edit-config {} -s slots.{}=null",
                    input.scope, slot.name
                ),
                None => format!("repair its consumer, or on {name}: SELECT pg_drop_replication_slot('{}')", slot.name),
            };
            if slot.lost {
                let message = format!("the slot {} on {name} is unusable: WAL that it needs was removed", slot.name);
                findings.add(Status::Warning, Code::SlotLost, message).on(name).hint(hint);
            } else if slot.retained_bytes > server.max_wal_bytes {
                let message = format!(
                    "the {} slot {} on {name} retains {} of WAL; max_wal_size is {}",
                    if slot.active { "active" } else { "inactive" },
                    slot.name,
                    WalBytes::new(slot.retained_bytes).pretty(),
                    WalBytes::new(server.max_wal_bytes).pretty()
                );
                findings.add(Status::Warning, Code::SlotRetainsWal, message).on(name).hint(hint);
            }
        }
    }
    format!("no slot retains more than {} of WAL", WalBytes::new(most).pretty())
}

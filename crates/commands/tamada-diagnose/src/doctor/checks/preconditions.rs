//! The settings of PostgreSQL, systemd and the DCS that the guarantees assume.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tamada_model::SynchronousMode;
use tamada_wire::diagnostics::{Preconditions, Server};

use super::{Input, server};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::MemberFacts;

const ETCD_WARNING_PERCENT: u8 = 80;

/// Members with the same one share a finding.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Unmet {
    status: Severity,
    code: Code,
    setting: &'static str,
    message: String,
    hint: String,
}

/// An older agent reports none of this. `passed` is the message of the check, which a note does not hide.
pub fn check(input: &Input<'_>, passed: &str, findings: &mut Findings) {
    let mut all: BTreeMap<Unmet, Vec<&str>> = BTreeMap::new();
    let mut unread: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut etcd_percent = None;
    for member in &input.cluster.members {
        let (name, Ok(diagnosed)) = (member.name.as_str(), &member.diagnostics) else { continue };
        let Some(facts) = &diagnosed.facts.preconditions else { continue };
        let mut found = services(facts);
        match server(diagnosed) {
            Ok(server) => found.extend(parameters(input, member, server, facts.uses_pg_rewind)),
            Err(unread) => super::damage::report_unread(input, findings, name, &unread),
        }
        found.into_iter().for_each(|unmet| all.entry(unmet).or_default().push(name));
        facts.unread.iter().for_each(|what| unread.entry(what).or_default().push(name));
        etcd_percent = etcd_percent.max(facts.etcd_used_percent);
    }
    if let Some(percent) = etcd_percent.filter(|percent| *percent >= ETCD_WARNING_PERCENT) {
        let message = format!("etcd's database has {percent} % of its quota; beyond it, etcd refuses writes");
        findings.warn(Code::DcsFilling, message).hint(
            "run etcdctl compact REVISION, and etcdctl defrag for one node at a time; start etcd with \
             --auto-compaction-retention=1h, or raise --quota-backend-bytes",
        );
    }
    let mut worst_first = Vec::from_iter(all);
    worst_first.sort_by_key(|(unmet, _)| Reverse(unmet.status));
    for (Unmet { status, code, setting, message, hint }, names) in worst_first {
        if status == Severity::Note {
            findings.pass_if_empty(passed.to_owned());
        }
        let message = format!("on {}, {message}", names.join(", "));
        findings.add(status, code, message).on_members(&names).about(setting).hint(hint);
    }
    findings.pass_if_empty(passed.to_owned());
    for (what, names) in unread {
        findings.cannot_be_checked(&format!("on {}, {what}", names.join(", ")));
    }
}

fn services(facts: &Preconditions) -> Vec<Unmet> {
    let mut found = Vec::new();
    let mut add = |setting, message: &str, hint: &str| {
        let (message, hint) = (message.to_owned(), hint.to_owned());
        found.push(Unmet { status: Severity::Warning, code: Code::HostSettingUnsafe, setting, message, hint });
    };
    if facts.consul_leaves {
        add(
            "leave_on_terminate",
            "the Consul agent has leave_on_terminate, so its restart ends the member's session and frees its lock",
            "set leave_on_terminate to false in Consul's configuration, and restart Consul while that member is a replica",
        );
    }
    if let Some(mode) = facts.kill_mode.as_deref().filter(|mode| !matches!(*mode, "process" | "none")) {
        add(
            "KillMode",
            &format!("the agent's unit has KillMode={mode}, so systemd kills PostgreSQL whenever the agent ends"),
            "set KillMode=process in that unit, and run: systemctl daemon-reload",
        );
    }
    if facts.removes_ipc {
        add(
            "RemoveIPC",
            "systemd-logind removes PostgreSQL's shared memory when its user, which is no system user, logs out",
            "set RemoveIPC=no in /etc/systemd/logind.conf, and run: systemctl restart systemd-logind",
        );
    }
    found
}

/// A clone, and a subscription that copies a table, name their slots and connections like this.
fn is_transient(name: &str) -> bool {
    name.starts_with("pg_basebackup") || name.starts_with("pg_") && name.contains("_sync_")
}

fn parameters(input: &Input<'_>, member: &MemberFacts, server: &Server, uses_pg_rewind: bool) -> Vec<Unmet> {
    let value = |name: &str| server.parameters.get(name).map_or("", String::as_str);
    let (edit, mut found) = (input.edit_config(), Vec::new());
    let reloaded = "; or correct it in the member's file, or with ALTER SYSTEM RESET, if it is set there";
    let restarted = format!(", then {}", input.rolling_restart());
    let mut add = |status, setting: &'static str, effect: &str, wanted: &str, then: &str| {
        // `restart-pending` has the rest of the cure.
        if !member.key.pending_restart_reason.contains_key(setting) {
            let message = format!("{setting} is {}, so {effect}", value(setting));
            let hint = format!("{edit} -p {setting}={wanted}{then}");
            found.push(Unmet { status, code: Code::ParameterUnsafe, setting, message, hint });
        }
    };
    if value("fsync") == "off" {
        add(Severity::Note, "fsync", "a crash of the host can corrupt the data", "on", reloaded);
    }
    let no_rewind = "pg_rewind cannot bring a former primary back after a failover";
    if value("full_page_writes") == "off" {
        let (status, effect) = match uses_pg_rewind {
            true => (Severity::Warning, no_rewind),
            false => (Severity::Note, "a crash can corrupt the data, unless the file system writes pages atomically"),
        };
        add(status, "full_page_writes", effect, "on", reloaded);
    }
    if uses_pg_rewind && value("wal_log_hints") == "off" && value("data_checksums") == "off" {
        add(Severity::Warning, "wal_log_hints", &format!("without data checksums {no_rewind}"), "on", &restarted);
    }
    if input.cluster.settings.synchronous_mode != SynchronousMode::Off
        && input.can_lead(member.name.as_str())
        && let level @ ("off" | "local" | "remote_write") = value("synchronous_commit")
    {
        let status = if level == "remote_write" { Severity::Note } else { Severity::Warning };
        add(status, "synchronous_commit", "a failover can lose commits despite synchronous mode", "on", reloaded);
    }
    let senders = member.reported.senders.iter().filter(|sender| !is_transient(&sender.application_name)).count();
    let slots = server.slots.iter().filter(|slot| !is_transient(&slot.name)).count();
    for (setting, used, what) in [("max_wal_senders", senders, "WAL sender"), ("max_replication_slots", slots, "slot")]
    {
        if value(setting).parse().is_ok_and(|limit: usize| used >= limit) {
            let effect = format!("no {what} is free for a clone or a returning member");
            add(Severity::Warning, setting, &effect, &(used * 2).to_string(), &restarted);
        }
    }
    found
}

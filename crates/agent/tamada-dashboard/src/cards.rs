//! The small cards: how clients reach the cluster, and its backups.
//!
//! Virtual IPs and running backups are of this second. The other rows come from the last run of `doctor`.

use std::collections::BTreeMap;

use serde::Serialize;
use tamada_config::RouterConfig;
use tamada_diagnose::backups::{last_restored, running};
use tamada_diagnose::doctor::{Code, MemberFacts, Observed, Outcome, Repository, elapsed};
use tamada_model::{Severity, rough_duration};
use tamada_wire::backup_tasks::{BackupTasks, Task};
use tamada_wire::rest::MemberStatus;

use crate::overview::Overview;
use crate::verdict::write_level;

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    label: &'static str,
    #[serde(serialize_with = "write_level")]
    level: Severity,
    text: String,
}

fn row(label: &'static str, level: Severity, text: impl Into<String>) -> Row {
    Row { label, level, text: text.into() }
}

pub fn clients(overview: &Overview<'_>) -> Vec<Row> {
    let primaries = overview.members.iter().filter(|member| member.is_primary);
    let mut rows: Vec<Row> =
        primaries.filter_map(|member| Some(row("Primary", Severity::Ok, member.address.as_ref()?))).collect();
    rows.extend(virtual_ips(&overview.facts.statuses));
    rows.extend(overview.facts.checkup.iter().flat_map(|checkup| checkup.routers.clone()));
    rows
}

fn virtual_ips(statuses: &BTreeMap<String, MemberStatus>) -> Vec<Row> {
    let mut holders: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for (name, status) in statuses {
        for vip in &status.vips {
            holders.entry((!vip.is_for_primary, &vip.ip)).or_default().extend(vip.is_up.then_some(&**name));
        }
    }
    if holders.is_empty() && !statuses.is_empty() {
        return vec![row("Virtual IP", Severity::Unknown, "not configured")];
    }
    let rows = holders.into_iter().map(|((is_for_replicas, ip), names)| {
        let label = if is_for_replicas { "Replica IP" } else { "Virtual IP" };
        match names[..] {
            [] => row(label, Severity::Critical, format!("{ip} on no member that responds")),
            [name] => row(label, Severity::Ok, format!("{ip} on {name}")),
            _ => row(label, Severity::Critical, format!("{ip} on {} at once", names.join(" and "))),
        }
    });
    rows.collect()
}

fn members(observed: &Observed) -> &[MemberFacts] {
    observed.cluster.as_ref().ok().or(observed.without_dcs.as_ref()).map_or(&[], |cluster| &cluster.members)
}

/// Only the serving member's addresses are known.
pub fn routers(observed: &Observed, own_name: &str, own: Option<&RouterConfig>) -> Vec<Row> {
    let router = |member: &MemberFacts| {
        let routing = member.facts()?.routing.as_ref().filter(|routing| routing.has_router)?;
        let name = member.name.as_str();
        if let Some(problem) = routing.problems.iter().find(|problem| problem.code == Code::RouterFailed) {
            return Some(row("Router", Severity::Critical, format!("{name}: {}", problem.message)));
        }
        let own = own.filter(|_| name == own_name).into_iter();
        let ports = own.flat_map(|own| [("writes", &own.read_write), ("reads", &own.read_only)]);
        let ports: String = ports.filter_map(|(what, at)| Some(format!(", {what} at {}", at.as_ref()?))).collect();
        Some(row("Router", Severity::Ok, format!("on {name}{ports}")))
    };
    let rows: Vec<Row> = members(observed).iter().filter_map(router).collect();
    if rows.is_empty() { vec![row("Router", Severity::Unknown, "no member runs one")] } else { rows }
}

/// `None` until `doctor` has run.
pub fn backups(overview: &Overview<'_>) -> Option<Vec<Row>> {
    let (facts, checkup) = (&overview.facts, overview.facts.checkup.as_ref()?);
    let unknown = match overview.leader() {
        Some(_) if checkup.is_outdated || checkup.is_repeated => "being checked".to_owned(),
        Some(leader) => format!("{leader} did not report it at the last check"),
        None => "not checked without a leader".to_owned(),
    };
    let archiving = checkup.archiving.clone().unwrap_or_else(|| row("Archiving", Severity::Unknown, unknown));
    let tasks = BackupTasks::of(facts.keys);
    let in_progress = Task::ALL.into_iter().filter(|_| facts.dcs_error.is_none()).filter_map(|task| {
        // A claim stays in the key if no agent is left to release it.
        let claim = tasks[task].running.as_ref()?;
        facts.keys.member(&claim.member.as_str().into())?;
        let time = rough_duration(elapsed(claim.started_at, facts.at));
        Some(row("Running", Severity::Info, format!("{}, {time} so far", running(&tasks, task)?)))
    });
    Some(checkup.backups.iter().cloned().chain([archiving]).chain(in_progress).collect())
}

/// `results` are those of `doctor`, the worst first.
fn finding(results: &[Outcome], label: &'static str, check: &str) -> Option<Row> {
    let worst = results.iter().find(|result| result.check == check)?;
    (worst.status >= Severity::Warning).then(|| row(label, worst.status, &worst.message))
}

pub fn repository(observed: &Observed, results: &[Outcome]) -> Vec<Row> {
    let members = members(observed);
    let repository = members.iter().find_map(|member| match &member.repository {
        Ok(Repository::Read { stanza, last_backup_age, .. }) => Some((stanza, *last_backup_age)),
        Ok(Repository::NotConfigured | Repository::Unreadable(_)) | Err(_) => None,
    });
    let problem = finding(results, "Repository", "backups");
    let lacks_section = members.iter().any(|member| matches!(member.repository, Ok(Repository::NotConfigured)));
    let has_no_backups = results.iter().any(|result| result.code == Some(Code::BackupsNotConfigured));
    let (level, last) = match repository {
        Some((_, Some(age))) => {
            (problem.as_ref().map_or(Severity::Ok, |problem| problem.level), format!("{} ago", rough_duration(age)))
        }
        Some((_, None)) => (Severity::Warning, "none".to_owned()),
        None if lacks_section && (problem.is_none() || has_no_backups) => {
            (Severity::Unknown, "not configured".to_owned())
        }
        None => (Severity::Unknown, "unknown".to_owned()),
    };
    let mut rows = vec![row("Last backup", level, last)];
    if let Some(cluster) = observed.cluster.as_ref().ok().filter(|_| repository.is_some()) {
        let tasks = BackupTasks::of(&cluster.keys);
        let level = if tasks[Task::Verify].failure().is_some() { Severity::Critical } else { Severity::Ok };
        rows.push(match last_restored(&tasks) {
            Some(text) => row("Verified", level, text),
            None => row("Verified", Severity::Unknown, "never"),
        });
    }
    rows.extend(
        problem.or_else(|| Some(row("Repository", Severity::Ok, format!("pgBackRest, stanza {}", repository?.0)))),
    );
    rows
}

/// `None` if no leader has reported it.
pub fn archiving(observed: &Observed, results: &[Outcome]) -> Option<Row> {
    finding(results, "Archiving", "archiving").or_else(|| backlog(observed))
}

fn backlog(observed: &Observed) -> Option<Row> {
    let name = observed.cluster.as_ref().ok()?.keys.leader_name()?;
    let facts = members(observed).iter().find(|member| member.name == *name)?.facts()?;
    if !facts.server.as_ref().ok()?.archives {
        return Some(row("Archiving", Severity::Unknown, "off"));
    }
    let waiting = match facts.host.as_ref().ok()?.archive_backlog.as_ref().ok()?.files {
        0 => "no WAL file waits".to_owned(),
        1 => "1 WAL file waits".to_owned(),
        files => format!("{files} WAL files wait"),
    };
    Some(row("Archiving", Severity::Ok, format!("{waiting} on {name}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::overview::{Checkup, Facts};

    #[test]
    fn a_running_backup_and_a_new_leader_do_not_wait_for_doctor() {
        let at = "1970-01-01T00:00:00+00:00";
        let claim = |name| json!({"running": {"member": name, "agent": "", "requested_at": at, "started_at": at}});
        let tasks = json!({"full": claim("a"), "verify": claim("lost")});
        let keys =
            tamada_wire::fixture::cluster(&[("leader", json!("a")), ("members/a", json!({})), ("backups", tasks)]);
        let facts =
            Facts { checkup: Some(Checkup { is_outdated: true, ..Checkup::default() }), ..Facts::of_keys(&keys) };
        let rows = backups(&Overview::new("main", Default::default(), facts)).unwrap();
        let texts: Vec<_> = rows.into_iter().map(|row| row.text).collect();
        assert_eq!(texts, ["being checked", "the full backup runs on a, 0 s so far"]);
    }

    #[test]
    fn a_virtual_ip_is_green_only_on_exactly_one_member() {
        let status =
            |up: bool| MemberStatus::of(&json!({"vip": [{"address": "10.0.0.9/24", "role": "primary", "up": up}]}));
        for (a, b, level, text) in [
            (false, true, Severity::Ok, "10.0.0.9 on b"),
            (false, false, Severity::Critical, "10.0.0.9 on no member that responds"),
            (true, true, Severity::Critical, "10.0.0.9 on a and b at once"),
        ] {
            let rows = virtual_ips(&[("a".to_owned(), status(a)), ("b".to_owned(), status(b))].into());
            assert_eq!((rows.len(), rows[0].level, &*rows[0].text), (1, level, text));
        }
    }
}

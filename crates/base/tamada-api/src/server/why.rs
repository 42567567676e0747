//! `GET /tamada/why`: the diagnosis in the agent's last report.

use hyper::StatusCode;
use tamada_model::{
    Code, Diagnosis, LOG_FILE_HINT, LOG_FILE_SETTING, Now, Progress, Report, Severity, Unverified, rough_duration,
};
use tamada_wire::rest::{StatusView, WhyDocument};

use super::agent_handle::VoterProblem;
use super::response::ApiResponse;

pub(super) fn respond(
    report: &Report,
    progress: Option<Progress>,
    voter_problem: Option<VoterProblem>,
    citus: Option<super::CitusView>,
    now: Now,
) -> ApiResponse {
    let diagnosis = stalled(report, now).unwrap_or_else(|| with_unapplied_configuration(report));
    let mut diagnosis = with_voter_problem(diagnosis, voter_problem);
    if let Some(citus) = citus {
        diagnosis = citus.extend(diagnosis);
    }
    ApiResponse::json(StatusCode::OK, &serde_json::json!(WhyDocument::new(report, &diagnosis, progress, now.mono)))
}

/// A parameter that is not in force changes no decision, so the agent's diagnosis does not mention it.
fn with_unapplied_configuration(report: &Report) -> Diagnosis {
    let mut diagnosis = report.diagnosis.clone();
    // A server that is down or stalled cannot be asked for its configuration, which is no second problem.
    let is_healthy = diagnosis.code.severity() == Severity::Ok;
    let pending = report.postgres.iter().flat_map(|facts| &facts.pending_configuration);
    let (items, reasons): (Vec<&String>, Vec<&String>) =
        pending.filter(|(item, _)| is_healthy || *item != Unverified::ITEM).unzip();
    if !reasons.is_empty() {
        let causes: Vec<&str> = diagnosis.cause.iter().chain(reasons).map(String::as_str).collect();
        diagnosis.cause = Some(causes.join("; "));
        diagnosis.hint.get_or_insert_with(|| {
            if items == [Unverified::ITEM] {
                return Unverified::HINT.to_owned();
            }
            if items == [LOG_FILE_SETTING] {
                return LOG_FILE_HINT.to_owned();
            }
            let [show, restart] = ["show-config", "restart"].map(|verb| report.ctl().command(verb));
            let correct = format!("correct the configuration: {show} --effective {}", report.name);
            match report.postgres.iter().all(|facts| facts.pending_restart.is_empty()) {
                true => correct,
                false => format!("if the pending restart ({restart} --rolling) is no cure, {correct}"),
            }
        });
    }
    diagnosis
}

/// The agent uses the other voters meanwhile. If that fails too, its diagnosis already quotes the store's error.
fn with_voter_problem(mut diagnosis: Diagnosis, problem: Option<VoterProblem>) -> Diagnosis {
    if let Some(problem) = problem.filter(|_| !matches!(diagnosis.code, Code::DcsUnreachable | Code::FailsafeLeading)) {
        let hint = match problem.is_of_disk {
            true => "free or repair the disk of raft.data_dir",
            false => "check the disk of raft.data_dir and the network between the voters: tamadactl store status",
        };
        add_problem(&mut diagnosis, &format!("this member's voter is not healthy: {}", problem.text), hint);
    }
    diagnosis
}

/// The decision's own cause comes first, and its hint stays.
pub(super) fn add_problem(diagnosis: &mut Diagnosis, cause: &str, hint: &str) {
    diagnosis.cause = Some(diagnosis.cause.take().map(|before| before + "; ").unwrap_or_default() + cause);
    diagnosis.hint.get_or_insert_with(|| hint.to_owned());
}

/// The REST thread outlives an HA cycle that hangs, and must not present that cycle's last diagnosis as current.
fn stalled(report: &Report, now: Now) -> Option<Diagnosis> {
    let overdue = StatusView::new(report, now.mono).agent_stall()?;
    Some(Diagnosis {
        cause: Some(format!(
            "the HA cycle is overdue by {}; its last code was {}",
            rough_duration(overdue),
            report.diagnosis.code
        )),
        hint: Some("check this host's disks and load, and restart the agent if it does not recover".into()),
        ..Diagnosis::new(Code::AgentStalled, now - now.mono.since(report.next_cycle))
    })
}

#[cfg(test)]
mod tests {
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn a_server_that_cannot_be_asked_is_no_configuration_mistake() {
        let mut report = fixture::leader();
        let facts = std::sync::Arc::make_mut(report.postgres.as_mut().unwrap());
        facts.pending_configuration.insert(Unverified::ITEM.into(), "cannot check".into());
        assert_eq!(with_unapplied_configuration(&report).hint.as_deref(), Some(Unverified::HINT));
        report.diagnosis.code = Code::Stalled;
        assert_eq!(with_unapplied_configuration(&report), report.diagnosis);
    }

    #[test]
    fn a_cycle_that_is_overdue_by_one_ttl_replaces_the_diagnosis() {
        let report = fixture::leader();
        let after = |overdue| stalled(&report, Now { mono: report.next_cycle + overdue, ..Now::default() });
        assert_eq!(after(report.ttl / 2), None);
        let lines = after(report.ttl).unwrap().log_lines();
        assert!(lines.starts_with("Why: the HA cycle is overdue by 30 s; its last code was leading [agent-stalled]"));
    }
}

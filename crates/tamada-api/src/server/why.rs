//! `GET /tamada/why`: the diagnosis in the agent's last report.

use hyper::StatusCode;
use tamada_model::{Code, Diagnosis, Mono, Now, Progress, Report, Wall, rough_duration};
use tamada_wire::rest::{StatusView, WhyDocument};

use super::response::ApiResponse;

pub(super) fn respond(report: &Report, progress: Option<Progress>, now: Now) -> ApiResponse {
    let diagnosis = stalled(report, now).unwrap_or_else(|| with_unapplied_configuration(report));
    ApiResponse::json(StatusCode::OK, &WhyDocument::new(report, &diagnosis, progress, now.mono).to_json())
}

/// A parameter that is not in force changes no decision, so the agent's diagnosis does not mention it.
fn with_unapplied_configuration(report: &Report) -> Diagnosis {
    let mut diagnosis = report.diagnosis.clone();
    let reasons: Vec<&String> = report.postgres.iter().flat_map(|facts| facts.pending_configuration.values()).collect();
    if !reasons.is_empty() {
        let causes: Vec<&str> = diagnosis.cause.iter().chain(reasons).map(String::as_str).collect();
        diagnosis.cause = Some(causes.join("; "));
        diagnosis.hint.get_or_insert_with(|| {
            format!("correct the configuration: tamadactl show-config {} --effective {}", report.scope, report.name)
        });
    }
    diagnosis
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
        ..Diagnosis::new(Code::AgentStalled, earlier(now, report.next_cycle))
    })
}

fn earlier(now: Now, mono: Mono) -> Now {
    let micros = i64::try_from(now.mono.since(mono).as_micros()).unwrap_or_default();
    Now { mono, wall: Wall::from_micros(now.wall.micros() - micros) }
}

#[cfg(test)]
mod tests {
    use tamada_wire::fixture;

    use super::*;

    #[test]
    fn a_cycle_that_is_overdue_by_one_ttl_replaces_the_diagnosis() {
        let report = fixture::leader();
        let after = |overdue| stalled(&report, Now { mono: report.next_cycle + overdue, ..Now::default() });
        assert_eq!(after(report.ttl / 2), None);
        let lines = after(report.ttl).unwrap().log_lines();
        assert!(lines.starts_with("Why: the HA cycle is overdue by 30 s; its last code was leading [agent-stalled]"));
    }
}

//! `why` on a terminal: what is wrong and the next step come first, and every other member gets one line.

use tamada_diagnose::why::{Problem, Survey, lost_voters};
use tamada_model::{Code, MemberName, Severity};
use tamada_wire::rest::MemberWhy;

use super::{details, heading, of_problem, paragraph};

/// Returns the screen, and whether it has a hint. `members` must not yet say which voters are lost.
pub fn text(
    summary: &str,
    survey: &Survey,
    problem: Option<&Problem>,
    members: &[MemberWhy],
    is_at_risk: bool,
    width: usize,
) -> (String, bool) {
    let candidate = best_candidate(survey, members);
    let is_explained = |member: &MemberWhy| match (problem, candidate) {
        _ if survey.full_disks.contains_key(&MemberName::new(&*member.name)) => false,
        // The standby's diagnosis may be from before the outage, and no failover works without the store.
        _ if survey.outage.is_some() && is_in_race(member) => true,
        (Some(problem), _) if problem.code == Code::DcsUnreachable => is_down(member) || member.code == problem.code,
        (_, Some(best)) => member.name != best.name && (is_in_race(member) || member.code == Code::MemberAbsent),
        _ => false,
    };
    let has_news = |member: &MemberWhy| member.hint.is_some() || member.severity != Severity::Ok.text();
    let (mut entries, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| has_news(member) && !is_explained(member));
    let leader = survey.cluster().and_then(|cluster| cluster.leader_name());
    let is_leader = |member: &MemberWhy| leader.is_some_and(|name| name.as_str() == member.name);
    entries.sort_by_key(|member| {
        let is_fine = [Severity::Ok, Severity::Info].map(Severity::text).contains(&&*member.severity);
        (is_fine, !is_leader(member), candidate.is_some_and(|best| best.name == member.name))
    });

    let width = Some(width);
    let mut lost = survey.store.as_ref().and_then(lost_voters::cause).filter(|_| leader.is_some());
    let mut rows = of_problem(problem);
    // No member reports that the cluster lacks a member or a voter altogether.
    if is_at_risk && rows.is_empty() && entries.is_empty() && lost.is_none() {
        rows.push(("Hint:", format!("for the cause and the next step: tamadactl doctor {}", survey.scope)));
    }
    let has_hint = !rows.is_empty() || entries.iter().any(|member| member.hint.is_some());
    let mut paragraphs = vec![paragraph(summary, &rows, width)];
    for member in entries {
        // Patroni's status line says less than a cause does.
        let mut rows = details(member, member.cause.is_none());
        let is_full = survey.full_disks.contains_key(&MemberName::new(&*member.name));
        rows.extend(
            lost.take_if(|lost| is_down(member) || is_full && lost.contains(&member.name))
                .map(|cause| ("Also:", cause)),
        );
        paragraphs.push(paragraph(&heading(member, false), &rows, width));
    }
    let has_hint = has_hint || lost.is_some();
    let of_store = lost.map(|cause| [("Why:", cause), ("Hint:", lost_voters::hint(survey))]);
    paragraphs.extend(of_store.map(|rows| paragraph(&format!("The DCS: {}", Code::DcsNodeDown.text()), &rows, width)));
    let mut lines: Vec<_> = others.iter().map(|member| heading(member, false)).collect();
    if others.iter().any(|member| member.cause.is_some()) {
        lines.push("--all shows every member's reasons.".to_owned());
    }
    paragraphs.extend((!lines.is_empty()).then(|| lines.join("\n")));
    (paragraphs.join("\n\n"), has_hint)
}

fn is_down(member: &MemberWhy) -> bool {
    member.code == Code::MemberAbsent || member.code == Code::AgentUnreachable
}

/// Whether PostgreSQL runs as a standby, so that the member's diagnosis is its view of the leader race.
fn is_in_race(member: &MemberWhy) -> bool {
    member.role.as_deref() == Some("replica")
        && matches!(member.state.as_deref(), Some("running" | "streaming" | "in archive recovery"))
}

/// Without a leader, the eligible standby with the most WAL. Its hint names the failover that loses least.
fn best_candidate<'m>(survey: &Survey, members: &'m [MemberWhy]) -> Option<&'m MemberWhy> {
    let named = survey.dcs.as_ref().ok().filter(|named| named.cluster.is_unlocked())?;
    let rank = |member: &&MemberWhy| {
        let name = MemberName::new(&*member.name);
        let key = named.cluster.member(&name)?;
        let position = named.shared_position(key.timeline, key.xlog_location.max(key.receive_lsn)?);
        let is_eligible = !key.tags.nofailover() && !named.cluster.data_state(&name).needs_reinitialize();
        Some((is_eligible, position, named.cluster.trusted_sync().is_ok_and(|sync| sync.lists(&name))))
    };
    members.iter().filter(|member| is_in_race(member) && member.hint.is_some()).max_by_key(rank)
}

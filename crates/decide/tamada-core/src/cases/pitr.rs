//! The `pitr:` line of a text case, and the rendering of the `pitr` key.

use tamada_model::{
    CompletedPitr, JobEnd, KeyVersion, MemberName, Pitr, PitrJob, PitrPhase, RecoveryTarget, RestorePlan, Timeline,
};

use super::fixture::{Fixture, versioned};
use super::tokens::Tokens;

pub fn plan() -> RestorePlan {
    RestorePlan {
        target: RecoveryTarget::Name("before".into()),
        backup: "20260720-100000F".into(),
        timeline: Timeline::FIRST,
    }
}

pub fn restore() -> PitrJob {
    PitrJob::Restore { plan: plan(), last_timeline: Timeline::FIRST }
}

/// `a restoring`: recovery 1, of member a, in that phase. The last timeline before it is 2, and a completed one began
/// timeline 3. `overwritten`, and `job started`, `job done` or `job failed` may follow.
pub fn parse(tokens: &mut Tokens<'_>, fixture: &mut Fixture) {
    let member = tokens.member();
    let phase = if tokens.eat("at target") { Some(PitrPhase::AtTarget) } else { PitrPhase::parse(tokens.word()) };
    let phase = phase.unwrap_or_else(|| tokens.unexpected());
    let overwritten = Vec::from_iter(tokens.eat("overwritten").then(|| member.clone()));
    let timeline = |number| Timeline::new(number).expect("it is not 0");
    let system_id = fixture.cluster.system_id().expect("the cluster is initialized");
    let completed = Some(CompletedPitr { plan: plan(), system_id, timeline: timeline(3) });
    fixture.cluster.pitr = Some(versioned(Pitr {
        id: 1,
        member,
        plan: plan(),
        phase,
        last_timeline: timeline(2),
        overwritten,
        reached: None,
        error: (phase == PitrPhase::Failed).then(|| "no space left".into()),
        completed: completed.filter(|_| phase == PitrPhase::Completed),
    }));
    let state = &mut fixture.state.pitr;
    if tokens.eat("job") {
        state.job_for = Some(KeyVersion::new("1"));
        state.job_end = match tokens.word() {
            "started" => None,
            "done" => Some(JobEnd::Done),
            "failed" => Some(JobEnd::Failed("no space left".into())),
            _ => tokens.unexpected(),
        };
    }
    if tokens.eat("failed restores") {
        state.failed_standby_restores = tokens.number() as u32;
    }
}

pub fn render(pitr: &Pitr) -> String {
    let overwritten: Vec<&str> = pitr.overwritten.iter().map(MemberName::as_str).collect();
    let details = [
        (!overwritten.is_empty()).then(|| format!("overwritten [{}]", overwritten.join(", "))),
        pitr.reached.map(|point| format!("reached {}", point.lsn)),
        pitr.error.as_ref().map(|error| format!("error: {error}")),
        pitr.completed.as_ref().map(|completed| format!("began tl {}", completed.timeline)),
    ];
    std::iter::once(pitr.phase.text().to_owned()).chain(details.into_iter().flatten()).collect::<Vec<_>>().join(", ")
}

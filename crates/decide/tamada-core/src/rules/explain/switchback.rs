//! Explains why a healthy leader has not switched back to the preferred leader.

use tamada_model::{Code, HarmName, rough_duration, shell_word};

use crate::rules::switchback::{Hold, PROBATION, has_replayed, hold};
use crate::rules::synchronous::sites::is_listed;
use crate::types::state::switchback::Attempt;
use crate::types::view::View;

use super::{Text, why};

/// A leader that only waits keeps its `code`.
pub(super) fn pending(code: Code, view: &View<'_>) -> Option<(Code, Text)> {
    let state = view.state.leader.switchback.as_ref().filter(|state| state.target != view.me.name)?;
    let (target, cluster, after) = (&state.target, view.cluster()?, view.settings.switchback_after);
    let is_used_up = match state.attempt {
        Attempt::None => cluster.status.switchback.as_ref() == Some(target),
        Attempt::Reserved => false,
        Attempt::Requested(at) if view.now.mono.since(at) < view.settings.ttl => return None,
        Attempt::Requested(_) => true,
    };
    let cause = match hold(target, view.settings, cluster, view.live().filter(|live| live.is_primary())?) {
        Some(Hold::Maintenance) => "a pause, a switchover request, a recovery or an upgrade comes first".to_owned(),
        _ if is_used_up => {
            let (probation, edit) = (rough_duration(PROBATION), view.me.ctl().command("edit-config"));
            let cause = format!(
                "the switchback to {target} is not repeated, because the last one did not hold for {probation}"
            );
            let hint = format!("to allow another, set switchback_after to 0 and back: {edit}");
            return Some((Code::SwitchbackSuspended, why(cause).hint(hint)));
        }
        Some(Hold::Unsupported(name)) => format!("{name} does not run with switchback_after"),
        Some(Hold::NotStreaming) if cluster.member(target).is_none() => "no running member has that name".to_owned(),
        Some(Hold::NotStreaming) => "it does not stream from this member".to_owned(),
        Some(Hold::Harm(harm)) => {
            let names = HarmName::list(cluster.harms(target).iter().filter_map(|harm| harm.name));
            let accept = names.map(|names| format!(" --accept {names}")).unwrap_or_default();
            let (switchover, candidate) = (view.me.ctl().command("switchover"), shell_word(target.as_str()));
            let hint = format!("to accept that, run: {switchover} --candidate {candidate}{accept}");
            return Some((code, why(format!("the switchback to {target} waits: it {harm}")).hint(hint)));
        }
        Some(Hold::Candidate(obstacle)) => format!("it {obstacle}"),
        None if !state.has_been_healthy_for(after, view.now.mono) => match &state.refusal {
            Some(refusal) => format!("it is checked every {}, and was last refused: {refusal}", rough_duration(after)),
            None => format!("it must stay healthy for {}", rough_duration(after)),
        },
        None if !is_listed(view, cluster, target) => "it is not a synchronous standby yet".to_owned(),
        None if !has_replayed(view, target) => "its replay lag exceeds maximum_lag_on_failover".to_owned(),
        None => "the attempt is being recorded in /status".to_owned(),
    };
    Some((code, why(format!("the switchback to {target} waits: {cause}"))))
}

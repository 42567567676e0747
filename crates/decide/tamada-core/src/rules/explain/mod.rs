//! Explains a decision: its stable code, the cause with names and numbers, and what an operator can do.
//!
//! `code.rs` has the exhaustive match over [`Reason`]. The texts are in one file per group of situations. The text cases
//! fail for a warning that has no cause.

mod code;
mod data;
mod fast_failover;
mod leader;
mod pitr;
mod postgres;
mod race;
mod remedy;
mod replica;
mod stall;
mod standbys;
mod standstill;
mod switchback;
mod upgrade;
mod waits;

use std::time::Duration;

use tamada_model::{Action, Cluster, Code, Diagnosis, Lsn, MemberName, Probe, Severity};

use crate::rules::synchronous::without_query;
use crate::types::decision::Reason;
use crate::types::view::View;

pub use remedy::catch_up_remedy;
pub use standstill::wal_stopped;

/// The diagnosis, as of now; `None` for an intermediate step, during which the previous diagnosis stays true.
pub fn diagnose(reason: &Reason, view: &View<'_>) -> Option<Diagnosis> {
    let code = code::of(reason, view)?;
    if let Some(Text { cause, hint, lasted }) =
        stall::explain(reason, view).filter(|_| code.severity() != Severity::Fatal)
    {
        let mut diagnosis = Diagnosis { cause: Some(cause), hint, ..Diagnosis::new(Code::Stalled, view.now - lasted) };
        upgrade::add_way_out(&mut diagnosis, view);
        return Some(diagnosis);
    }
    let tables = [
        leader::explain,
        replica::explain,
        race::explain,
        data::explain,
        postgres::explain,
        fast_failover::explain,
        pitr::explain,
        upgrade::explain,
    ];
    let text = || tables.iter().find_map(|explain| explain(reason, view));
    let hidden_problem = match code.severity() {
        _ if let Some(found) = standstill::of_start(code, view) => Some(found),
        Severity::Ok => standstill::not_streaming(view)
            .or_else(|| standstill::receives_nothing(view))
            .or_else(|| leader::name_conflict(view))
            .or_else(|| standbys::stalled(view))
            .or_else(|| standbys::missing(view))
            .or_else(|| standstill::not_replaying(view))
            .or_else(|| switchback::pending(code, view)),
        Severity::Info => postgres::retried_failure(view),
        Severity::Warning | Severity::Critical | Severity::Fatal => None,
        // Only a finding of `doctor` has one of these.
        Severity::Ignored | Severity::Note | Severity::Unknown => None,
    };
    let (code, text) = match hidden_problem {
        Some((code, text)) => (code, Some(text)),
        None => (code, text()),
    };
    let since = text.as_ref().map_or(view.now, |text| view.now - text.lasted);
    let (cause, hint) = text.map_or((None, None), |text| (Some(text.cause), text.hint));
    let mut diagnosis = Diagnosis { cause, hint, ..Diagnosis::new(code, since) };
    waits::add_to(&mut diagnosis, view);
    if !matches!(reason, Reason::PostgresUnresponsive { .. }) {
        add_query_failure(&mut diagnosis, view);
    }
    diagnosis.checks_dcs = matches!(diagnosis.code, Code::DcsUnreachable | Code::FailsafeLeading)
        && !matches!(reason, Reason::InitializeWriteFailed { .. });
    upgrade::add_way_out(&mut diagnosis, view);
    Some(diagnosis)
}

/// A failed monitoring query is usually the real cause, and a member that has one is not healthy.
fn add_query_failure(diagnosis: &mut Diagnosis, view: &View<'_>) {
    let Probe::Failed { error } = &view.postgres().probe else { return };
    let Text { cause, hint, .. } = postgres::query_failure(error);
    let waits = view.cluster().is_some_and(|cluster| without_query::commits_wait(view, cluster));
    let waits = waits.then(|| "commits wait, because too few synchronous standbys are running".to_owned());
    diagnosis.cause =
        Some(diagnosis.cause.take().into_iter().chain([cause]).chain(waits).collect::<Vec<_>>().join("; "));
    if diagnosis.code.severity() == Severity::Ok {
        (diagnosis.code, diagnosis.hint) = (Code::PostgresUnresponsive, hint);
    }
}

/// The texts of a `Why:` and a `Hint:` line.
struct Text {
    cause: String,
    hint: Option<String>,
    /// How long the cause has existed, if it is reported only after a while.
    lasted: Duration,
}

fn why(cause: impl Into<String>) -> Text {
    Text { cause: cause.into(), hint: None, lasted: Duration::ZERO }
}

impl Text {
    fn lasted(self, lasted: Duration) -> Self {
        Self { lasted, ..self }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

fn behind(whom: &str, mine: Lsn, theirs: Lsn) -> String {
    format!("{} behind {whom} ({mine} < {theirs})", (theirs - mine).pretty())
}

fn list<'n>(names: impl IntoIterator<Item = &'n MemberName>) -> String {
    names.into_iter().map(MemberName::as_str).collect::<Vec<_>>().join(", ")
}

fn reinitialize(view: &View<'_>) -> String {
    let caveat = view.cluster().map(|cluster| cluster.caveat(Action::Reinit, view.settings.pause)).unwrap_or_default();
    format!("reinitialize this member: {} {}{caveat}", view.me.ctl().command("reinit"), view.me.name)
}

fn resume(view: &View<'_>) -> String {
    format!("when the maintenance is over: {}", view.me.ctl().command("resume"))
}

fn failover_to(candidate: &MemberName, view: &View<'_>) -> String {
    format!("{} --candidate {candidate}", view.me.ctl().command("failover"))
}

fn ask(member: &MemberName, view: &View<'_>) -> String {
    format!("tamadactl why {} {member}", view.me.scope)
}

/// The last member that held the lock, if this agent saw it or a key names it.
fn former_leader<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let seen = view.state.race.cluster_with_leader.as_deref().and_then(Cluster::leader_name);
    let cluster = view.cluster();
    seen.or_else(|| cluster?.sync.as_ref()?.value.leader.as_ref())
        .or_else(|| cluster?.history.as_ref()?.value.last()?.new_leader.as_ref())
}

/// The members to start when the cluster lacks a leader. The former leader has every commit, and so have the standbys
/// in `/sync` together. If neither is down, any absent member may be the leader of the first timeline, which no key
/// names. `None` if no member is known to be down.
fn members_to_start(view: &View<'_>) -> Option<String> {
    let (cluster, me) = (view.cluster()?, &view.me.name);
    let mut absent = cluster.absent_names();
    absent.retain(|name| *name != me.as_str() && *name != me.slot_name());
    let Some(leader) = former_leader(view).filter(|name| *name != me && cluster.member(name).is_none()) else {
        return (!absent.is_empty()).then(|| absent.join(" and "));
    };
    let sync = cluster.sync_for_race(view.settings);
    absent.retain(|name| *name != leader.as_str() && sync.is_some_and(|sync| sync.lists(&(*name).into())));
    Some(if absent.is_empty() { leader.to_string() } else { format!("{leader}, or else {}", absent.join(" and ")) })
}

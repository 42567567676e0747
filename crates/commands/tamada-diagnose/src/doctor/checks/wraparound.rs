//! The check of transaction IDs, multixact IDs and multixact members.

use tamada_wire::integrity::{DEFAULT_FREEZE_AGE, Holder, HolderKind, IdSpace, OldTable, Wraparound};

use super::{Input, Unread, older_agent, server};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::{Diagnosed, MemberFacts};

/// A truncation needs a transaction ID, as do `FULL` and `ANALYZE`.
const VACUUM: &str = "VACUUM (TRUNCATE false)";
/// Young multixacts can fill the members' space, and a plain vacuum leaves those.
const VACUUM_FREEZE: &str = "VACUUM (FREEZE, TRUNCATE false)";
const MANUAL: &str = "/usr/share/doc/tamada/manual/troubleshoot/wraparound-and-checksums.md";
/// PostgreSQL does not show which multixacts a transaction holds back, so one that has been open this long is named.
const LONG_TRANSACTION_SECONDS: u64 = 3600;

fn ids(member: &Diagnosed) -> Result<&Wraparound, Unread> {
    server(member)?.wraparound.as_ref().ok_or_else(older_agent)
}

fn ids_of(member: &MemberFacts) -> Option<&Wraparound> {
    ids(member.diagnostics.as_ref().ok()?).ok()
}

/// The findings name no member, because the ages replicate, and a switchover does not end them.
pub fn wraparound(input: &Input<'_>, findings: &mut Findings) -> String {
    let of_leader = input.leader().and_then(ids_of);
    // A replica knows the ages, but not what holds them back.
    let Some(found) = of_leader.or_else(|| input.each(findings, ids).first().map(|(_, ids)| *ids)) else {
        return String::new();
    };
    let holders = || of_leader.into_iter().flat_map(|ids| &ids.holders);
    let space = &found.transactions;
    let old: Vec<_> = holders().filter(|it| it.age > space.vacuum_at.min(DEFAULT_FREEZE_AGE)).collect();
    // Even the forced vacuum cannot succeed. With a lowered setting, that is still far from a danger.
    let blocked = old.first().filter(|it| it.age > space.vacuum_at);
    let blocked = blocked.map(|it| if it.age > DEFAULT_FREEZE_AGE { Severity::Warning } else { Severity::Note });
    if let Some(status) = status(space).or(blocked) {
        let (message, hint) = describe(input, "transaction IDs", space, &old, VACUUM);
        findings.add(status, Code::XidWraparound, message).hint(hint);
    }
    let long: Vec<_> = holders().filter(|it| it.seconds > Some(LONG_TRANSACTION_SECONDS)).collect();
    for (object, space) in [("IDs", Some(&found.multixacts)), ("members", found.multixact_members.as_ref())] {
        if let Some((space, status)) = space.zip(space.and_then(status)) {
            let (message, hint) = describe(input, &format!("multixact {object}"), space, &long, VACUUM_FREEZE);
            findings.add(status, Code::MultixactWraparound, message).about(object).hint(hint);
        }
    }
    format!(
        "{}% of the transaction IDs and {}% of the multixact IDs are in use",
        percent(space),
        percent(&found.multixacts)
    )
}

fn status(space: &IdSpace) -> Option<Severity> {
    space.is_overdue().then(|| if space.is_critical() { Severity::Critical } else { Severity::Warning })
}

fn percent(space: &IdSpace) -> u64 {
    space.used.saturating_mul(100) / space.limit.max(1)
}

/// The message and the hint.
fn describe(input: &Input<'_>, what: &str, space: &IdSpace, holders: &[&Holder], vacuum: &str) -> (String, String) {
    let state = match space.limit.saturating_sub(space.used) {
        0 => format!("PostgreSQL refuses new {what} to avoid a wraparound"),
        left => format!(
            "{}% of the {what} are in use, and after {:.1} million more PostgreSQL refuses writes to avoid a wraparound",
            percent(space),
            left as f64 / 1e6
        ),
    };
    let database = &space.database;
    let place = if input.cluster.settings.standby_cluster.is_some() { "the source's primary" } else { "the primary" };
    let vacuum = match space.allows_connections {
        true => format!("run {vacuum} as a superuser in the database {database} on {place}"),
        false => format!("let autovacuum on {place} process {database}, which admits no connections"),
    };
    if !holders.is_empty() {
        let (causes, cures): (Vec<_>, Vec<_>) = holders.iter().map(|holder| release(input, holder)).unzip();
        let message = format!("{state}; vacuum is held back by {}", causes.join(", and by "));
        return (message, format!("{}; then {vacuum}", cures.join("; ")));
    }
    let hint = match &space.table {
        Some(OldTable { is_temporary: true, .. }) => format!(
            "vacuum skips another session's temporary table: have that session drop it, or end the session; then \
             {vacuum}. Once transaction IDs are refused, the drop needs single-user mode: see {MANUAL}"
        ),
        Some(OldTable { vacuum_pid: Some(pid), .. }) => format!(
            "process {pid} vacuums that table now; see pg_stat_progress_vacuum. If it is too slow, set \
             autovacuum_vacuum_cost_delay to 0, or cancel it and {vacuum}"
        ),
        Some(_) | None => format!("{vacuum}; if that fails, repair what the error in PostgreSQL's log names"),
    };
    let table = space.table.as_ref().map(|table| format!(", and its oldest table {}", table.name)).unwrap_or_default();
    (format!("{state}; the oldest database is {database}{table}"), hint)
}

/// What a holder on the leader is, and how to release it. A member's feedback is traced to its cause on that member.
fn release(input: &Input<'_>, holder: &Holder) -> (String, String) {
    let standby = input.cluster.members.iter().find(|member| match holder.kind {
        HolderKind::Slot => member.name.slot_name() == holder.name,
        HolderKind::Standby => member.name.application_name() == holder.name,
        HolderKind::Prepared | HolderKind::Session => false,
    });
    let Some(standby) = standby else {
        return release_on(input.leader().map_or("the leader", |leader| leader.name.as_str()), holder);
    };
    let name = standby.name.as_str();
    match ids_of(standby).and_then(|ids| ids.holders.first()).filter(|there| there.age > holder.age / 2) {
        Some(there) => release_on(name, there),
        None => (
            format!("the hot_standby_feedback of {name}"),
            format!("let {name} catch up ({}), and end its oldest transaction", input.why(name)),
        ),
    }
}

/// None of these cures needs a transaction ID.
fn release_on(member: &str, Holder { kind, name, database, age, .. }: &Holder) -> (String, String) {
    let literal = format!("'{}'", name.replace('\'', "''"));
    let (cause, cure) = match kind {
        HolderKind::Prepared => (
            format!("the prepared transaction {literal}"),
            format!(
                "in the database {}, run COMMIT PREPARED {literal} or ROLLBACK PREPARED {literal}, as its transaction \
                 manager has decided",
                database.as_deref().unwrap_or_default()
            ),
        ),
        HolderKind::Session => (
            format!("the transaction of process {name}"),
            format!("have that transaction end, or roll it back on {member} with SELECT pg_terminate_backend({name})"),
        ),
        HolderKind::Slot => (
            format!("the replication slot {name}"),
            format!(
                "let the consumer of {name} catch up and end its old transactions, or give the consumer up: stop it, \
                 remove the slot from `slots` if it is permanent, and run SELECT pg_drop_replication_slot({literal}) \
                 on {member}"
            ),
        ),
        HolderKind::Standby => (
            format!("the feedback of the standby {name}"),
            format!("end the oldest transaction on {name}, or turn hot_standby_feedback off there"),
        ),
    };
    (format!("{cause} on {member} (age {age})"), cure)
}

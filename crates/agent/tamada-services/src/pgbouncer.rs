//! Connects `tamada-pgbouncer` to the agent: its metrics, and its findings for `doctor`.

use std::sync::Arc;

use tamada_api::metrics::{self, Kind, Page};
use tamada_config::pooler::{PREPARED, Pooler, TOO_OLD_HINT};
use tamada_model::{Code, Ctl, POSTGRES_PORT};
use tamada_pg_client::hba;
use tamada_pg_client::pooler::lookup_role;
use tamada_pgbouncer::{ConsoleError, Inspection, Kind as Listed, Outcome, PgBouncers, TargetProblem};
use tamada_wire::diagnostics::{PoolerStatus, Problem};

/// What `tamadactl doctor` and `tamadactl pooler` report. The consoles are contacted only when they ask.
pub async fn diagnose(pgbouncers: &PgBouncers, ctl: Ctl<'_>) -> (Vec<Problem>, Vec<PoolerStatus>) {
    let (mut all, mut poolers) = (Vec::new(), Vec::new());
    for inspection in pgbouncers.inspect().await {
        let problems: Vec<_> = inspection.findings.iter().map(|finding| problem(&inspection, finding, ctl)).collect();
        all.extend_from_slice(&problems);
        let address = match inspection.kind {
            Listed::Console => continue,
            Listed::Pooler(pooler) => Some(pooler.address()),
            Listed::RemovedPooler => None,
        };
        poolers.push(PoolerStatus { name: inspection.name, address, version: inspection.version, problems });
    }
    (all, poolers)
}

fn problem(Inspection { name, kind, version, .. }: &Inspection, finding: &TargetProblem, ctl: Ctl<'_>) -> Problem {
    let pooler = match kind {
        Listed::Pooler(pooler) => Some(pooler),
        Listed::Console | Listed::RemovedPooler => None,
    };
    let (code, message, hint) = match finding {
        TargetProblem::NotResumed(error) => (
            Code::PgBouncerPaused,
            format!("may still be paused, because RESUME fails: {error}"),
            "make its console reachable; the members retry until RESUME succeeds".to_owned(),
        ),
        TargetProblem::Paused => (
            Code::PgBouncerPaused,
            "is paused, but not by Tamada, so its clients wait".to_owned(),
            "if that is not intended, run RESUME on its console".to_owned(),
        ),
        TargetProblem::Unusable { user, error } => {
            let user = user.as_ref().map_or_else(|| "the default user".to_owned(), |user| format!("the user {user}"));
            let hint = pooler.map_or_else(|| remedy(error).to_owned(), |pooler| pooler_remedy(pooler, error, ctl));
            (Code::PgBouncerUnusable, format!("cannot be paused for a switchover by {user}: {error}"), hint)
        }
        TargetProblem::NoKey => (
            Code::PgBouncerUnusable,
            "cannot be paused for a switchover, because this member has no secrets.key".to_owned(),
            "run `sudo tamada init migrate` on this member, or copy the secrets section from another, and reload"
                .to_owned(),
        ),
        TargetProblem::SessionPools(databases) => (
            Code::PgBouncerSessionMode,
            format!("has pool_mode = session for {}, whose clients a switchover disconnects", databases.join(", ")),
            "use pool_mode = transaction, or list only the other databases in pgbouncer.databases".to_owned(),
        ),
        TargetProblem::TooOldToPrepare => (
            Code::PgBouncerPreparedStatements,
            format!("is too old for {PREPARED}: it has version {}", version.as_deref().unwrap_or("unknown")),
            TOO_OLD_HINT.to_owned(),
        ),
        TargetProblem::PreparingIsOff => (
            Code::PgBouncerPreparedStatements,
            format!("does not support {PREPARED}: its max_prepared_statements is 0"),
            "set max_prepared_statements = 200 in its pgbouncer.ini, and reload it".to_owned(),
        ),
        TargetProblem::LookupFailed(error) => {
            (Code::PoolerLookupFailed, format!("cannot look users up: {error}"), lookup_remedy(name, error, ctl))
        }
        TargetProblem::LookupOutdated(error) => (
            Code::PoolerLookupFailed,
            format!("may have the wrong access to the users, because the leader {error}"),
            "remove that cause; the leader retries every second".to_owned(),
        ),
    };
    Problem::new(code, format!("PgBouncer {name} {message}"), &hint)
}

fn pooler_remedy(pooler: &Pooler, error: &ConsoleError, ctl: Ctl<'_>) -> String {
    let (name, address, remove) = (&pooler.name, pooler.address(), ctl.bare("pooler remove"));
    match error {
        ConsoleError::Unreachable(_) => {
            let other_port = (pooler.port == POSTGRES_PORT).then(|| {
                let usual = Pooler { port: tamada_config::pooler::USUAL_PORT, ..pooler.clone() }.address();
                format!("if PgBouncer has port 6432, run `{} {name}={usual}`. Otherwise ", ctl.bare("pooler add"))
            });
            format!(
                "{}check that tamada-pgbouncer.service runs on {name}, and that the members may connect to {address}; \
                 if the host is gone, run `{remove} {name}`",
                other_port.unwrap_or_default()
            )
        }
        ConsoleError::NotAdmin | ConsoleError::SeveralProcesses => remedy(error).to_owned(),
        ConsoleError::Refused(_) | ConsoleError::AlreadyPaused => format!(
            "if {name} is not the name that `tamada init client` was given for {address}, run `{remove} {name}`, and \
             add it under that name. Otherwise install that command's files there again; they must stem from the \
             present secrets.key"
        ),
    }
}

fn lookup_remedy(name: &str, error: &ConsoleError, ctl: Ctl<'_>) -> String {
    let (why, role, remove) = (error.to_string(), lookup_role(name), ctl.bare("pooler remove"));
    // Reads PostgreSQL's message, which PgBouncer passes on without its SQLSTATE.
    if why.contains("pg_hba.conf") {
        let (add, source) = (ctl.bare("hba add"), hba::refused_address(&why));
        format!("run `{add} 'hostssl all {role} {source} scram-sha-256'`; the applications need a rule too")
    } else if why.contains("password authentication failed") {
        format!(
            "the leader creates the role {role}, unless it runs an older Tamada. If secrets.key has changed since, run \
             `{remove} {name}`, and add it again"
        )
    } else {
        format!(
            "tamada-router.service must run on {name}, and the cluster needs a primary; on {name}, see \
             `journalctl -u tamada-pgbouncer -u tamada-router`"
        )
    }
}

fn remedy(error: &ConsoleError) -> &'static str {
    const NOT_ADMIN: &str = "add that user to admin_users in pgbouncer.ini, and reload PgBouncer";
    match error {
        ConsoleError::Unreachable(_) => "check that it runs, and its host and port in pgbouncer.consoles",
        ConsoleError::NotAdmin => NOT_ADMIN,
        ConsoleError::SeveralProcesses => {
            "list each process in pgbouncer.consoles by an address of its own, not by one that a load balancer or \
             so_reuseport shares"
        }
        // Reads PgBouncer's errors, which differ only in their text.
        ConsoleError::Refused(why) if why.contains("not allowed") => NOT_ADMIN,
        ConsoleError::Refused(why) if why.contains("no such user") => "add that user to PgBouncer's auth_file",
        ConsoleError::Refused(why) if why.contains("authentication failed") || why.contains("password") => {
            "the password in pgbouncer.consoles must be the one that PgBouncer's auth_file has for that user"
        }
        ConsoleError::Refused(_) | ConsoleError::AlreadyPaused => {
            "see PgBouncer's log, and check its entry in pgbouncer.consoles"
        }
    }
}

pub fn metrics(pgbouncers: PgBouncers) -> metrics::Source {
    Arc::new(move |page: &mut Page| {
        let (targets, statistics) = (pgbouncers.targets(), pgbouncers.statistics());
        if targets.is_empty() {
            return;
        }
        let help = "Value is 1 if a member has paused this PgBouncer and its RESUME is not confirmed, 0 otherwise.";
        let mut family = page.family("tamada_pgbouncer_paused", Kind::Gauge, help);
        for target in &targets {
            family.sample(&[("console", &target.name)], u8::from(target.is_paused));
        }
        let help = "Value is 1 if this member's last attempt to resume this PgBouncer failed, 0 otherwise.";
        let mut family = page.family("tamada_pgbouncer_resume_failing", Kind::Gauge, help);
        for target in &targets {
            family.sample(&[("console", &target.name)], u8::from(target.resume_is_failing));
        }
        let help = "This agent's attempts to pause a PgBouncer, by result.";
        let mut family = page.family("tamada_pgbouncer_pauses_total", Kind::Counter, help);
        for (outcome, label) in
            [(Outcome::Drained, "drained"), (Outcome::TimedOut, "timed_out"), (Outcome::Skipped, "skipped")]
        {
            family.sample(&[("result", label)], statistics.total(outcome));
        }
        page.family("tamada_pgbouncer_last_pause_seconds", Kind::Gauge, "The length of this agent's last pause.")
            .sample(&[], statistics.last_pause.as_secs_f64());
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_console_is_reported_with_its_user_and_one_remedy() {
        let refused = |why: &str| ConsoleError::Refused(why.to_owned());
        for (error, remedy) in [
            (refused("SASL authentication failed"), "the password"),
            (refused("not allowed"), "admin_users"),
            (ConsoleError::NotAdmin, "admin_users"),
            (ConsoleError::Unreachable("Connection refused".to_owned()), "that it runs"),
        ] {
            let name = "pool:6432".to_owned();
            let console = Inspection { name, kind: Listed::Console, version: None, findings: Vec::new() };
            let finding = TargetProblem::Unusable { user: Some("bob".to_owned()), error };
            let found = problem(&console, &finding, Ctl::new("main", None));
            assert!(found.message.contains("the user bob") && found.hint.contains(remedy), "{found:?}");
        }
    }
}

//! Connects `tamada-pgbouncer` to the agent: its metrics, and its findings for `doctor`.

use std::sync::Arc;

use tamada_api::metrics::{self, Kind, Page};
use tamada_pgbouncer::{ConsoleError, Finding, Outcome, PgBouncers};
use tamada_wire::diagnostics::Problem;

use crate::diagnostics::ProblemSource;

/// What `tamadactl doctor` reports. The consoles are contacted only when it asks.
pub fn problems(pgbouncers: PgBouncers) -> ProblemSource {
    Arc::new(move || {
        let pgbouncers = pgbouncers.clone();
        Box::pin(async move { pgbouncers.inspect().await.into_iter().map(problem).collect() })
    })
}

fn problem((name, finding): (String, Finding)) -> Problem {
    let (code, message, hint) = match finding {
        Finding::NotResumed(error) => (
            "pgbouncer-paused",
            format!("may still be paused, because RESUME fails: {error}"),
            "make its console reachable; the members retry until RESUME succeeds",
        ),
        Finding::Paused => (
            "pgbouncer-paused",
            "is paused, but not by Tamada, so its clients wait".to_owned(),
            "if that is not intended, run RESUME on its console",
        ),
        Finding::Unusable { user, error } => {
            let user = user.map_or_else(|| "the default user".to_owned(), |user| format!("the user {user}"));
            ("pgbouncer-unusable", format!("cannot be paused for a switchover by {user}: {error}"), remedy(&error))
        }
        Finding::SessionPools(databases) => (
            "pgbouncer-session-mode",
            format!("has pool_mode = session for {}, whose clients a switchover disconnects", databases.join(", ")),
            "use pool_mode = transaction, or list only the other databases in pgbouncer.databases",
        ),
    };
    Problem { code: code.to_owned(), message: format!("PgBouncer {name} {message}"), hint: hint.to_owned() }
}

/// PgBouncer's errors differ only in their text.
fn remedy(error: &ConsoleError) -> &'static str {
    const NOT_ADMIN: &str = "add that user to admin_users in pgbouncer.ini, and reload PgBouncer";
    match error {
        ConsoleError::Unreachable(_) => "check that it runs, and its host and port in pgbouncer.consoles",
        ConsoleError::NotAdmin => NOT_ADMIN,
        ConsoleError::SeveralProcesses => {
            "list each process in pgbouncer.consoles by an address of its own, not by one that a load balancer or \
             so_reuseport shares"
        }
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
            let found = problem(("pool:6432".to_owned(), Finding::Unusable { user: Some("bob".to_owned()), error }));
            assert!(found.message.contains("the user bob") && found.hint.contains(remedy), "{found:?}");
        }
    }
}

//! What keeps a new client from working although the member is not stalled. The agents only report these.

use tamada_model::{Ctl, LoginObstacle, PeerResponse};
use tamada_wire::diagnostics::Verdict;

use super::{Input, facts, logins};
use crate::doctor::finding::{Code, Findings, Severity};
use crate::doctor::observe::MemberFacts;

/// What an agent that is locked out cannot do. Its open connection lasts until PostgreSQL restarts.
const ON_THE_LEADER: &str = "Without a connection it cannot choose another synchronous standby if one is lost";
const ON_A_REPLICA: &str = "Without a connection it cannot be promoted";

/// Whether the server runs, and fails to answer its agent only because it does not let that in.
pub(super) fn keeps_agent_out(member: &MemberFacts) -> bool {
    use LoginObstacle::{Authentication, Connections, Lock, NotAdmitted, Password, Slow};
    let problem = member.facts().and_then(|facts| facts.login.as_ref());
    member.key.is_running()
        && matches!(member.status, PeerResponse::WithoutWal { .. })
        && problem.is_some_and(|problem| {
            matches!(problem.obstacle, Authentication | Connections | Lock | NotAdmitted | Password | Slow)
        })
}

pub fn admission(input: &Input<'_>, findings: &mut Findings) {
    for (name, facts) in input.each(findings, facts) {
        let status = if input.is_leader(name) { Severity::Critical } else { Severity::Warning };
        if let Some(cause) = &facts.crash_loop {
            findings
                .add(
                    status,
                    Code::CrashLoop,
                    format!("PostgreSQL on {name} has crashed, and is not stable yet: {cause}"),
                )
                .on(name)
                .hint("correct that cause; PostgreSQL's log names the statement, and the kernel's log an OOM kill");
        }
        let Some(problem) = &facts.login else { continue };
        let is_out = input.cluster.members.iter().any(|member| member.name.as_str() == name && keeps_agent_out(member));
        let (detail, once_out) = (&problem.detail, if is_out { status } else { Severity::Warning });
        let (status, code, text) = match problem.obstacle {
            LoginObstacle::Connections => {
                (status, Code::ConnectionsExhausted, format!("no connection slot is free: {detail}"))
            }
            LoginObstacle::Lock | LoginObstacle::Authentication | LoginObstacle::Slow => {
                (once_out, Code::LoginsWait, format!("new clients have to wait: {detail}"))
            }
            LoginObstacle::Password | LoginObstacle::NotAdmitted | LoginObstacle::Database | LoginObstacle::Other => {
                let effect = if input.is_leader(name) { ON_THE_LEADER } else { ON_A_REPLICA };
                (once_out, Code::LoginFails, format!("the agent cannot log in: {detail}. {effect}"))
            }
        };
        let message = format!("on {name}, {text}");
        findings.add(status, code, message).on(name).hint(cure(problem.obstacle, &problem.detail, input.ctl));
    }
}

fn cure(obstacle: LoginObstacle, error: &str, ctl: Ctl<'_>) -> String {
    match obstacle {
        LoginObstacle::Password => return logins::cure(Verdict::WrongPassword, &["superuser"].into(), ctl),
        LoginObstacle::Connections => {
            "close idle sessions: with pg_terminate_backend(PID) as a superuser, or else with `kill PID` (never -9) for \
             those in `ps -fC postgres`. Then shrink the clients' pools, or raise max_connections"
        }
        LoginObstacle::Lock => {
            "wait for the VACUUM FULL, REINDEX, LOCK or open transaction on the primary, or end it: `ps -fC postgres` \
             shows it without a login, and `kill PID` (never -9) rolls it back"
        }
        LoginObstacle::Authentication => {
            "check the LDAP, RADIUS, PAM or DNS server that pg_hba.conf relies on, and the network to the clients that \
             `ps -fC postgres` shows in authentication"
        }
        LoginObstacle::Slow => "check the host's CPU, memory and open files, and `ps -o pid,stat,wchan,cmd -C postgres`",
        LoginObstacle::NotAdmitted => {
            "admit postgresql.authentication.superuser from this host: it needs LOGIN, a rule in pg_hba, and the \
             credentials and TLS options for that rule"
        }
        LoginObstacle::Database => {
            "connect to template1 on the primary, and run CREATE DATABASE or ALTER DATABASE … ALLOW_CONNECTIONS true \
             for the quoted database"
        }
        LoginObstacle::Other if ["could not access file", "could not load library"].iter().any(|it| error.contains(it)) => {
            "install that library, or remove it from the settings of the agent's database or role (psql's \\drds); a \
             superuser gets in with PGOPTIONS='-c session_preload_libraries= -c local_preload_libraries='"
        }
        LoginObstacle::Other => {
            "correct the quoted error in the agent's database or role; PGOPTIONS='-c event_triggers=off' gets a \
             superuser past a login trigger"
        }
    }
    .to_owned()
}

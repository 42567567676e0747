//! The check that each member can log in to every possible leader. Failures with the same cure are one finding.

use std::collections::{BTreeMap, BTreeSet};

use tamada_model::{Ctl, LoginObstacle};
use tamada_wire::diagnostics::{Login, Verdict};

use super::{Input, hba_source, trials};
use crate::doctor::finding::{Code, Findings, Severity};

pub fn logins(input: &Input<'_>, findings: &mut Findings) -> String {
    let mut by_verdict: BTreeMap<Verdict, Vec<(&str, &Login)>> = BTreeMap::new();
    let mut by_peer = Vec::new();
    for (name, trials) in input.each(findings, trials) {
        by_peer.extend(trials.uses_peer.then_some(name));
        // `admission` reports a member's login to its own server.
        for login in trials.logins.iter().filter(|login| login.member != name && !input.is_host_lost(&login.member)) {
            let verdict = match login.trial.verdict {
                Verdict::NotAdmitted | Verdict::Failed if rules_will_change(input, &login.member) => {
                    Verdict::Unsupported
                }
                // `admission` reports the lock, which says nothing about this login.
                Verdict::Unknown if logins_wait_for_lock(input, &login.member) => continue,
                verdict => verdict,
            };
            by_verdict.entry(verdict).or_default().push((name, login));
        }
    }
    let mut passed = "no member has another running member to follow".to_owned();
    for (verdict, logins) in by_verdict {
        let purposes: BTreeSet<_> = logins.iter().map(|(_, login)| login.purpose.as_str()).collect();
        let mut names: Vec<_> = logins.iter().map(|(name, _)| *name).collect();
        names.dedup();
        let described = |outcome| describe(&logins, outcome);
        match verdict {
            Verdict::Passed => {
                let users = Vec::from_iter(purposes).join(" and ");
                passed = format!("each member logs in to every running possible leader with the {users} credentials");
            }
            Verdict::Unknown => findings.not_checked(&described("does not complete")),
            Verdict::Off => findings.not_checked(&described("was not tried")),
            Verdict::Unsupported => {
                findings.cannot_be_checked(&format!("a promotion changes pg_hba; now {}", described("fails")))
            }
            Verdict::WrongPassword
            | Verdict::NotAdmitted
            | Verdict::NotPrivileged
            | Verdict::ServerError
            | Verdict::Failed => {
                let message = format!("{}; a standby needs that to stream or to rejoin", described("fails"));
                let grants = BTreeSet::from_iter(logins.iter().filter_map(|(_, login)| login.grant.as_deref()));
                let hint = match grants.is_empty() {
                    true => cure(verdict, &purposes, input.ctl),
                    false => format!("on the primary, run: {}", Vec::from_iter(grants).join("; ")),
                };
                findings.warn(Code::LoginFails, message).on_members(&names).hint(hint);
            }
        }
    }
    super::admission::admission(input, findings);
    if !by_peer.is_empty() {
        let message = format!(
            "the superuser's password was changed in SQL, so the agent on {} depends on a peer rule in pg_hba.conf",
            by_peer.join(", ")
        );
        findings.pass_if_empty(passed.clone());
        findings
            .add(Severity::Note, Code::LoginFails, message)
            .on_members(&by_peer)
            .hint("tamadactl password rotate superuser");
    }
    passed
}

fn logins_wait_for_lock(input: &Input<'_>, name: &str) -> bool {
    let member = input.cluster.members.iter().find(|member| member.name.as_str() == name);
    member
        .and_then(|member| member.facts())
        .and_then(|facts| facts.login.as_ref())
        .is_some_and(|it| it.obstacle == LoginObstacle::Lock)
}

fn rules_will_change(input: &Input<'_>, name: &str) -> bool {
    let mut replicas = input.cluster.members.iter().filter(|member| !input.is_leader(member.name.as_str()));
    let diagnosed = replicas.find(|member| member.name.as_str() == name).and_then(|one| one.diagnostics.as_ref().ok());
    diagnosed.is_some_and(|diagnosed| hba_source(diagnosed).is_ok_and(|source| source.depends_on_role))
}

fn describe(logins: &[(&str, &Login)], outcome: &str) -> String {
    let mut by_error: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for (name, Login { member, purpose, trial, .. }) in logins {
        by_error.entry((purpose, &trial.detail)).or_default().push(format!("{name} to {member}"));
    }
    let parts = by_error
        .iter()
        .map(|((purpose, error), pairs)| format!("the {purpose} login {outcome} from {} ({error})", pairs.join(", ")));
    parts.collect::<Vec<_>>().join("; ")
}

pub(super) fn cure(verdict: Verdict, purposes: &BTreeSet<&str>, ctl: Ctl<'_>) -> String {
    let each = |cure: fn(&str) -> String| purposes.iter().map(|purpose| cure(purpose)).collect::<Vec<_>>().join("; ");
    let rotate = each(|purpose| match purpose {
        // An agent needs this login to rotate a password.
        "superuser" => {
            "in sudo -u postgres psql on the primary, run SET synchronous_commit = local, and then set \\password \
                        to that of tamadactl password show superuser"
                .to_owned()
        }
        _ => format!("tamadactl password rotate {purpose}"),
    });
    match verdict {
        Verdict::WrongPassword => format!(
            "{}{rotate}. If the member has the wrong password instead, correct its postgresql.authentication, or the \
             password_file named there, and reload",
            if purposes.contains("superuser") { "" } else { "if the password has expired or was changed in SQL: " }
        ),
        Verdict::NotAdmitted => format!(
            "check that the role exists and has LOGIN, and admit it from every member: see {}, or postgresql.pg_hba if \
             it is in the hosts' files",
            ctl.bare("hba list")
        ),
        Verdict::NotPrivileged => "on the primary, grant the privilege that the error names".to_owned(),
        Verdict::ServerError => {
            "correct the quoted error on the member that returns it; see its PostgreSQL log".to_owned()
        }
        Verdict::Failed | Verdict::Passed | Verdict::Off | Verdict::Unsupported | Verdict::Unknown => {
            "correct the quoted error; after a change of postgresql.authentication or the certificates, reload"
                .to_owned()
        }
    }
}

//! The checks for configuration that is not in force as written, or that leaves the cluster open.

use std::collections::BTreeMap;

use tamada_model::document::scalar_text;
use tamada_model::{LOG_FILE_HINT, LOG_FILE_SETTING, PgMajor, Unverified, shell_word};
use tamada_wire::diagnostics::{Trial, Verdict};

use super::{Input, facts, host, restricted, trials};
use crate::doctor::finding::{Code, Findings};
use crate::doctor::observe::MemberFacts;

pub fn timing(input: &Input<'_>, findings: &mut Findings) -> String {
    let settings = &input.cluster.settings;
    let [ttl, loop_wait, retry_timeout] =
        [settings.ttl, settings.loop_wait, settings.retry_timeout].map(|time| time.as_secs_f64());
    let in_force = format!("ttl={ttl}, loop_wait={loop_wait} and retry_timeout={retry_timeout}");
    if !input.cluster.adjustments.is_empty() {
        let message = format!("members run with {in_force}: {}", input.cluster.adjustments.join("; "));
        let hint = format!(
            "raise ttl, or store these values: {} -s ttl={ttl} -s loop_wait={loop_wait} -s \
             retry_timeout={retry_timeout}",
            input.edit_config()
        );
        findings.warn(Code::TimingAdjusted, message).hint(hint);
    }
    format!("{in_force} needed no adjustment")
}

pub fn restarts(input: &Input<'_>, findings: &mut Findings) -> String {
    if input.cluster.members.is_empty() {
        findings.not_checked("the cluster has no members");
    }
    for member in input.cluster.members.iter().filter(|member| member.key.pending_restart) {
        let (name, reasons) = (member.name.as_str(), &member.key.pending_restart_reason);
        let changes: Vec<_> =
            reasons.iter().map(|(key, value)| format!("{key}: {}->{}", value.old, value.new)).collect();
        let changes = if changes.is_empty() { String::new() } else { format!(" ({})", changes.join(", ")) };
        let hint = match input.cluster.keys.harm_of_restart(&member.name) {
            Some(harm) => format!("first put the library back into shared_preload_libraries: {name} {harm}"),
            None => input.rolling_restart(),
        };
        findings
            .warn(Code::RestartPending, format!("PostgreSQL on {name} needs a restart{changes}"))
            .on(name)
            .hint(hint);
    }
    for member in &input.cluster.members {
        next_start(member, findings);
        replaced_files(input, member, findings);
    }
    replaced_under_witnesses(input, findings);
    "no restart is pending".to_owned()
}

/// The other checks say why a member has no trials, and report a server that does not run.
fn next_start(member: &MemberFacts, findings: &mut Findings) {
    let (name, Ok(diagnosed)) = (member.name.as_str(), &member.diagnostics) else { return };
    let Some(Trial { verdict, detail }) = trials(diagnosed).ok().and_then(|trials| trials.start.as_ref()) else {
        return;
    };
    if *verdict == Verdict::Failed {
        findings.warn(Code::StartWouldFail, format!("PostgreSQL on {name} would not start again: {detail}"))
            .on(name)
            .hint("correct that before any restart or switchover; a key needs the agent's user as its owner, and mode 0600");
    } else if *verdict != Verdict::Passed && diagnosed.facts.server.is_ok() {
        findings.not_checked_on(name, &format!("whether PostgreSQL would start again: {detail}"));
    }
}

/// The packages keep needrestart away from the agents, so nothing else tells the operator.
fn replaced_files(input: &Input<'_>, member: &MemberFacts, findings: &mut Findings) {
    let (name, Ok(Ok(host))) = (member.name.as_str(), member.diagnostics.as_ref().map(host)) else { return };
    let (subject, files, hint) = if !host.replaced_in_agent.is_empty() {
        let hint = format!(
            "on one host at a time, run sudo systemctl restart tamada; on the leader, first {}. Restart tamada-router \
             and tamada-pgbouncer on the application hosts that were updated too",
            input.ctl.command("switchover")
        );
        ("the agent", &host.replaced_in_agent, hint)
    } else if !host.replaced_in_postgres.is_empty() && !member.key.pending_restart {
        ("PostgreSQL", &host.replaced_in_postgres, input.ctl.command("restart") + " --rolling --all")
    } else {
        return;
    };
    findings.warn(Code::RestartPending, needs_restart(subject, name, files)).on(name).hint(hint);
}

/// A member's voter runs in its agent.
fn replaced_under_witnesses(input: &Input<'_>, findings: &mut Findings) {
    for node in input.dcs.nodes.iter().filter(|node| !node.replaced.is_empty()) {
        let name = node.label();
        if input.cluster.members.iter().all(|member| member.name.as_str() != name) {
            findings
                .warn(Code::RestartPending, needs_restart("the voter", name, &node.replaced))
                .about(name)
                .hint("while the other voters are healthy, run there: sudo systemctl restart tamada-witness");
        }
    }
}

fn needs_restart<'a>(subject: &str, host: &str, files: impl IntoIterator<Item = &'a String>) -> String {
    let files = Vec::from_iter(files.into_iter().map(String::as_str)).join(", ");
    format!("{subject} on {host} needs a restart, because an update has replaced {files}")
}

pub fn settings(input: &Input<'_>, findings: &mut Findings) -> String {
    // Every member reports a mistake in the dynamic configuration, so each text is one finding.
    let (mut unapplied, mut ignored) = (BTreeMap::<_, Vec<&str>>::new(), BTreeMap::<&str, Vec<&str>>::new());
    let mut without_waldump = Vec::new();
    for (name, facts) in input.each(findings, facts) {
        // PostgreSQL refuses a Tamada setting too, but the other finding says where it belongs.
        let is_misplaced = |item| facts.restricted.iter().any(|it| it.misplaced_settings.contains(item));
        for (item, reason) in facts.unapplied_items.iter().filter(|(item, _)| !is_misplaced(*item)) {
            unapplied.entry((Some(item.as_str()), reason)).or_default().push(name);
        }
        // An older agent has only sentences.
        for text in facts.unapplied.iter().filter(|_| facts.unapplied_items.is_empty()) {
            unapplied.entry((None, text)).or_default().push(name);
        }
        match &facts.host {
            Err(reason) => findings.not_checked_on(name, reason),
            Ok(host) => {
                for method in &host.methods_without_program {
                    let message = format!("{name} cannot run the command of the replica method {method}");
                    let hint = format!("install the program, or correct postgresql.{method}.command");
                    findings.warn(Code::ReplicaMethodMissing, message).on(name).hint(hint);
                }
                without_waldump.extend((host.has_waldump == Some(false)).then_some(name));
            }
        }
        if facts.restricted.is_none() {
            findings.not_checked_on(name, "ignored keys are shown only to a caller that may write to its REST API");
        }
        if let Some(error) = facts.restricted.as_ref().and_then(|restricted| restricted.rejected_reload.as_ref()) {
            let error = error.lines().collect::<Vec<_>>().join("; ");
            let message = format!("{name} rejected its last reload, and runs with the previous configuration: {error}");
            let reload = input.ctl.command("reload");
            let hint = format!("correct the file before the agent restarts, then: {reload} {}", shell_word(name));
            findings.warn(Code::ReloadRejected, message).on(name).hint(hint);
        }
        for text in facts.restricted.iter().flat_map(|restricted| &restricted.ignored_settings) {
            ignored.entry(text).or_default().push(name);
        }
    }
    if !without_waldump.is_empty() {
        let message = format!(
            "without pg_waldump, {} cannot compare timelines by their WAL, count lost transactions, or find the last \
             archived commit",
            without_waldump.join(", ")
        );
        let hint = "install it in postgresql.bin_dir; on RHEL and Fedora it is in postgresql-contrib";
        findings.warn(Code::WaldumpMissing, message).on_members(&without_waldump).hint(hint);
    }
    untested_versions(input, findings);
    halved_locks(input, findings);
    let (edit, show) = (input.edit_config(), input.ctl.command("show-config"));
    for ((item, reason), names) in unapplied {
        let message = match item {
            None => format!("{} could not apply {reason}", names.join(", ")),
            Some(Unverified::ITEM) => format!("{} {reason}", names.join(", ")),
            Some(item) => format!("{} could not apply {item}: {reason}", names.join(", ")),
        };
        let hint = match item {
            None => input.why(names[0]),
            Some(Unverified::ITEM) => Unverified::HINT.to_owned(),
            Some(LOG_FILE_SETTING) => LOG_FILE_HINT.to_owned(),
            Some(item) if item.starts_with("slots.") => {
                format!("correct the cause, or remove the slot: {edit} -s {item}=")
            }
            Some(_) => format!(
                "correct the value, or run ALTER SYSTEM RESET on that member if it is in postgresql.auto.conf; to remove \
                 a parameter from the dynamic configuration: {edit} -p NAME="
            ),
        };
        findings.warn(Code::SettingNotApplied, message).on_members(&names).hint(hint);
    }
    for (text, names) in ignored {
        let message = format!("{}: {text}", names.join(", "));
        let hint =
            format!("{show} --effective {}; to remove a key from the dynamic configuration: {edit} -s KEY=", names[0]);
        findings.warn(Code::SettingIgnored, message).on_members(&names).hint(hint);
    }
    let passed = "no member ignores a key or has failed to apply one";
    super::preconditions::check(input, passed, findings);
    passed.to_owned()
}

/// The members that report their major version.
fn majors<'a>(input: &Input<'a>) -> impl Iterator<Item = (&'a str, PgMajor)> {
    let members = input.cluster.members.iter();
    members.filter_map(|member| Some((member.name.as_str(), member.reported.server_version?.major())))
}

/// PostgreSQL 19 has doubled its default, but the agents always pass a value, and their default is that of Patroni.
fn halved_locks(input: &Input<'_>, findings: &mut Findings) {
    const PARAMETER: &str = "max_locks_per_transaction";
    const DEFAULT_IN_19: u64 = 128;
    let Some(config) = &input.cluster.keys.config else { return };
    let parameters = config.value.get("postgresql").and_then(|section| section["parameters"].as_object());
    let written = parameters.into_iter().flatten().rfind(|(name, _)| name.eq_ignore_ascii_case(PARAMETER));
    let value = written.and_then(|(_, value)| scalar_text(value).trim().parse::<u64>().ok());
    let names: Vec<_> = majors(input).filter(|(_, major)| *major >= PgMajor::of(19)).map(|(name, _)| name).collect();
    if !names.is_empty() && value.is_none_or(|value| value < DEFAULT_IN_19) {
        let message = format!(
            "{PARAMETER} is below {DEFAULT_IN_19}, the default of PostgreSQL 19, which needs twice the value for the \
             same number of locks"
        );
        let hint = format!("{} -p {PARAMETER}={DEFAULT_IN_19}, then {}", input.edit_config(), input.rolling_restart());
        findings.warn(Code::LocksHalved, message).on_members(&names).hint(hint);
    }
}

fn untested_versions(input: &Input<'_>, findings: &mut Findings) {
    let mut untested: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, major) in majors(input) {
        if let Some(warning) = major.untested_warning() {
            untested.entry(warning).or_default().push(name);
        }
    }
    for (warning, names) in untested {
        let message = format!("{}: {warning}", names.join(", "));
        let hint = "upgrade Tamada, or accept it with --ignore postgres-untested";
        findings.warn(Code::PostgresUntested, message).on_members(&names).hint(hint);
    }
}

pub fn access(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = input.each(findings, restricted);
    // The setting is for the whole cluster, and a member of an older release would ignore it.
    if !members.is_empty() && members.iter().all(|(_, restricted)| restricted.api_is_public) {
        let message = "any client of the REST API can read the configuration, the access rules and the events";
        let hint = format!(
            "give the password to your scripts that read more than health checks and metrics, and run: {} --force -s \
             private_api=true",
            input.edit_config()
        );
        findings.warn(Code::RestApiPublic, message).hint(hint);
    }
    for (name, restricted) in members {
        if restricted.rest_is_open {
            let message = format!("any client of the REST API of {name} can change the configuration and run commands");
            let hint = "set restapi.authentication on every member, and send SIGHUP to the agents";
            findings.warn(Code::RestApiOpen, message).on(name).hint(hint);
        }
        if let Some(weakness) = &restricted.raft_weakness {
            let hint = "stop all nodes, and start them with one password from openssl rand -hex 32; or use TLS";
            findings.warn(Code::RaftPasswordWeak, format!("{name}: {weakness}")).on(name).hint(hint);
        }
    }
    super::secrets::check(input, findings);
    let store = if input.dcs.is_embedded() { ", and the embedded store has a strong password or TLS" } else { "" };
    format!("every REST API restricts write requests{store}")
}

//! Lists each change of an adoption for the operator.

use super::changes::{Changes, Plan};
use super::debian::{ASIDE, Debian};
use super::server::Server;
use super::takeover::ORIGINALS;
use super::{ROLES, old_service};

pub fn describe(server: &Server, plan: &Plan, changes: &Changes) -> String {
    let parameter = |(name, value): (&String, &String)| match server.facts.settings.get(name) {
        Some(old) if old == value => format!("  {name} = '{value}'"),
        Some(old) => format!("+ {name} = '{value}' (was '{old}')"),
        None => format!("+ {name} = '{value}'"),
    };
    let rule = |rule: &String| format!("{} {rule}", if server.pg_hba.contains(rule) { ' ' } else { '+' });
    let sections = [
        ("When all voters run, the agent on this host will", steps(server, plan)),
        ("Parameters of all members (+ is new)", changes.parameters.iter().map(parameter).collect()),
        ("Kept in postgresql.base.conf, which is cloned with the data", changes.base.keys().cloned().collect()),
        ("Replaced by the agent, or no longer set", changes.dropped.clone()),
        ("pg_hba.conf of all members (+ is new)", changes.pg_hba.iter().map(rule).collect()),
        ("pg_ident.conf of all members", server.pg_ident.clone()),
        ("Replication slots that stay on this host only, in ignore_slots", changes.kept_slots.clone()),
        ("The other database hosts need", requirements(server, changes)),
    ];
    let (major, data_dir, port) = (server.facts.major, server.postmaster.data_dir.display(), server.postmaster.port);
    let mut text = format!("PostgreSQL {major} runs on port {port}. Its data stays in {data_dir}.\n");
    for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
    }
    if old_service::unit(server).is_none() && old_service::start_conf(server).is_none() {
        text += "\nWarning: no systemd service runs the server. Disable whatever starts it at boot.\n";
    }
    if server.rules_for_other_hosts().next().is_none() && !plan.admits_clients() {
        text += "\nWarning: pg_hba.conf admits no other host, so applications lose the primary at the first failover.\n\
                 Hint: name their network with --clients, or later with `tamadactl hba add`.\n";
    }
    text
}

fn steps(server: &Server, plan: &Plan) -> Vec<String> {
    let role = |name: &str| match server.facts.roles.contains_key(name) {
        true => format!("set a new password for the role {name}, which an earlier adoption created"),
        false => format!("create the role {name}"),
    };
    let mut steps = Vec::from(ROLES.map(role));
    steps.extend(old_service::unit(server).map(|unit| format!("disable {unit}")));
    steps.extend(old_service::start_conf(server).map(|file| format!("write `disabled` to {}", file.display())));
    let directory = server.facts.config_file.with_file_name("");
    if directory.starts_with(Debian::of_this_host().root) {
        steps.push(format!(
            "move Debian's files into {}, so that its tools forget the data",
            directory.join(ASIDE).display()
        ));
    }
    let (file, listen) =
        (server.facts.config_file.display(), server.setting("listen_addresses").unwrap_or("localhost"));
    steps.extend([
        format!("take over the settings of {file}, its included files and ALTER SYSTEM"),
        format!("write new configuration files in the data directory, and keep the old ones in {ORIGINALS}"),
        format!("restart the server once, with the cluster's certificate and on all addresses (so far: {listen})"),
    ]);
    steps.extend(plan.is_synchronous().then(|| "let commits wait for one standby, once there is one".to_owned()));
    steps
}

fn requirements(server: &Server, changes: &Changes) -> Vec<String> {
    let mut needed = vec![format!("PostgreSQL {}, with the same extensions", server.facts.major)];
    let locales = server.facts.locales.iter().filter(|name| !["C", "POSIX"].contains(&name.as_str()));
    needed.extend(locales.map(|name| format!("the locale {name}")));
    needed.extend(
        server
            .facts
            .tablespaces
            .iter()
            .map(|path| format!("the empty directory {path} for a tablespace, owned by the server's user")),
    );
    for (name, value) in changes.parameters.iter().chain(&changes.base).filter(|(_, value)| !value.is_empty()) {
        let is_own_path = value.starts_with('/') && !value.contains("/run/postgresql");
        if name.ends_with("_command") || name.ends_with("_libraries") || is_own_path {
            needed.push(format!("what {name} names"));
        }
    }
    if server.setting("archive_command").is_some_and(|command| command.contains("pgbackrest")) {
        needed.push("their own data directory as pg1-path in pgbackrest.conf".to_owned());
    }
    needed
}

//! `--generate-sample-config`: a configuration file for a new member.

use std::io;
use std::path::Path;

use serde_json::{Value, json};
use tamada_model::document::{boolean, patch};
use tamada_model::{Document, PgMajor, PgVersion};

use crate::address::authority;
use crate::controlled;
use crate::environment::Environment;
use crate::path::{at, section_mut, text};
use crate::private_file::{create_parent, write_private};
use crate::probe::{self, Programs};
use crate::rows::{DCS_SECTIONS, POSTGRES_PORT, key, row};
use crate::yaml::{DumpOptions, dump_with};

/// Marks a value that the operator must fill in.
pub(crate) const PLACEHOLDER: &str = "#FIXME";

/// The sample uses this host's name and address and suits the installed PostgreSQL version. Environment variables
/// override its values.
pub fn sample(environment: &Environment) -> String {
    let (host, address) = this_host();
    let mut document = template(&host, &address);
    patch(&mut document, &environment.settings().document);
    let major = installed_major(&document, environment);
    fit_to_version(&mut document, major);
    render(&document)
}

/// Writes the sample, creating its directory. With a password from the environment, only the owner can read it.
pub fn write_sample(text: &str, file: &Path) -> io::Result<()> {
    // `@` marks credentials in a URL.
    let has_password = |line: &str| line.contains("password: ") && !line.contains(PLACEHOLDER) || line.contains('@');
    if text.lines().any(has_password) {
        return write_private(text, file);
    }
    create_parent(file)?;
    std::fs::write(file, text)
}

/// The host's name and address, or placeholders.
pub(crate) fn this_host() -> (String, String) {
    probe::host().unwrap_or_else(|| (PLACEHOLDER.to_owned(), PLACEHOLDER.to_owned()))
}

pub(crate) fn template(host: &str, address: &str) -> Document {
    let at = |port: u16| authority(address, port);
    let Value::Object(document) = json!({
        "scope": PLACEHOLDER,
        "name": host,
        "restapi": {"connect_address": at(8008), "listen": at(8008)},
        "log": {
            "type": row!("log.type").default_value(),
            "level": row!("log.level").default_value(),
            "traceback_level": row!("log.traceback_level").default_value(),
            "format": row!("log.format").default_value(),
            "max_queue_size": row!("log.max_queue_size").default_value(),
        },
        "postgresql": {
            "data_dir": PLACEHOLDER,
            "connect_address": at(POSTGRES_PORT),
            "listen": at(POSTGRES_PORT),
            "bin_dir": "",
            "authentication": {
                "superuser": {"username": "postgres", "password": PLACEHOLDER},
                "replication": {"username": "replicator", "password": PLACEHOLDER},
            },
        },
        "tags": {
            "failover_priority": 1,
            "sync_priority": 1,
            "noloadbalance": false,
            "clonefrom": true,
            "nostream": false,
        },
        "bootstrap": {"dcs": {
            "ttl": row!("ttl").default_value(),
            "loop_wait": row!("loop_wait").default_value(),
            "retry_timeout": row!("retry_timeout").default_value(),
            "postgresql": {
                "use_slots": row!("postgresql.use_slots").default_value(),
                "parameters": controlled::defaults(),
            },
        }},
    }) else {
        unreachable!("the literal above is an object")
    };
    document
}

fn installed_major(document: &Document, environment: &Environment) -> Option<PgMajor> {
    let programs = Programs::new(document, environment.get("PATH"));
    let postgres = text(document, key!("postgresql.bin_name.postgres")).unwrap_or_else(|| "postgres".to_owned());
    probe::postgres_version(&programs.find(&postgres)?).map(PgVersion::major)
}

/// If no PostgreSQL is found, a recent version is assumed.
fn fit_to_version(document: &mut Document, major: Option<PgMajor>) {
    let from = |first: PgMajor| major.is_none_or(|major| major >= first);
    let (authentication, wal_keep, wal_level) = (
        if from(PgMajor::of(10)) { "scram-sha-256" } else { "md5" },
        if from(PgMajor::of(13)) { "wal_keep_size" } else { "wal_keep_segments" },
        if major.is_none_or(|major| major.number() >= 90_600) { "replica" } else { "hot_standby" },
    );
    let replication = text(document, key!("postgresql.authentication.replication.username")).unwrap_or_default();
    let postgresql = section_mut(document, "postgresql");
    postgresql.insert("parameters".to_owned(), json!({"password_encryption": authentication}));
    let lines =
        [format!("host all all all {authentication}"), format!("host replication {replication} all {authentication}")];
    postgresql.insert("pg_hba".to_owned(), json!(lines));
    if from(PgMajor::of(11)) {
        let rewind = section_mut(postgresql, "authentication.rewind");
        rewind.entry("username").or_insert_with(|| Value::from("rewind_user"));
        rewind.entry("password").or_insert_with(|| Value::from(PLACEHOLDER));
    }
    let hints = at(document, "bootstrap.dcs.postgresql.parameters.wal_log_hints").and_then(boolean) == Some(true);
    let shared = section_mut(document, "bootstrap.dcs.postgresql");
    shared.insert("use_pg_rewind".to_owned(), Value::from(hints));
    let parameters = section_mut(shared, "parameters");
    parameters
        .insert(wal_keep.to_owned(), controlled::find(wal_keep).and_then(controlled::Controlled::default_value).into());
    parameters.insert("wal_level".to_owned(), Value::from(wal_level));
}

/// Renders the sections in a fixed order, with comments on `bootstrap`.
pub(crate) fn render(document: &Document) -> String {
    let mut lines = Vec::new();
    let before = ["scope", "namespace", "name", "log", "restapi", "ctl", "citus"].into_iter().chain(DCS_SECTIONS);
    before.for_each(|name| lines.extend(block_of(document, name)));
    lines.extend(bootstrap(document));
    ["postgresql", "guard", "watchdog", "tags"].into_iter().for_each(|name| lines.extend(block_of(document, name)));
    lines.join("\n") + "\n"
}

fn block_of(document: &Document, name: &str) -> Vec<String> {
    let Some(value) = document.get(name) else { return Vec::new() };
    let gap = value.is_object().then(String::new);
    gap.into_iter().chain([block(name, value, "")]).collect()
}

fn block(name: &str, value: &Value, indent: &str) -> String {
    let one = Value::Object(Document::from_iter([(name.to_owned(), value.clone())]));
    let text = dump_with(&one, DumpOptions { width: 80, ..DumpOptions::default() });
    format!("{indent}{}", text.trim().replace('\n', &format!("\n{indent}")))
}

fn bootstrap(document: &Document) -> Vec<String> {
    let Some(Value::Object(dcs)) = at(document, key!("bootstrap.dcs")) else { return Vec::new() };
    let mut lines: Vec<String> = [
        "",
        "# Used only to create a new cluster. This section has no effect once the cluster exists.",
        "bootstrap:",
        "  # Becomes the dynamic configuration, /<namespace>/<scope>/config in the DCS, which all members share.",
        "  # Use `tamadactl edit-config` to change it later; changes made here are ignored.",
        "  dcs:",
    ]
    .map(str::to_owned)
    .into();
    let first = ["loop_wait", "retry_timeout", "ttl"];
    lines.extend(first.iter().filter_map(|name| Some(block(name, dcs.get(*name)?, "    "))));
    let rest = dcs.iter().filter(|(name, _)| !first.contains(&name.as_str()));
    lines.extend(rest.map(|(name, value)| block(name, value, "    ")));
    lines
}

//! Walks the table of parameters: every key is obeyed, or refused or warned about by name.
//!
//! Each key is set to two values in turn. If the checked settings are the same both times and no message names the key,
//! nothing reads it.

use std::path::Path;
use std::sync::LazyLock;

use serde_json::{Value, json};
use tamada_config::rows::{self, Env, Kind, Row};
use tamada_config::{CheckedConfig, Environment, check, format_errors, load, yaml};
use tamada_model::Document;
use tamada_model::document::{patch, scalar_text};

use crate::fixture::{TempDir, checked, document, variables, with};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Source {
    File,
    Variable,
    Dynamic,
}

static BASE: LazyLock<CheckedConfig> = LazyLock::new(|| checked(&with("")));

/// Keys whose values have a syntax of their own.
const SPECIAL_VALUES: [(&str, [&str; 2]); 13] = [
    ("on_hold", ["max_logical_replication_workers", "cron.launch_active_jobs"]),
    ("webhook", ["http://a:1", "http://b:2"]),
    ("url", ["http://a:1", "http://b:2"]),
    ("proxy", ["http://a:1", "http://b:2"]),
    ("protocol", ["http", "https"]),
    ("auth", ["a:b", "c:d"]),
    ("sslmode", ["require", "disable"]),
    ("gssencmode", ["prefer", "disable"]),
    ("channel_binding", ["prefer", "disable"]),
    ("sslnegotiation", ["postgres", "direct"]),
    ("ciphers", ["HIGH", "DEFAULT"]),
    ("method", ["custom", "initdb"]),
    ("unix_socket_directories", ["/a", "/b"]),
];

fn two_values(row: &Row) -> [Value; 2] {
    if let Some((_, values)) = SPECIAL_VALUES.iter().find(|(key, _)| *key == row.key()) {
        return values.map(Value::from);
    }
    match row.kind {
        Kind::Maps if row.path == "vip.addresses" => {
            ["eth0", "eth1"].map(|interface| json!([{"address": "10.0.0.10/24", "interface": interface}]))
        }
        Kind::Texts if row.path == "router.members" => [json!(["http://a:1"]), json!(["http://b:2"])],
        Kind::Anything if row.key() == "retriable_http_codes" => [json!([401]), json!([402])],
        Kind::Secret if row.section() == "secrets" => ["a", "b"].map(|letter| json!(letter.repeat(32))),
        Kind::Text if row.path == "backup.repository" => [json!("/one"), json!("/two")],
        Kind::Text if ["address", "namespace", "stanza"].contains(&row.key()) => [json!("one"), json!("two")],
        Kind::Text | Kind::Secret | Kind::Scalar | Kind::DataDir | Kind::BinDir | Kind::Binary | Kind::LogFormat => {
            [json!("%(one)s"), json!("%(two)s")]
        }
        Kind::Bool | Kind::Truthy | Kind::TagBool | Kind::SynchronousMode | Kind::FailsafeMode => {
            [json!(true), json!(false)]
        }
        Kind::Integer(range) => [1, 2].map(|step| json!(range.min.max(40) + step * range.multiple_of)),
        Kind::Real { .. } | Kind::Seconds(_) | Kind::TagPriority => [json!(5), json!(6)],
        Kind::Choice(choices, _) => [json!(choices[0]), json!(choices[1])],
        Kind::Texts | Kind::Names | Kind::Options | Kind::Anything => [json!(["one"]), json!(["two"])],
        Kind::Map if row.path.ends_with("slots") => [json!({"one": {}}), json!({"two": {}})],
        Kind::Section | Kind::Map | Kind::SecretMap => [json!({"one": "INFO"}), json!({"two": "INFO"})],
        Kind::Maps => [json!([{"name": "one"}]), json!([{"name": "two"}])],
        Kind::Listen { .. } | Kind::ConnectAddress { .. } | Kind::Peer => [json!("a:1"), json!("b:2")],
        Kind::Peers { .. } | Kind::ZooKeeperHosts => [json!(["a:1"]), json!(["b:2"])],
        Kind::WatchdogMode => [json!("off"), json!("required")],
        Kind::Cron => [json!("0 1 * * *"), json!("0 2 * * *")],
    }
}

/// A valid local and dynamic configuration in which the key can take effect.
fn fixture(path: &str) -> (Document, Document) {
    let mut local = document(&with("bootstrap: {method: custom, custom: {command: c}}\n"));
    let mut dynamic = document("{postgresql: {custom: {command: c}}}");
    let users = "{authentication: {username: u, password: p}}";
    let more = match path {
        "backup.pgbackrest.stanza" => "{}".to_owned(),
        "etcd3.host" => "{etcd3: {hosts: null}}".to_owned(),
        "etcd3.port" => "{etcd3: {hosts: h}}".to_owned(),
        "etcd3.srv_suffix" => "{etcd3: {srv: d}}".to_owned(),
        "etcd.host" | "etcd.srv_suffix" => "{etcd: {srv: d}}".to_owned(),
        "consul.service_tags" | "consul.service_check_interval" | "consul.service_check_tls_server_name" => {
            "{consul: {register_service: true}}".to_owned()
        }
        _ if path.starts_with("etcd.") => "{etcd: {hosts: h}}".to_owned(),
        _ if path.starts_with("exhibitor.") => "{etcd3: null, exhibitor: {hosts: [h], port: 1}}".to_owned(),
        _ if path.starts_with("kubernetes.") => "{etcd3: null, kubernetes: {labels: {a: b}}}".to_owned(),
        _ if path.starts_with("zookeeper.") => "{etcd3: null, zookeeper: {hosts: h}}".to_owned(),
        _ if path.starts_with("citus.") => "{citus: {group: 1, database: d}}".to_owned(),
        _ if path.starts_with("router.") => "{router: {read_write: 'h:8'}}".to_owned(),
        _ if path.starts_with("vip.programs.") => "{vip: {programs: {address: a, claim: b, check: c}}}".to_owned(),
        _ if path.starts_with("vip.") => "{vip: {addresses: []}}".to_owned(),
        _ if path.starts_with("backup.") => "{backup: {pgbackrest: {stanza: s}}}".to_owned(),
        _ if path.starts_with("pgbouncer.") => "{pgbouncer: {consoles: [host=h]}}".to_owned(),
        _ if path.starts_with("raft") => "{etcd3: null, raft: {self_addr: 'h:9', data_dir: /r, cert: c}}".to_owned(),
        _ if path.starts_with("restapi.authentication.") => format!("{{restapi: {users}}}"),
        _ if path.starts_with("ctl.authentication.") => format!("{{ctl: {users}}}"),
        _ if path.ends_with(".sslnegotiation") => {
            let user = path.split('.').nth(2).unwrap();
            format!("{{postgresql: {{authentication: {{{user}: {{sslmode: require}}}}}}}}")
        }
        _ => "{}".to_owned(),
    };
    patch(&mut local, &document(&more));
    if path.starts_with("backup.") {
        patch(&mut dynamic, &document("{backup: {repository: /r}}"));
    }
    if path.starts_with("standby_cluster.") {
        patch(&mut dynamic, &document("{standby_cluster: {host: h}}"));
    }
    if path == "manage_synchronized_standby_slots" {
        patch(&mut dynamic, &document("{synchronous_mode: on}"));
    }
    if path.starts_with("postgresql.custom") {
        patch(&mut dynamic, &document("{postgresql: {create_replica_methods: [custom]}}"));
    }
    (local, dynamic)
}

/// The settings without the parts that merely copy the input, and all messages.
fn outcome(row: &Row, source: Source, value: Value) -> (Option<CheckedConfig>, String) {
    let path = row.path.replace("<method>", "custom");
    let (mut local, mut dynamic) = fixture(&path);
    let nested = path.rsplit('.').fold(value.clone(), |value, key| json!({key: value}));
    let mut environment = Environment::default();
    match source {
        Source::File => drop(patch(&mut local, nested.as_object().unwrap())),
        Source::Dynamic => drop(patch(&mut dynamic, nested.as_object().unwrap())),
        Source::Variable => environment = variables(&[(&row.variable().unwrap(), &scalar_text(&value))]),
    }
    let directory = TempDir::new();
    let local = load(Some(&directory.file("a.yml", &Value::Object(local).to_string())), environment).unwrap();
    match check(&local, Some(&dynamic)) {
        Ok(checked) => {
            let messages = checked.warnings.join("\n");
            let start_values = BASE.start_values.clone();
            (
                Some(CheckedConfig { warnings: Vec::new(), bootstrap_dcs: Document::new(), start_values, ..checked }),
                messages,
            )
        }
        Err(errors) => (None, format_errors(&errors)),
    }
}

/// Whether a message names the key, its variable, or a section that is refused or ignored as a whole.
fn is_named(row: &Row, messages: &str) -> bool {
    let sections = row.path.match_indices('.').map(|(at, _)| &row.path[..at]);
    let is_named = |path: &str| messages.contains(&format!(": {path}: "));
    let is_left_out = matches!(row.env, Env::IfSection(name) if messages.contains(name));
    is_left_out || sections.chain([row.path]).any(is_named)
}

fn is_obeyed(row: &Row, source: Source) -> bool {
    let [first, second] = two_values(row).map(|value| outcome(row, source, value).0);
    first.is_some() && second.is_some() && first != second
}

fn is_obeyed_or_named(row: &Row, source: Source) -> bool {
    is_obeyed(row, source) || two_values(row).into_iter().any(|value| is_named(row, &outcome(row, source, value).1))
}

fn keys() -> impl Iterator<Item = &'static Row> {
    // `subscriptions` is the leader's record and no setting, so it is read from the DCS key itself.
    rows::all().filter(|row| row.kind != Kind::Section && row.path != "subscriptions")
}

#[test]
fn every_key_is_obeyed_or_named_wherever_it_is_set() {
    let mut silent = Vec::new();
    for row in keys() {
        let sources = [Source::File, Source::Dynamic].into_iter().chain(row.variable().map(|_| Source::Variable));
        let ignoring = sources.filter(|source| !is_obeyed_or_named(row, *source));
        silent.extend(ignoring.map(|source| format!("{} in {source:?}", row.path)));
    }
    assert!(silent.is_empty(), "accepted and ignored: {silent:#?}");
}

/// A warning must not hide a key that the table presents as working.
#[test]
fn every_key_is_obeyed_where_the_table_says() {
    let mut unread = Vec::new();
    for row in keys().filter(|row| row.takes_effect != rows::TakesEffect::Never) {
        let sources = [(Source::File, row.is_local()), (Source::Dynamic, row.is_dynamic())];
        let ignoring = sources.into_iter().filter(|(source, applies)| *applies && !is_obeyed(row, *source));
        unread.extend(ignoring.map(|(source, _)| format!("{} in {source:?}", row.path)));
    }
    assert!(unread.is_empty(), "nothing reads: {unread:#?}");
}

#[test]
fn writing_out_a_documented_default_changes_nothing() {
    let is_description = |row: &Row| {
        ["log.dateformat", "log.mode", "postgresql.pgpass"].contains(&row.path)
            || keys().any(|other| other.path == row.default_text())
    };
    let is_kept_as_written = |row: &Row| !row.is_literal() || ["tags", "standby_cluster"].contains(&row.section());
    for row in keys().filter(|row| !row.default_text().is_empty() && !is_description(row) && !is_kept_as_written(row)) {
        let source = if row.is_local() { Source::File } else { Source::Dynamic };
        let default =
            if row.kind.is_collection() { yaml::parse(&row.default_text()).unwrap() } else { row.default_value() };
        let (written, messages) = outcome(row, source, default);
        assert!(written.is_some(), "{}: {messages}", row.path);
        assert_eq!(written, outcome(row, source, Value::Null).0, "{}", row.path);
    }
}

#[test]
fn every_secret_can_come_from_a_file_that_the_local_configuration_names() {
    let directory = TempDir::new();
    for (row, path) in keys().filter_map(|row| Some((row, row.file_path()?))) {
        let [value, _] = two_values(row);
        let file = |secret: &Value| json!(directory.file("secret", &format!("{}\n", scalar_text(secret))));
        let files = match &value {
            Value::Object(entries) => json!({"one": file(&entries["one"])}),
            Value::Array(items) => json!([file(&items[0])]),
            secret => file(secret),
        };
        let (mut local, dynamic) = fixture(row.path);
        let nested = |path: &str, value| path.rsplit('.').fold(value, |value, key| json!({key: value}));
        for change in [nested(row.path, Value::Null), nested(&path, files.clone())] {
            patch(&mut local, change.as_object().unwrap());
        }
        let mut checked = check(&directory.load(&Value::Object(local).to_string()), Some(&dynamic)).expect(&path);
        if let Some(programs) = &mut checked.vip.programs {
            assert_eq!(std::mem::take(&mut programs.from_files), ["one"]);
        }
        let start_values = BASE.start_values.clone();
        let checked = CheckedConfig { warnings: Vec::new(), bootstrap_dcs: Document::new(), start_values, ..checked };
        assert_eq!(Some(checked), outcome(row, Source::File, value).0, "{path}");
        let in_dcs = Row { path: path.leak(), ..*row };
        assert_eq!(outcome(&in_dcs, Source::Dynamic, files).0, outcome(&in_dcs, Source::Dynamic, Value::Null).0);
    }
}

#[test]
fn the_walk_finds_a_key_that_nothing_reads() {
    let level = keys().find(|row| row.path == "log.level").unwrap();
    assert!(is_obeyed(level, Source::File));
    assert!(!is_obeyed(&Row { path: "log.colour", ..*level }, Source::File));
}

/// The source of the crates that use the checked settings, without their test modules.
fn source_below(directory: &Path) -> String {
    let read = |path: &Path| match path.file_name().and_then(|name| name.to_str()).unwrap_or_default() {
        "tamada-config" | "tamada-sim" | "tamada-testing" | "tests" | "tests.rs" | "testing.rs" | "cases" => {
            String::new()
        }
        _ if path.is_dir() => source_below(path),
        name if name.ends_with(".rs") => {
            let text = std::fs::read_to_string(path).unwrap();
            text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()
        }
        _ => String::new(),
    };
    std::fs::read_dir(directory).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

/// The compiler does not report a public field that is never read, nor an entry of a map that is never looked up.
#[test]
fn the_program_reads_what_the_keys_are_checked_into() {
    let source = source_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    let mut unread = Vec::new();
    for row in keys().filter(|row| row.takes_effect != rows::TakesEffect::Never) {
        let layer = if row.is_local() { Source::File } else { Source::Dynamic };
        let [first, second] = two_values(row).map(|value| format!("{:#?}", outcome(row, layer, value).0));
        let Some(difference) = first.lines().zip(second.lines()).position(|(a, b)| a != b) else { continue };
        let labels = first.lines().take(difference + 1).filter_map(|line| line.trim().split_once(": "));
        let (label, _) = labels.last().unwrap_or_default();
        let is_read = match label.strip_prefix('"') {
            Some(_) if matches!(row.kind, Kind::Map | Kind::SecretMap | Kind::Maps | Kind::Options) => true,
            Some(_) => source.contains(label),
            None => source.contains(&format!(".{label}")),
        };
        if !is_read {
            unread.push(format!("{} (as {label})", row.path));
        }
    }
    assert!(unread.is_empty(), "checked, but never used: {unread:#?}");
}

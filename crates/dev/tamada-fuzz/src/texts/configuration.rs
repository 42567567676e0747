//! YAML, the agent's configuration from a file, variables and the DCS, kubeconfig files, and vip-manager's settings.
//!
//! `--validate-config` is left out, because it resolves names, binds ports and looks at directories.

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, process, thread};

use serde_json::{Value, json};
use tamada_config::pooler::Pooler;
use tamada_config::rows::{self, Row};
use tamada_config::{Environment, Layers, LocalConfig, dynamic, value_at, yaml};
use tamada_dcs_backends::kubernetes::kubeconfig;
use tamada_model::document::patch;
use tamada_model::{Document, RepositoryUrl};
use tamada_vip_manager::settings::{Flags, Host, load_with};

use super::Reader::{self, Bytes, Text};
use super::{owned, reads_back};
use crate::{MAX_INPUT, MIB};

/// Aliases may expand to 100,000 values and 16 MB, and the loader keeps the path of each value up to twice.
pub const MEMORY_LIMIT: usize = 80 * MIB;

pub(super) const READERS: &[Reader] = &[
    Bytes(any_yaml, yaml_files),
    Text(|text| names_no_file(text) && load(&[("PATRONI_CONFIGURATION", text)]).is_some_and(check), agent_files),
    Text(|text| names_no_file(text) && load(&variables(text)).is_some_and(check), || owned(&[VARIABLES])),
    Text(dynamic_configuration, dynamic_configurations),
    Text(dcs_url, || owned(&["etcd3://a:2379,[::1]/service", "kubernetes://kind/pg?labels=a=b&use_endpoints=true"])),
    Text(repository, || owned(&["/mnt/backups", "s3://bucket/main?endpoint=s3.example:9000&uri-style=path"])),
    Text(pooler, || owned(&["10.0.0.5", "fd00::5", "[::ffff:10.0.0.5]:6432", "App1.example.com:6432"])),
    Text(kubeconfig, || KUBECONFIG_USERS.map(|user| format!("{KUBECONFIG}{user}\n")).into()),
    Text(vip_manager, || owned(VIP_MANAGER)),
    Text(drop_in, || owned(&["# empty\n", "name: b\nraft: {password: other}\n", "raft: null\ntags: {nosync: true}"])),
    Bytes(secret_file, || vec!["\u{feff}hunter2\r\n".into()]),
];

const SAMPLE_FILE: &str = include_str!("../../../../../packaging/tamada.sample.yml");

pub static SAMPLE: LazyLock<Layers> = LazyLock::new(|| {
    let file = format!("{SAMPLE_FILE}\nsecrets: {{key: '{}'}}\n", "k".repeat(32));
    let local = load(&[("PATRONI_CONFIGURATION", &file)]).unwrap();
    let checked = tamada_config::check(&local, None).unwrap();
    Layers { local, dynamic: checked.bootstrap_dcs.clone(), checked }
});

fn any_yaml(bytes: &[u8]) -> bool {
    let Some(value) = yaml::read_text(bytes).ok().and_then(|text| yaml::parse(&text).ok()) else { return false };
    if small_json(&value).is_some() {
        for written in [yaml::dump(&value), yaml::dump_flow(&value)] {
            match yaml::parse(&written) {
                Err(yaml::YamlError { problem: yaml::Problem::Limit(_), .. }) => {}
                again => assert_eq!(again, Ok(value.clone()), "written as {written}"),
            }
        }
    }
    true
}

/// What aliases have expanded is only loaded. Each later step would copy it, slowly and without new paths in the code.
pub fn small_json(value: &impl serde::Serialize) -> Option<String> {
    let mut buffer = vec![0; MAX_INPUT];
    let mut free = buffer.as_mut_slice();
    serde_json::to_writer(&mut free, value).ok()?;
    let length = MAX_INPUT - free.len();
    buffer.truncate(length);
    String::from_utf8(buffer).ok()
}

/// `check` resolves a `..` in a path on the file system.
fn may_be_checked(document: &Document) -> bool {
    small_json(document).is_some_and(|json| !json.contains(".."))
}

fn yaml_files() -> Vec<Vec<u8>> {
    let cases = |file: &'static str| file.split("\n====\n").filter_map(|case| case.split_once("----\n"));
    let loaded = cases(include_str!("../../../../base/tamada-config/tests/it/golden/load.txt")).map(|(input, _)| input);
    let dumped =
        cases(include_str!("../../../../base/tamada-config/tests/it/golden/dump.txt")).map(|(_, output)| output);
    let others = ["{listen:[8008]}", "[&a [x, x], &b [*a, *a], &c {k: [*b, *b]}, {<<: [*c, *c]}]"];
    let utf16 = "\u{feff}name: ä\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    loaded.chain(dumped).chain(others).map(Vec::from).chain([utf16]).collect()
}

fn variables(text: &str) -> Vec<(&str, &str)> {
    text.lines().filter_map(|line| line.split_once('=')).collect()
}

fn load(variables: &[(&str, &str)]) -> Option<LocalConfig> {
    let variables = variables.iter().chain(&[("HOME", "/var/lib/postgresql")]);
    let environment = Environment::new(variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    tamada_config::load(None, environment).ok().filter(|local| may_be_checked(local.document()))
}

/// A key such as `password_file` would make the loader read whichever file of this machine the input names.
fn names_no_file(text: &str) -> bool {
    let text = text.to_lowercase();
    text.split("_file").skip(1).all(|rest| rest.starts_with(|c: char| c == '_' || c.is_ascii_lowercase()))
}

/// Loads a file that has one drop-in, and takes `raft.password` from a file.
fn load_files(drop_in: &str, secret: &[u8]) -> Option<LocalConfig> {
    let directory = env::temp_dir().join(format!("tamada-fuzz-{}-{:?}", process::id(), thread::current().id()));
    let (file, secret_file) = (directory.join("tamada.yml"), directory.join("secret"));
    fs::create_dir_all(directory.join("tamada.yml.d")).unwrap();
    fs::write(&file, json!({"scope": "main", "name": "a", "raft": {"password_file": secret_file}}).to_string())
        .unwrap();
    fs::write(directory.join("tamada.yml.d/10.yml"), drop_in).unwrap();
    fs::write(secret_file, secret).unwrap();
    let loaded = tamada_config::load(Some(&file), Environment::new([]));
    fs::remove_dir_all(directory).unwrap();
    loaded.ok().filter(|local| may_be_checked(local.document()))
}

/// A drop-in changes only the sections that it names.
fn drop_in(text: &str) -> bool {
    let Some(local) = names_no_file(text).then(|| load_files(text, b"hunter2")).flatten() else { return false };
    let Ok(given) = yaml::parse(text) else { return false };
    for (section, path, value) in [("scope", "scope", "main"), ("raft", "raft.password", "hunter2")] {
        assert!(given.get(section).is_some() || value_at(local.document(), path) == Some(&json!(value)));
    }
    true
}

/// The file gives one line or an error, and `--print` does not show it.
fn secret_file(content: &[u8]) -> bool {
    let Some(local) = load_files("", content) else { return false };
    let secret = value_at(local.document(), "raft.password").and_then(Value::as_str);
    assert_eq!(secret.is_some(), local.unread_secrets(|_| true).is_empty());
    assert!(secret.is_none_or(|secret| !secret.is_empty() && !secret.contains(['\0', '\r', '\n'])));
    assert!(!local.to_yaml().contains("password:"));
    secret.is_some()
}

/// As the agent, `tamadactl`, a voter and a router do.
fn check(local: LocalConfig) -> bool {
    let _ = tamada_config::check_for_ctl(&local, None);
    let _ = tamada_config::check_for_voter(&local);
    let _ = local.document().get("router").map(|_| tamada_config::check_for_router(&local));
    let Ok(checked) = tamada_config::check(&local, None) else { return false };
    let _ = tamada_log::Pattern::parse(&checked.log.format);
    let _ = checked.pgbouncer.as_ref().map(tamada_pgbouncer::check);
    let _ = tamada_config::check_running(&local, &SAMPLE.dynamic, &SAMPLE.checked.start_values);
    Layers { local, dynamic: checked.bootstrap_dcs.clone(), checked }.settings();
    true
}

/// The defaults of the numbers and booleans among these rows.
pub fn defaults(is_wanted: impl Fn(&Row) -> bool) -> Document {
    let mut document = Document::new();
    for row in rows::all().filter(|row| row.is_literal() && is_wanted(row)) {
        let value = row.default_value();
        if value.is_number() || value.is_boolean() {
            let nested = row.path.rsplit('.').fold(value, |value, key| json!({key: value}));
            patch(&mut document, nested.as_object().unwrap());
        }
    }
    document
}

const SECTIONS: [&str; 12] = [
    "{raft: null, etcd3: {url: 'https://u:p%40@[::1]:2379'}, citus: {group: 1, database: citus}, site: east}",
    "{raft: null, etcd: {hosts: 'e1:2379,e2', srv: example.org}, namespace: /service}",
    "{raft: null, consul: {host: 'c:8500', register_service: true, service_tags: [a], checks: [x]}}",
    "{raft: null, zookeeper: {hosts: 'z1:2181,z2/chroot', set_acls: {'CN=a': [ALL]}, auth_data: {digest: 'u:p'}}}",
    "{raft: null, exhibitor: {hosts: [e1], port: 8181}}",
    "{raft: null, kubernetes: {labels: {app: pg}, use_endpoints: true, pod_ip: 10.0.0.1, ports: [{port: 5432}]}}",
    "{log: {format: '%(asctime)s %(levelname)-8.5s %%: %(message)s', loggers: {tamada: DEBUG}}, watchdog: {mode: off}}",
    "{vip: {addresses: [{address: 10.0.0.10/24, interface: eth0, role: replica, max_lag: 16MB}], \
      programs: {address: db.example.com, claim: '/bin/dns claim', check: '/bin/dns check', environment: {A: b}}}}",
    "{router: {read_write: '*:5000', read_only: '[::]:5001'}, tags: {nofailover: false, failover_priority: 2}}",
    "{pgbouncer: {consoles: ['host=10.0.0.5 port=6432 user=admin']}, notify: {webhook: 'https://example.org/hook'}}",
    "{backup: {pgbackrest: {stanza: main, options: {process-max: 2}}}, restapi: {allowlist: [10.0.0.0/24]}}",
    "{postgresql: {create_replica_methods: [copy], copy: {command: cp}, parameters_primary: {work_mem: 7MB}}}",
];

fn agent_files() -> Vec<String> {
    let file = |sections: &str| {
        let (mut document, sections) = (SAMPLE.local.document().clone(), yaml::parse(sections).unwrap());
        patch(&mut document, sections.as_object().unwrap());
        patch(&mut document, &defaults(|row| row.is_local() && sections[row.top_section()].is_object()));
        patch(&mut document, sections.as_object().unwrap());
        yaml::dump(&document.into())
    };
    SECTIONS.into_iter().map(file).collect()
}

const VARIABLES: &str = "PATRONI_NAME=a\nPATRONI_SCOPE=main\nPATRONI_ETCD3_HOSTS='e1:2379','e2:2379'
PATRONI_ETCD3_PORT=2379\nPATRONI_RESTAPI_LISTEN=0.0.0.0:8008\nPATRONI_RESTAPI_HTTP_EXTRA_HEADERS=X-Frame-Options: DENY
PATRONI_POSTGRESQL_LISTEN=0.0.0.0:5432\nPATRONI_POSTGRESQL_DATA_DIR=/data\nPATRONI_REPLICATION_USERNAME=replicator
PATRONI_LOGLEVEL=INFO\nPATRONI_LOG_FILE_NUM=4\nPATRONI_LOG_FORMAT=%(message)s\nPATRONI_CITUS_GROUP=1\n\
PATRONI_CITUS_DATABASE=citus\nPATRONI_SCOP=x\n";

/// As `edit-config` and then the agent do.
fn dynamic_configuration(text: &str) -> bool {
    let Ok(Value::Object(stored)) = yaml::parse(text) else { return false };
    if !may_be_checked(&stored) {
        return false;
    }
    let resolved = dynamic::review_change(&SAMPLE.dynamic, &stored, "raft", None);
    assert_eq!(dynamic::in_force(&resolved.to_store), resolved.in_force, "another member reads other settings");
    let checked = tamada_config::check(&SAMPLE.local, Some(&resolved.to_store));
    let checked = checked.expect("the dynamic configuration cannot stop the agent");
    for cron in checked.backup_schedule.values() {
        cron.next_after(tamada_model::Wall::from_micros(1_800_000_000_000_000));
    }
    Layers { local: SAMPLE.local.clone(), dynamic: resolved.in_force, checked }.settings();
    true
}

fn dynamic_configurations() -> Vec<String> {
    let mut examples = owned(&[
        include_str!("../../../../../fixtures/format-2/agent/patroni.dynamic.json"),
        "{slots: {a: {type: physical}, b: {database: d, plugin: p}}, ignore_slots: [{name: c}], voter_sites: {e: [v]}}",
        "{standby_cluster: {host: 10.1.0.1, port: 5432, create_replica_methods: [copy]}, postgresql: {copy: {a: 1}}}",
        "{backup: {repository: /mnt/b, pgbackrest: {stanza: main}}}",
        "{backup: {schedule: {full: '0 1 * * sun', diff: '*/5 1-3 31 * *'}}}",
        "{poolers: {app1: '10.0.0.5:6432', app2: app2.example.com, app3: '[fd00::5]:5432', app4: null}}",
        "{ttl: x, last_valid_values: {ttl: 20}, postgresql: {parameters: {Max_Connections: 1, wal_keep_size: 1GB}}}",
    ]);
    examples.push(yaml::dump(&defaults(Row::is_dynamic).into()));
    examples
}

fn dcs_url(text: &str) -> bool {
    tamada_config::check_for_ctl(&SAMPLE.local, Some(text)).is_ok()
}

fn repository(text: &str) -> bool {
    reads_back(text, |text| text.parse().ok(), RepositoryUrl::to_string)
}

fn pooler(address: &str) -> bool {
    reads_back(address, |address| Pooler::new("app1", address).ok(), Pooler::address)
}

fn kubeconfig(text: &str) -> bool {
    let Ok(content) = yaml::parse(text) else { return false };
    let files = kubeconfig::Files { contents: vec![(Path::new("/config"), content)], read: |_| Ok(b"secret".into()) };
    kubeconfig::select(&files, None).is_ok()
}

const KUBECONFIG: &str = "current-context: c
contexts: [{name: c, context: {cluster: k, user: u}}]
clusters: [{name: k, cluster: {server: 'https://10.0.0.1:6443/k8s/', certificate-authority: ca.crt}}]
users:
- name: u
  user: ";
const KUBECONFIG_USERS: [&str; 3] = [
    "{tokenFile: token, client-certificate-data: Y2VydA==, client-key: user.key}",
    "{username: admin, password: secret}",
    "{exec: {apiVersion: client.authentication.k8s.io/v1, command: bin/login, args: [a], provideClusterInfo: true}}",
];

/// The first line is the command line, in which variables may stand too. The rest is the file.
fn vip_manager(text: &str) -> bool {
    let (line, file) = text.split_once('\n').unwrap_or((text, ""));
    let (variables, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with("VIP_"));
    let Ok(flags) = Flags::parse(&words.into_iter().map(Into::into).collect::<Vec<_>>()) else { return false };
    let variables =
        variables.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into()));
    let host = Host { variables: variables.collect(), name: "db1".to_owned() };
    load_with(&flags, &host, |_| Ok(file.as_bytes())).0.is_some()
}

const VIP_MANAGER: &[&str] = &[
    "--config f.yml VIP_INTERVAL=500\nnetmask: 24\ninterface: eth0\ntrigger-key: /service/main/leader\nvips:\n\
     - {ip: 10.0.0.10, address-lifetime: 9000}\n\
     - {ip: 'fd00::10', dcs-type: patroni, dcs-endpoints: ['http://u:p@a:1/']}\n",
    "--config=f.toml\ntrigger-key = '/leader'\ndcs-endpoints = ['a:1', 'b']\n\
     [[vips]]\nip = '10.0.0.10'\nmanager-type = 'hetzner'\n",
    "--config vip.conf -mask 24\nexport VIP_IP=\"10.0.0.10\" # comment\n\
     VIP_IFACE='eth0'\nVIP_KEY=/leader\nVIP_TYPE=consul\n",
];

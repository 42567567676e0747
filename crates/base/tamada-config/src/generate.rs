//! `--generate-config`: the configuration with which the agent adopts a running server as it is.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use serde_json::{Value, json};
use tamada_model::Document;
use tamada_model::document::patch;

use crate::address::authority;
use crate::controlled::{self, CONTROLLED};
use crate::environment::Environment;
use crate::path::{remove, section_mut, text};
use crate::rows::{POSTGRES_PORT, chosen_dcs, key, row};
use crate::sample::{self, PLACEHOLDER};

const FILE_PARAMETERS: [&str; 4] = ["data_directory", "config_file", "hba_file", "ident_file"];

/// These stay in the local file: they describe this host only, or are commands that may contain credentials.
const LOCAL_PARAMETERS: [&str; 9] = [
    "archive_cleanup_command",
    "archive_command",
    "config_file",
    "hba_file",
    "ident_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "restore_command",
    "ssl_passphrase_command",
];

/// The agent derives these from other keys or from the cluster's state. `primary_conninfo` may contain a password.
const DERIVED_PARAMETERS: [&str; 7] = [
    "cluster_name",
    "data_directory",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
];

/// What was read from the server. It has no `Debug`, because it contains a password.
pub struct RunningServer {
    /// The parameters that were set for the whole server, and the [`Self::required_parameters`].
    pub parameters: BTreeMap<String, String>,
    pub bin_dir: String,
    /// The contents of the two files.
    pub pg_hba: String,
    pub pg_ident: String,
    pub in_recovery: bool,
    /// Whether the connection used a Unix socket, and its credentials as keys of `authentication.superuser`.
    pub unix_socket: bool,
    pub superuser: BTreeMap<String, String>,
}

pub struct Generated {
    pub text: String,
    /// What the operator has to complete or to know before the first start.
    pub notes: Vec<String>,
}

impl RunningServer {
    /// The parameters that are needed even when they have their default value.
    pub fn required_parameters() -> impl Iterator<Item = &'static str> {
        FILE_PARAMETERS.into_iter().chain(CONTROLLED.iter().map(|parameter| parameter.name))
    }

    fn parameter(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// Whether the parameter names the file that the agent uses anyway. Its absolute path would be wrong on a replica
    /// with other directories.
    fn is_default_file(&self, name: &str) -> bool {
        let config_file = Path::new(self.parameter("config_file"));
        let default = match name {
            "config_file" => config_file.with_extension("conf"),
            "hba_file" => config_file.with_file_name("pg_hba.conf"),
            "ident_file" => config_file.with_file_name("pg_ident.conf"),
            _ => return false,
        };
        Path::new(self.parameter(name)) == default
    }

    fn listen_addresses(&self) -> impl Iterator<Item = &str> {
        self.parameter("listen_addresses").split(',').map(str::trim).filter(|address| !address.is_empty())
    }
}

pub fn generate(server: &RunningServer, environment: &Environment) -> Generated {
    let (host, address) = sample::this_host();
    let mut document = sample::template(&host, &address);
    let mut notes = Vec::new();
    if !server.parameter("cluster_name").is_empty() {
        document.insert("scope".to_owned(), server.parameter("cluster_name").into());
    }
    set_connection(&mut document, server, &address);
    set_files(&mut document, server);
    set_parameters(&mut document, server, &mut notes);
    patch(&mut document, &environment.settings().document);
    // These credentials are known to work, so they win over the environment.
    let superuser = server.superuser.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str())));
    section_mut(&mut document, "postgresql.authentication.superuser").extend(superuser);
    notes.extend(remaining_steps(&document, server));
    Generated { text: sample::render(&document), notes }
}

fn set_connection(document: &mut Document, server: &RunningServer, host_address: &str) {
    let port = server.parameter("port").parse().unwrap_or(POSTGRES_PORT);
    let listen: Vec<&str> = server.listen_addresses().collect();
    // The address of the host name is right unless the server listens on other specific addresses.
    let covers_host =
        listen.iter().any(|address| is_wildcard(address) || *address == host_address && !is_loopback(address));
    let specific = listen.iter().copied().find(|address| !covers_host && !is_loopback(address));
    remove(document, key!("postgresql.authentication.superuser.password"));
    section_mut(document, "postgresql.authentication.replication").insert("username".to_owned(), PLACEHOLDER.into());
    let postgresql = section_mut(document, "postgresql");
    postgresql.insert("listen".to_owned(), format!("{}:{port}", listen.join(",")).into());
    postgresql.insert("connect_address".to_owned(), authority(specific.unwrap_or(host_address), port).into());
    if server.unix_socket {
        postgresql.insert("use_unix_socket".to_owned(), true.into());
    }
}

fn set_files(document: &mut Document, server: &RunningServer) {
    let data_dir = Path::new(server.parameter("data_directory"));
    let config_file = Path::new(server.parameter("config_file"));
    let postgresql = section_mut(document, "postgresql");
    postgresql.insert("data_dir".to_owned(), server.parameter("data_directory").into());
    postgresql.insert("bin_dir".to_owned(), server.bin_dir.as_str().into());
    // Debian keeps the files in /etc. Without this key the agent would write a postgresql.conf that is never read.
    if let Some(directory) = config_file.parent().filter(|directory| *directory != data_dir) {
        postgresql.insert("config_dir".to_owned(), directory.to_string_lossy().into());
    }
    if let Some(name) =
        config_file.file_stem().filter(|name| **name != *row!("postgresql.config_base_name").default_text())
    {
        postgresql.insert("config_base_name".to_owned(), name.to_string_lossy().into());
    }
    // A file outside the data directory stays the operator's to edit.
    for (key, parameter, content) in
        [("pg_hba", "hba_file", &server.pg_hba), ("pg_ident", "ident_file", &server.pg_ident)]
    {
        let records = records(content);
        if !records.is_empty() && Path::new(server.parameter(parameter)) == data_dir.join(format!("{key}.conf")) {
            postgresql.insert(key.to_owned(), json!(records));
        }
    }
}

/// The records of pg_hba.conf or pg_ident.conf, with continuation lines joined and without comment lines.
fn records(content: &str) -> Vec<String> {
    let joined = content.replace("\r\n", "\n").replace("\\\n", "");
    let lines = joined.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

fn set_parameters(document: &mut Document, server: &RunningServer, notes: &mut Vec<String>) {
    for (name, value) in &server.parameters {
        if DERIVED_PARAMETERS.contains(&name.as_str())
            || name.starts_with("recovery_target")
            || server.is_default_file(name)
        {
            continue;
        }
        let mut value = Value::from(value.as_str());
        if let Some(rule) = controlled::find(name).filter(|rule| rule.accept(&value).is_none()) {
            let default = if name == "wal_level" { "replica" } else { rule.default.unwrap_or_default() };
            let current = server.parameter(name);
            notes.push(format!("{name} = {current} is below what the agent requires; the file sets it to {default}."));
            value = default.into();
        }
        let is_local = LOCAL_PARAMETERS.contains(&name.as_str());
        let section = if is_local { "postgresql.parameters" } else { "bootstrap.dcs.postgresql.parameters" };
        section_mut(document, section).insert(name.clone(), value);
    }
}

fn remaining_steps(document: &Document, server: &RunningServer) -> Vec<String> {
    let mut notes = Vec::new();
    let placeholders: Vec<&str> = [
        "scope",
        "name",
        "restapi.listen",
        "restapi.connect_address",
        "postgresql.connect_address",
        "postgresql.authentication.replication.username",
        "postgresql.authentication.replication.password",
    ]
    .into_iter()
    .filter(|path| text(document, path).is_some_and(|value| value.starts_with(PLACEHOLDER)))
    .collect();
    if !placeholders.is_empty() {
        notes.push(format!("Replace the placeholder in {}.", placeholders.join(", ")));
    }
    if chosen_dcs(document).is_none() {
        notes.push(
            "Add a DCS section: raft for the embedded store, or etcd3, etcd, consul, zookeeper, \
                    exhibitor or kubernetes."
                .to_owned(),
        );
    }
    for path in ["restapi.connect_address", "postgresql.connect_address"] {
        let address = text(document, path).and_then(|address| crate::address::hosts_and_port(&address, Some(1)));
        if address.is_some_and(|(host, _)| is_loopback(&host)) {
            notes.push(format!("{path} is a loopback address; set one that the other members can reach."));
        }
    }
    if server.listen_addresses().all(is_loopback) {
        notes.push(
            "PostgreSQL accepts only local connections; replicas need another address in postgresql.listen.".to_owned(),
        );
    }
    if server.in_recovery {
        notes.push("This server is a standby; start the agent on the primary first.".to_owned());
    }
    notes
}

fn is_wildcard(address: &str) -> bool {
    address == "*" || address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

fn is_loopback(address: &str) -> bool {
    address == "localhost" || address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generated(parameters: &[(&str, &str)]) -> Value {
        let defaults = [("data_directory", "/data"), ("config_file", "/data/postgresql.conf"), ("port", "5433")];
        let server = RunningServer {
            parameters: defaults
                .iter()
                .chain(parameters)
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
            bin_dir: "/bin".to_owned(),
            pg_hba: "# comment\n\nhost all all \\\n 10.0.0.0/8 md5\n  local all all peer\n".to_owned(),
            pg_ident: "# comment\n".to_owned(),
            in_recovery: true,
            unix_socket: false,
            superuser: [("username".to_owned(), "postgres".to_owned())].into(),
        };
        crate::yaml::parse(&generate(&server, &Environment::default()).text).unwrap()
    }

    #[test]
    fn access_files_become_lists_only_in_the_data_directory() {
        let inside = generated(&[("hba_file", "/data/pg_hba.conf"), ("ident_file", "/data/pg_ident.conf")]);
        assert_eq!(inside["postgresql"]["pg_hba"], json!(["host all all  10.0.0.0/8 md5", "local all all peer"]));
        assert!(inside["postgresql"]["pg_ident"].is_null() && inside["postgresql"]["config_dir"].is_null());
        let outside = generated(&[("config_file", "/etc/pg/main.conf"), ("hba_file", "/etc/pg/pg_hba.conf")]);
        assert!(outside["postgresql"]["pg_hba"].is_null());
        assert_eq!(outside["postgresql"]["config_dir"], "/etc/pg");
        assert_eq!(outside["postgresql"]["config_base_name"], "main");
    }

    #[test]
    fn only_files_outside_their_default_location_are_named() {
        let config = generated(&[("hba_file", "/data/pg_hba.conf"), ("ident_file", "/etc/pg_ident.conf")]);
        assert_eq!(config["postgresql"]["parameters"], json!({"ident_file": "/etc/pg_ident.conf"}));
    }

    #[test]
    fn the_settings_of_one_standby_do_not_reach_the_dcs() {
        let config = generated(&[
            ("primary_conninfo", "password=hunter2"),
            ("recovery_target_time", "2030-01-01"),
            ("recovery_min_apply_delay", "1h"),
        ]);
        assert!(!config.to_string().contains("hunter2") && !config.to_string().contains("2030"), "{config}");
        assert_eq!(config["postgresql"]["parameters"]["recovery_min_apply_delay"], "1h");
        assert!(config["bootstrap"]["dcs"]["postgresql"]["parameters"]["recovery_min_apply_delay"].is_null());
    }

    #[test]
    fn the_connect_address_is_one_that_the_server_listens_on() {
        let config = generated(&[("listen_addresses", "localhost, 2001:db8::1")]);
        assert_eq!(config["postgresql"]["listen"], "localhost,2001:db8::1:5433");
        assert_eq!(config["postgresql"]["connect_address"], "[2001:db8::1]:5433");
    }
}

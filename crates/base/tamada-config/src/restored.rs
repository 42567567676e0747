//! A cluster that begins with a repository's data: its bootstrap method, and its first dynamic configuration.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tamada_model::{Document, RepositoryUrl, Timeline};

use crate::backup_repository::{PARAMETER_SECTIONS, set_up, url};
use crate::path::{at, file_lines, flag, integer, remove, section, section_mut, set, text};
use crate::rows::key;
use crate::secrets::{Entry, Name, Secrets};

const RULES: &str = key!("postgresql.pg_hba");
const SUBNETS: &str = "{subnets}";
const PURPOSES: [&str; 3] = ["superuser", "replication", "rewind"];

/// The section of a bootstrap method that has `url` instead of `command`.
#[derive(Clone, PartialEq, Debug)]
pub struct Source {
    pub url: RepositoryUrl,
    pub stanza: Option<String>,
    pub target_time: Option<String>,
    pub timeline: Option<Timeline>,
    /// The new cluster is a drill or a staging cluster, and not the successor of the former one.
    pub is_copy: bool,
}

impl Source {
    /// A misspelt key is an error, because a restore without its target or without `copy` would do harm.
    pub fn parse(section: &Document) -> Result<Self, String> {
        const KEYS: [&str; 5] = ["url", "stanza", "target_time", "timeline", "copy"];
        if let Some(unknown) = section.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return Err(format!("has the unknown key {unknown}; its keys are {}", KEYS.join(", ")));
        }
        let timeline = integer(section, "timeline", None).and_then(|id| Timeline::new(id.try_into().ok()?));
        if timeline.is_none() && at(section, "timeline").is_some() {
            return Err("has a timeline that is not a positive number".to_owned());
        }
        Ok(Self {
            url: text(section, "url").unwrap_or_default().parse().map_err(|error| format!("has a url that {error}"))?,
            stanza: text(section, "stanza"),
            target_time: text(section, "target_time"),
            timeline,
            is_copy: flag(section, "copy"),
        })
    }

    /// The dynamic configuration with which a member reads this stanza of the source.
    pub fn reading(&self, stanza: &str) -> Document {
        let section = json!({"repository": self.url.to_string(), "pgbackrest": {"stanza": stanza}});
        [("backup".to_owned(), section)].into_iter().collect()
    }
}

/// The superuser, the replication user and the rewind user.
pub type RoleNames = [String; 3];

/// What is known of the cluster that wrote the backups.
#[derive(Default)]
pub struct Former {
    pub configuration: Option<Document>,
    /// The rules in the backup's file, for a cluster that had none in its dynamic configuration.
    pub pg_hba: Vec<String>,
    /// What `{subnets}` stood for in that file.
    pub subnets: Vec<String>,
    pub roles: [Option<String>; 3],
}

pub struct Restored {
    pub configuration: Document,
    /// `None` if they are those of the hosts' files.
    pub roles: Option<RoleNames>,
}

/// The configuration for the repository's record. A list in the primary's own `file` replaces the cluster's, which may
/// admit more.
pub fn with_rules_in_force(dynamic: &Document, file: &Document) -> Document {
    let mut recorded = dynamic.clone();
    for list in [RULES, key!("postgresql.pg_hba_primary")] {
        if let Some(rules) = at(file, list) {
            set(&mut recorded, list, rules.clone());
        }
    }
    recorded
}

/// `file` is this member's configuration, and `initial` its `bootstrap.dcs`.
pub fn restore(file: &Document, initial: &Document, source: &Source, stanza: &str, former: Former) -> Restored {
    let of_file = PURPOSES
        .map(|purpose| text(file, &format!("postgresql.authentication.{purpose}.username")).unwrap_or_default());
    let old = former.configuration.as_ref().unwrap_or(initial);
    // A successor keeps the list of each role, and a copy has only one.
    let of_primary = source.is_copy.then_some(key!("postgresql.pg_hba_primary"));
    let old_rules =
        of_primary.into_iter().chain([RULES]).find_map(|list| file_lines(former.configuration.as_ref()?, list));
    let old_rules = old_rules.unwrap_or_else(|| former.pg_hba.clone());
    let recorded = if former.roles[0].is_some() { former.roles } else { roles_in(&old_rules) };
    let roles: RoleNames = std::array::from_fn(|at| recorded[at].clone().unwrap_or_else(|| of_file[at].clone()));
    let new_rules = file_lines(initial, RULES).unwrap_or_default();
    let new_rules = new_rules.iter().map(|rule| rule.replace(&user_list(&of_file), &user_list(&roles)));
    let mut configuration = match source.is_copy {
        true => with_parameters_of(old, initial),
        false => successor(old, initial, stanza),
    };
    let mut rules: Vec<String> = new_rules.clone().collect();
    if !old_rules.is_empty() {
        rules.retain(|rule| rule.contains("clientcert=") && !old_rules.contains(rule));
        rules.extend(old_rules);
    }
    if source.is_copy {
        let named: Vec<_> = new_rules.filter(|rule| names_a_network(rule) && !rules.contains(rule)).collect();
        let lines = rules.iter().flat_map(|entry| entry.lines());
        rules = lines.flat_map(|rule| as_on_the_original(rule, &former.subnets)).chain(named).collect();
    }
    if !rules.is_empty() {
        set(&mut configuration, RULES, rules.into());
    }
    // These name programs and files of the former hosts.
    remove_parameters(&mut configuration, &["archive_command", "archive_library", "hba_file", "ident_file"]);
    Restored { configuration, roles: Some(roles).filter(|roles| *roles != of_file) }
}

/// Whether this is a rule from `tamada init --clients`.
fn names_a_network(rule: &str) -> bool {
    rule.starts_with("hostssl all all ") && rule.contains('/')
}

/// The rules for a copy, whose hosts may be in other subnets than the original's. What `samenet` stood for there is unknown.
fn as_on_the_original(rule: &str, subnets: &[String]) -> Vec<String> {
    let words: Vec<_> = rule.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
    let Some(address) = words.iter().skip(3).find(|word| [SUBNETS, "samenet"].contains(word)) else {
        return vec![rule.to_owned()];
    };
    let mut networks = BTreeSet::from(["127.0.0.1/32", "::1/128"]);
    if words.contains(&"reject") {
        networks = BTreeSet::from(["all"]);
    } else if *address == SUBNETS {
        networks.extend(subnets.iter().map(String::as_str));
    }
    networks.into_iter().map(|network| rule.replacen(address, network, 1)).collect()
}

/// The former configuration, except for what was about the former hosts or a passing state.
fn successor(old: &Document, initial: &Document, stanza: &str) -> Document {
    let mut new = match url(old) {
        Some(_) => old.clone(),
        None => set_up(old, stanza, None, url(initial).as_ref()),
    };
    let gone = [key!("pause"), key!("vip_withheld"), key!("standby_cluster"), key!("backup.pgbackrest.repo")];
    for path in gone.into_iter().chain(["postgresql.recovery_conf.restore_command"]) {
        remove(&mut new, path);
    }
    for path in [key!("backup.repository"), key!("voter_sites")] {
        if let Some(value) = at(initial, path) {
            set(&mut new, path, value.clone());
        }
    }
    set(&mut new, key!("backup.pgbackrest.stanza"), stanza.into());
    new
}

/// A copy gets only the parameters, beside its rules. Other settings may name production's poolers, scripts, consumers and repository.
fn with_parameters_of(old: &Document, initial: &Document) -> Document {
    let mut new = initial.clone();
    for path in PARAMETER_SECTIONS {
        for (name, value) in section(old, path).into_iter().flatten() {
            section_mut(&mut new, path).entry(name).or_insert_with(|| value.clone());
        }
    }
    remove_parameters(&mut new, &["archive_mode", "synchronous_standby_names", "synchronized_standby_slots"]);
    if url(initial).is_none() {
        turn_archiving_off(&mut new);
    }
    set(&mut new, key!("isolated"), true.into());
    new
}

/// The configuration with which a running cluster gives up its stanza and becomes a copy.
pub fn as_copy(configuration: &Document) -> Document {
    let mut new = configuration.clone();
    for path in [key!("backup"), key!("poolers"), key!("slots"), key!("postgresql.callbacks")] {
        remove(&mut new, path);
    }
    remove_parameters(&mut new, &["archive_mode", "archive_command", "archive_library"]);
    turn_archiving_off(&mut new);
    set(&mut new, key!("isolated"), true.into());
    new
}

pub fn is_isolated(configuration: &Document) -> bool {
    flag(configuration, key!("isolated"))
}

/// The restored `postgresql.base.conf` may have production's `archive_command`.
fn turn_archiving_off(configuration: &mut Document) {
    set(configuration, "postgresql.parameters.archive_mode", "off".into());
}

fn remove_parameters(configuration: &mut Document, names: &[&str]) {
    for path in PARAMETER_SECTIONS {
        if section(configuration, path).is_some() {
            section_mut(configuration, path).retain(|name, _| !names.contains(&name.to_ascii_lowercase().as_str()));
        }
    }
}

/// A repository of release 0.3.0 has no record, but `tamada init` names the three roles in the rule for the members.
fn roles_in(rules: &[String]) -> [Option<String>; 3] {
    let names = rules.iter().find_map(|rule| match rule.split_whitespace().collect::<Vec<_>>()[..] {
        ["hostssl", "all,replication", users, _, _, "clientcert=verify-ca"] => {
            <[&str; 3]>::try_from(users.split(',').collect::<Vec<_>>()).ok()
        }
        _ => None,
    });
    names.map(|names| names.map(|name| Some(name.to_owned()))).unwrap_or_default()
}

fn user_list(roles: &RoleNames) -> String {
    let quoted = |name: &String| match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        true => name.clone(),
        false => format!("\"{}\"", name.replace('"', "\"\"")),
    };
    roles.each_ref().map(quoted).join(",")
}

/// The cluster's secrets that make every member use these names.
pub fn role_secrets(names: &RoleNames, generation: u64) -> Secrets {
    let mut secrets = Secrets::default();
    secrets.add(Name::Roles, Entry::new(Name::Roles, generation, "", &Value::from(names.to_vec()).to_string()));
    secrets
}

/// Gives the agents' roles the names that the cluster has restored.
pub(crate) fn rename_roles(document: &mut Document, secrets: &Secrets) {
    let Some(entry) = secrets.get(Name::Roles) else { return };
    let names: Vec<Value> = serde_json::from_str(&entry.value).unwrap_or_default();
    for (purpose, name) in PURPOSES.iter().zip(names) {
        let path = format!("postgresql.authentication.{purpose}");
        if section(document, &path).is_some() {
            set(document, &format!("{path}.username"), name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: &str = "hostssl all,replication postgres,replicator,rewinder {members} md5 clientcert=verify-ca";
    const ADOPTED: &str = "hostssl all,replication t_super,t_repl,t_rewind {members} md5 clientcert=verify-ca";

    fn document(value: Value) -> Document {
        value.as_object().cloned().unwrap()
    }

    fn restored(is_copy: bool, old: &Value, roles: [Option<&str>; 3]) -> (Value, Option<RoleNames>) {
        let users = json!({
            "superuser": {"username": "postgres"}, "replication": {"username": "replicator"},
            "rewind": {"username": "rewinder"},
        });
        let file = document(json!({"postgresql": {"authentication": users}}));
        let mut initial = document(json!({"ttl": 3, "postgresql": {"pg_hba": [MEMBERS, "host all all samenet md5"]}}));
        initial.extend((!is_copy).then(|| ("backup".to_owned(), json!({"repository": "/new"}))));
        let source = Source::parse(&document(json!({"url": "/new", "copy": is_copy}))).unwrap();
        let (configuration, roles) = (old.as_object().cloned(), roles.map(|name| name.map(str::to_owned)));
        let former =
            Former { configuration, pg_hba: vec!["host app app all md5".to_owned()], roles, ..Former::default() };
        let Restored { configuration, roles } = restore(&file, &initial, &source, "old", former);
        (configuration.into(), roles)
    }

    fn adopted() -> Value {
        json!({
            "ttl": 9, "slots": {"cdc": {"type": "physical"}}, "poolers": {"app": "h:1"},
            "backup": {"repository": "/new", "pgbackrest": {"stanza": "old"}, "retention": {"full": 7}},
            "postgresql": {
                "pg_hba": [ADOPTED, "host app app 10.1.0.0/16 md5"], "parameters": {"max_connections": 200},
                "callbacks": {"on_start": "move-dns"},
            },
        })
    }

    #[test]
    fn a_successor_has_the_former_configuration_and_role_names() {
        let mut paused = adopted();
        paused["pause"] = true.into();
        paused["postgresql"]["parameters"]["Archive_Command"] = "cp %p /old".into();
        let names = ["t_super", "t_repl", "t_rewind"];
        for recorded in [names.map(Some), [None; 3]] {
            assert_eq!(restored(false, &paused, recorded), (adopted(), Some(names.map(str::to_owned))));
        }
    }

    #[test]
    fn a_copy_admits_no_client_that_the_original_refuses() {
        for (rule, networks) in [
            ("hostssl a b {subnets} md5", &["10.0.0.0/24", "127.0.0.1/32", "::1/128"][..]),
            ("hostssl a b samenet md5", &["127.0.0.1/32", "::1/128"]),
            ("hostssl a b samenet reject", &["all"]),
            ("hostssl a b 10.1.0.0/16 md5 # {subnets}", &["10.1.0.0/16"]),
        ] {
            let rules = as_on_the_original(rule, &["10.0.0.0/24".to_owned()]);
            assert_eq!(rules.iter().map(|rule| rule.split(' ').nth(3).unwrap()).collect::<Vec<_>>(), networks);
        }
    }

    #[test]
    fn the_record_has_the_list_that_replaces_the_clusters() {
        let with = |rule: &str| json!({"postgresql": {"pg_hba": [rule]}}).as_object().cloned().unwrap();
        let (wide, narrow) = (with("host all all 10.0.0.0/8 md5"), with("host all all 10.1.0.0/16 md5"));
        assert_eq!(with_rules_in_force(&wide, &narrow), narrow);
        assert_eq!(with_rules_in_force(&wide, &Document::new()), wide);
    }

    #[test]
    fn a_copy_has_the_rules_of_the_primary() {
        let mut old = adopted();
        old["postgresql"]["pg_hba_primary"] = json!([ADOPTED]);
        assert_eq!(restored(true, &old, [None; 3]).0["postgresql"]["pg_hba"], json!([ADOPTED]));
    }

    #[test]
    fn a_copy_has_only_the_parameters_and_the_rules() {
        let rules = [ADOPTED, "host app app 10.1.0.0/16 md5"];
        let postgresql = json!({"pg_hba": rules, "parameters": {"max_connections": 200, "archive_mode": "off"}});
        assert_eq!(
            restored(true, &adopted(), [None; 3]).0,
            json!({"ttl": 3, "isolated": true, "postgresql": postgresql})
        );
    }

    #[test]
    fn rules_from_a_file_stay_and_admit_the_new_members() {
        let (new, roles) = restored(false, &json!({"ttl": 30}), [Some("postgres"), Some("stand by"), None]);
        let members = MEMBERS.replace("replicator", "\"stand by\"");
        assert_eq!(new["postgresql"]["pg_hba"], json!([members, "host app app all md5"]));
        assert_eq!(roles.unwrap(), ["postgres", "stand by", "rewinder"]);
        assert!(new["backup"]["schedule"]["full"].is_string() && new["backup"]["repository"] == "/new", "{new}");
    }

    #[test]
    fn a_misspelt_key_of_the_source_is_an_error() {
        let error = Source::parse(&document(json!({"url": "/r", "target-time": "noon"}))).unwrap_err();
        assert!(error.contains("unknown key target-time"), "{error}");
    }
}

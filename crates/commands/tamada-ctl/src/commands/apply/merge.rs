//! Computes the dynamic configuration that a file asks for. A collection that the file names is replaced whole, and other
//! settings stay.

use serde_json::Value;
use tamada_config::backup_repository::{set_up, url};
use tamada_config::rows::{self, Kind};
use tamada_config::schema::{OF_OPERATIONS, SLOT_SECTIONS};
use tamada_config::{MASK, dynamic, printable_key, value_at};
use tamada_model::document::{self, boolean, scalar_text};
use tamada_model::{Ctl, Document, ManagedRepository, controlled, units};
use tamada_pg_client::hba::line;

use super::effects::{self, ARCHIVING};
use super::file::{Declared, below, is_maps, is_rules, is_slot, lines, masked, parameter};

/// What `tamada init` writes for local logins, and for the connections between Citus groups.
const LOCAL_RULE: &str = "local all all peer";
const CITUS_RULE: &str = "hostssl all all all scram-sha-256 clientcert=verify-ca";

#[derive(Default)]
pub struct Merge {
    is_complete: bool,
    has_repository: bool,
    /// The cluster already has a repository, and the file does not omit it.
    keeps_repository: bool,
    prunes: bool,
    group: Option<i64>,
    pub after: Document,
    pub warnings: Vec<String>,
    pub errors: Vec<String>,
}

impl Merge {
    /// The scope and the group name the stanza of a new repository.
    pub fn new(before: &Document, file: &Declared, prunes: bool, scope: &str, group: Option<i64>) -> Self {
        let onto = |stored: &Document| {
            let has_repository = url(&file.settings).is_some();
            let keeps_repository = url(before).is_some() && (has_repository || !file.is_complete);
            let is_complete = file.is_complete;
            let mut merge = Self { is_complete, has_repository, keeps_repository, prunes, group, ..Self::default() };
            merge.after = merge.section(&[], stored, &file.settings, is_complete);
            merge
        };
        let mut merge = onto(before);
        if let Some(repository) = url(&merge.after).filter(|new| Some(new) != url(before).as_ref()) {
            // The file wins over the defaults of a set-up, as it will in the next run.
            merge.after = onto(&set_up(&merge.after, scope, group, Some(&repository))).after;
            for key in effects::placeholders(&merge.after) {
                merge.errors.push(format!("{key} keeps WAL out of the new repository; remove it"));
            }
            if file.is_complete && value_at(&file.settings, "backup.schedule").is_none() {
                let problem = "is missing beside the new repository; add one, such as {full: 0 1 * * sun}";
                merge.error(&["backup", "schedule"], problem);
            }
        }
        let losses = effects::losses(before, &merge.after);
        merge.errors.extend(losses.iter().filter(|_| !prunes).map(|loss| format!("{loss} needs --prune")));
        merge.errors.extend(effects::refusals(before, &merge.after, group));
        merge.warnings.extend(dynamic::side_effects(before, &merge.after, group));
        merge
    }

    /// The author of a short file may not know what else the cluster has, for example from its adoption.
    fn note_omitted(&mut self, what: &str) {
        self.warnings.extend((!self.is_complete).then(|| format!("{what} is removed, because the file omits it")));
    }

    fn note_omitted_lines(&mut self, path: &[&str], stored: &[String], kept: &[String]) {
        let kept = normalized(kept);
        for rule in normalized(stored).iter().filter(|rule| !kept.contains(rule)) {
            let what = format!("'{}' in {}", line::masked(rule), path.join("."));
            match is_rules(path) && line::has_secret(rule) && !self.prunes {
                true => self.errors.push(format!("losing the secret of {what} needs --prune")),
                false => self.note_omitted(&what),
            }
        }
    }

    fn error(&mut self, path: &[&str], problem: &str) {
        self.errors.push(format!("{} {problem}", printable_key(&path.join("."))));
    }

    fn section(&mut self, path: &[&str], before: &Document, file: &Document, is_whole: bool) -> Document {
        let ignores_case = parameter(&below(path, "")).is_some();
        let find = |among: &Document, key: &str| match among.contains_key(key) {
            true => Some(key.to_owned()),
            false => among.keys().find(|other| ignores_case && other.eq_ignore_ascii_case(key)).cloned(),
        };
        let omitted = before.keys().filter(|key| is_whole && find(file, key).is_none()).map(|key| (key, None));
        let (mut after, mut seen) = (before.clone(), Vec::new());
        for (key, wanted) in file.iter().map(|(key, value)| (key, Some(value))).chain(omitted) {
            let key = find(&after, key).unwrap_or_else(|| key.clone());
            let path = below(path, &key);
            if seen.contains(&key) {
                self.error(&path, "is set twice");
            }
            let value = self.entry(&path, before.get(&key), wanted, is_whole);
            if value.as_ref() != before.get(&key)
                && cannot_be_tried(&path, value.as_ref().is_some_and(document::truthy))
            {
                let edit = Ctl::in_group(self.group, "edit-config");
                self.error(&path, &format!("cannot be tried, and could lock the agents out; use `{edit}`"));
            }
            match value {
                Some(value) => after.insert(key.clone(), value),
                None => after.shift_remove(&key),
            };
            seen.push(key);
        }
        after
    }

    /// `wanted` is `None` if a collection omits the key.
    fn entry(&mut self, path: &[&str], old: Option<&Value>, wanted: Option<&Value>, is_whole: bool) -> Option<Value> {
        if let Some((_, commands)) = OF_OPERATIONS.iter().find(|(key, _)| path == [*key]) {
            let [old, new] = [old, wanted].map(|value| value.filter(|value| document::truthy(value)));
            if wanted.is_some() && old != new {
                let commands = tamada_model::Ctl::in_group(self.group, commands);
                self.error(path, &format!("is changed only by {commands}; leave it out"));
            }
        } else if old != wanted {
            return match wanted.filter(|value| !value.is_null() || is_slot(path)) {
                Some(new) => self.set(path, old, new, is_whole),
                None => self.remove(path, old?, wanted.is_none()),
            };
        }
        old.cloned()
    }

    fn set(&mut self, path: &[&str], old: Option<&Value>, new: &Value, is_whole: bool) -> Option<Value> {
        if old.is_some_and(|old| is_equal(path, old, new) || masked(path, old) == *new) {
            return old.cloned();
        }
        let is_list = new.is_array() || new.is_object();
        // The agents read `backup: false` and `repository: ''` as a removal.
        let is_section = matches!(kind(path), Some(Kind::Section | Kind::Map | Kind::Maps));
        if !is_list && !document::truthy(new) && is_section || new == "" && path[0] == "backup" {
            return self.remove(path, old?, false);
        }
        if is_list && parameter(path).is_some() {
            self.error(path, "is not a single value; separate the items of a list with commas");
        } else if let Some(entries) = new.as_object().filter(|_| !is_slot(path)) {
            let is_whole = is_whole || kind(path) != Some(Kind::Section) || path == ["backup", "schedule"];
            let before = old.and_then(Value::as_object).cloned().unwrap_or_default();
            let after = self.section(path, &before, entries, is_whole);
            return if after == before { old.cloned() } else { Some(after.into()) };
        } else if let Some(rules) = lines(new).filter(|_| is_rules(path) || is_maps(path)) {
            let stored = old.and_then(lines).unwrap_or_default();
            let rules = if is_rules(path) { self.rules(path, &stored, rules) } else { rules };
            self.note_omitted_lines(path, &stored, &rules);
            return if normalized(&rules) == normalized(&stored) { old.cloned() } else { Some(rules.into()) };
        } else if let (["ignore_slots"], Some(Value::Array(old)), Value::Array(new)) = (path, old, new) {
            let kept = old
                .iter()
                .filter(|entry| !new.contains(entry) && self.needs_prune(&format!("{entry} in ignore_slots")));
            return Some(new.iter().chain(kept).cloned().collect());
        } else if new.to_string().contains(MASK) {
            let edit = Ctl::in_group(self.group, "edit-config");
            self.error(path, &format!("is masked, but stands for no stored value; set it with `{edit}`"));
        } else if masked(path, new) != *new {
            let key = printable_key(&path.join("."));
            self.warnings.push(format!("{key} changes, and may hold a secret; the DCS stores it unencrypted"));
        }
        Some(new.clone())
    }

    /// Returns what stays.
    fn remove(&mut self, path: &[&str], old: &Value, is_omitted: bool) -> Option<Value> {
        let name = parameter(path).unwrap_or_default();
        let key = printable_key(&path.join("."));
        let is_basic = name == "password_encryption"
            || ["archive_", "ssl", "tcp_keepalives_"].iter().any(|start| name.starts_with(start))
            || controlled::find(&name).is_some();
        let has_secret = match lines(old).filter(|_| is_rules(path)) {
            Some(rules) => rules.iter().any(|rule| line::has_secret(rule)),
            None => masked(path, old) != *old,
        };
        let is_undeclared =
            matches!(path, ["notify" | "private_api"] | ["backup", "encrypted"] | ["backup", "pgbackrest", "stanza"]);
        if is_omitted && (is_basic && !self.is_complete || is_undeclared) {
            return Some(old.clone());
        }
        if is_omitted && has_secret && !old.is_object() {
            self.warnings.push(format!("{key} stays, because it may hold a secret; null removes it"));
            return Some(old.clone());
        }
        let has_protected_keys = match path {
            [key] => *key == "postgresql" || SLOT_SECTIONS.contains(key),
            ["postgresql", key] => is_omitted || key.starts_with("parameters"),
            _ => is_omitted && path == ["backup", "pgbackrest"],
        };
        if let Some(entries) = old.as_object().filter(|_| has_protected_keys || is_omitted && has_secret) {
            let rest = self.section(path, entries, &Document::new(), true);
            return (!rest.is_empty()).then(|| rest.into());
        }
        let is_replaced = self.has_repository && ManagedRepository::is_placeholder(&name, &scalar_text(old))
            || self.keeps_repository && effects::is_archiver(&name);
        let is_backups = path[0] == "backup" && !matches!(path, [_, "schedule", _])
            || ARCHIVING.contains(&name.as_str()) && !is_replaced;
        let is_protected = is_slot(path) || path == ["ignore_slots"] || is_backups;
        let stays = is_protected && self.needs_prune(&key);
        if is_omitted && !stays {
            self.note_omitted(&format!("{key} ({})", scalar_text(old)));
        }
        stays.then(|| old.clone())
    }

    fn needs_prune(&mut self, what: &str) -> bool {
        self.warnings.extend((!self.prunes).then(|| format!("{what} stays; --prune removes it")));
        !self.prunes
    }

    /// Puts the secrets back into masked rules, and the agents' rules into a list that is only about clients.
    fn rules(&mut self, path: &[&str], stored: &[String], mut rules: Vec<String>) -> Vec<String> {
        let mut secret: Vec<_> = stored.iter().filter(|rule| line::has_secret(rule)).collect();
        for rule in rules.iter_mut().filter(|rule| rule.contains(MASK) && line::has_secret(rule)) {
            match secret.iter().position(|stored| line::normalized(&line::masked(stored)) == line::normalized(rule)) {
                Some(at) => rule.clone_from(secret.remove(at)),
                None => self.error(path, "has a masked rule that stands for no stored one"),
            }
        }
        let field = |rule: &str, index: usize| line::fields(rule).get(index).map(line::Field::text).unwrap_or_default();
        let of_members = stored.iter().find(|rule| field(rule, 1) == "all,replication" && field(rule, 2).contains(','));
        let Some(users) = of_members.map(|rule| field(rule, 2)) else { return rules };
        if self.is_complete || rules.iter().any(|rule| field(rule, 2) == users) {
            return rules;
        }
        let given = normalized(&rules);
        let kept = |rule: &str| {
            let rule = rule.to_owned();
            (normalized(stored).contains(&rule) && !given.contains(&rule)).then_some(rule)
        };
        let own = stored.iter().filter(|rule| field(rule, 2) == users).cloned();
        // The general local rule would hide the file's local rules.
        let has_local = rules.iter().any(|rule| field(rule, 0) == "local");
        let (first, last) = if has_local { (None, kept(LOCAL_RULE)) } else { (kept(LOCAL_RULE), None) };
        first.into_iter().chain(own).chain(rules).chain(last).chain(kept(CITUS_RULE)).collect()
    }
}

pub fn normalized(lines: &[String]) -> Vec<String> {
    line::rules(lines).iter().map(|rule| line::normalized(rule)).collect()
}

fn kind(path: &[&str]) -> Option<Kind> {
    rows::all().find(|row| row.path.split('.').eq(path.iter().copied())).map(|row| row.kind)
}

/// The members check rules only for their present logins, and parameters with their present files and programs. A
/// postmaster does not load the libraries of a session.
fn cannot_be_tried(path: &[&str], is_set: bool) -> bool {
    let name = parameter(path).unwrap_or_default();
    matches!(path, ["postgresql", "database" | "use_unix_socket" | "use_unix_socket_repl"])
        || matches!(path, ["postgresql", "custom_conf" | "config_base_name" | "bin_dir" | "bin_name"])
        || ["hba_file", "ident_file"].contains(&name.as_str())
        || is_set && ["session_preload_libraries", "local_preload_libraries"].contains(&name.as_str())
}

/// Whether the values are spellings of the same setting.
pub fn is_equal(path: &[&str], a: &Value, b: &Value) -> bool {
    let unit = if let Some(Kind::Integer(range)) = kind(path) {
        range.unit
    } else {
        parameter(path).and_then(|name| units::of_parameter(&name))
    };
    let number = |value: &Value| if unit.is_some() { units::real(&scalar_text(value), unit) } else { value.as_f64() };
    document::same(a, b)
        || boolean(a).is_some() && boolean(a) == boolean(b)
        || number(a).is_some() && number(a) == number(b)
}

//! Reads the running server's settings and rules, and refuses a server that cannot be adopted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::postmaster::Postmaster;
use super::{AdoptError, roles};
use crate::error::Error;

/// Every agent keeps the dynamic configuration in this file of the data directory, and starts from it.
pub const DYNAMIC_FILE: &str = "patroni.dynamic.json";
const OLDEST: u32 = 13;
const OTHER_MANAGERS: [&str; 2] = ["repmgr", "pgautofailover"];

/// The settings are those of the next start: `pg_settings` lacks changes that await a restart, and the parameters of
/// libraries that are not loaded. Such a change has an error in `pg_file_settings`, which is no fault.
const QUERY: &str = "SELECT json_build_object(
  'major', current_setting('server_version_num')::int / 10000,
  'is_standby', pg_is_in_recovery(),
  'config_file', current_setting('config_file'),
  'hba_file', current_setting('hba_file'),
  'ident_file', current_setting('ident_file'),
  'settings', (SELECT coalesce(jsonb_object_agg(lower(name), setting ORDER BY seqno), '{}') FROM (
      SELECT name, setting, seqno FROM pg_file_settings WHERE name IS NOT NULL AND setting IS NOT NULL
      UNION ALL SELECT name, current_setting(name), NULL FROM pg_settings WHERE source = 'command line') AS s),
  'errors', ARRAY(
      SELECT concat_ws(':', sourcefile, sourceline, ' ' || error) FROM pg_file_settings AS f WHERE error IS NOT NULL
        AND NOT EXISTS (SELECT FROM pg_settings WHERE name = lower(f.name) AND context = 'postmaster')
        AND sourcefile IS NOT NULL
      UNION ALL SELECT concat_ws(':', current_setting('hba_file'), line_number, ' ' || error)
        FROM pg_hba_file_rules WHERE type IS NULL),
  'roles', (SELECT coalesce(json_object_agg(rolname, shobj_description(oid, 'pg_authid')), '{}')
      FROM pg_roles WHERE rolname LIKE 'tamada%'),
  'slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1),
  'senders', (SELECT count(*) FROM pg_stat_replication),
  'tablespaces', ARRAY(SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE pg_tablespace_location(oid) <> ''),
  'locales', ARRAY(SELECT datcollate::text FROM pg_database UNION SELECT datctype::text FROM pg_database))";

#[derive(Deserialize)]
pub struct Facts {
    pub major: u32,
    is_standby: bool,
    pub config_file: PathBuf,
    hba_file: PathBuf,
    ident_file: PathBuf,
    /// Those that are set, by their names in lower case.
    pub settings: BTreeMap<String, String>,
    errors: Vec<String>,
    /// Each with its comment.
    pub roles: BTreeMap<String, Option<String>>,
    pub slots: Vec<String>,
    pub senders: usize,
    pub tablespaces: Vec<String>,
    pub locales: Vec<String>,
}

pub struct Server {
    pub postmaster: Postmaster,
    pub facts: Facts,
    pub pg_hba: Vec<String>,
    pub pg_ident: Vec<String>,
}

impl Server {
    pub fn read(postmaster: Postmaster) -> Result<Self, Error> {
        let dynamic = postmaster.data_dir.join(DYNAMIC_FILE);
        if dynamic.exists() {
            return Err(AdoptError::Managed(dynamic).into());
        }
        let reply = postmaster.sql(QUERY).map_err(|error| AdoptError::Query(error.to_string()))?;
        let facts: Facts = serde_json::from_str(&reply).map_err(|error| AdoptError::Query(error.to_string()))?;
        let pg_ident = if facts.ident_file.exists() { rules(&facts.ident_file)? } else { Vec::new() };
        let server = Self { pg_hba: rules(&facts.hba_file)?, pg_ident, postmaster, facts };
        server.check()?;
        Ok(server)
    }

    pub fn setting(&self, name: &str) -> Option<&str> {
        self.facts.settings.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn check(&self) -> Result<(), AdoptError> {
        let libraries = self.setting("shared_preload_libraries").unwrap_or_default();
        if self.facts.is_standby {
            Err(AdoptError::Standby(self.postmaster.data_dir.clone()))
        } else if self.facts.major < OLDEST {
            Err(AdoptError::TooOld { found: self.facts.major, oldest: OLDEST })
        } else if let Some(manager) = OTHER_MANAGERS.into_iter().find(|name| libraries.contains(name)) {
            Err(AdoptError::OtherManager(manager))
        } else if let Some(error) = self.facts.errors.first() {
            Err(AdoptError::Configuration(error.clone()))
        } else {
            roles::check_free(&self.facts.roles)
        }
    }
}

fn rules(file: &Path) -> Result<Vec<String>, Error> {
    let text = fs::read(file).map_err(Error::io("read", file))?;
    let rules = tamada_config::access_records(&String::from_utf8_lossy(&text));
    let rules: Vec<String> = rules.iter().map(|rule| compact(rule)).collect();
    for (text, rule) in rules.iter().zip(1..) {
        let is_include = matches!(text.split(' ').next(), Some("include" | "include_dir" | "include_if_exists"));
        if is_include || text.split([' ', ',']).any(|word| word.starts_with('@')) {
            return Err(AdoptError::RuleReadsFile { file: file.to_owned(), rule }.into());
        }
        if ["ldapbindpasswd=", "radiussecrets="].iter().any(|option| text.contains(option)) {
            return Err(AdoptError::RuleHasSecret { file: file.to_owned(), rule }.into());
        }
    }
    Ok(rules)
}

/// Without its comment, and with one space between the fields.
fn compact(rule: &str) -> String {
    let (mut compacted, mut is_quoted) = (String::new(), false);
    for character in rule.chars() {
        is_quoted ^= character == '"';
        match character {
            '#' if !is_quoted => break,
            ' ' | '\t' if !is_quoted => compacted.extend((!compacted.ends_with(' ')).then_some(' ')),
            other => compacted.push(other),
        }
    }
    compacted.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn quoted_text_in_a_rule_stays_as_it_is() {
        assert_eq!(super::compact("host\t \"a  #b\"   all ::1/128 md5  # old"), "host \"a  #b\" all ::1/128 md5");
    }
}

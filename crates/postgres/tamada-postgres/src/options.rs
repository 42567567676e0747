//! Converts the configured options of initdb, pg_basebackup and pg_rewind to command-line arguments.
//!
//! They are given as a map or a list. Options that would conflict with the agent's own are rejected. The caller decides
//! what follows: initdb is not run, and the others run without the option.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::PgMajor;
use tamada_model::document::{scalar_text, truthy};
use tamada_process::shell_words::unquote;

/// The command-line arguments, and an error message for each rejected option.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Options {
    pub args: Vec<String>,
    pub errors: Vec<String>,
}

/// The program that the options are for.
#[derive(Clone, Copy)]
pub(crate) enum Program {
    InitDb,
    BaseBackup(PgMajor),
    Rewind,
}

impl Program {
    fn tool(self) -> &'static str {
        match self {
            Program::InitDb => "initdb",
            Program::BaseBackup(_) => "basebackup",
            Program::Rewind => "pg_rewind",
        }
    }

    fn forbidden(self) -> &'static [&'static str] {
        match self {
            Program::InitDb => &["pgdata", "nosync", "pwfile", "sync-only", "version"],
            Program::BaseBackup(_) => &[
                "pgdata",
                "format",
                "wal-method",
                "xlog-method",
                "gzip",
                "version",
                "dbname",
                "host",
                "port",
                "username",
                "password",
            ],
            Program::Rewind => &[
                "target-pgdata",
                "source-pgdata",
                "source-server",
                "write-recovery-conf",
                "dry-run",
                "restore-target-wal",
                "config-file",
                "no-ensure-shutdown",
                "version",
                "help",
            ],
        }
    }

    fn allows(self, name: &str, value: Option<&str>) -> bool {
        match self {
            Program::BaseBackup(major) if name == "compress" => {
                major >= PgMajor::of(15) && value.is_some_and(|value| value.starts_with("server"))
            }
            Program::InitDb | Program::BaseBackup(_) | Program::Rewind => !self.forbidden().contains(&name),
        }
    }
}

pub(crate) fn options(configured: &Value, program: Program) -> Options {
    let mut out = Options::default();
    match configured {
        Value::Null => {}
        Value::Object(map) => {
            for (name, value) in map.iter().filter(|(name, value)| !name.is_empty() && truthy(value)) {
                out.add(program, name, Some(&scalar_text(value)));
            }
        }
        Value::Array(items) => items.iter().for_each(|item| out.add_item(program, item)),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            out.errors.push(format!("{} options must be list or dict", program.tool()));
        }
    }
    out
}

/// The inverse of [`Options::tablespace_mapping`], for one pair.
pub(crate) fn tablespace_mapping_option(from: &Path, to: &Path) -> String {
    let escaped = |path: &Path| path.to_string_lossy().replace('=', r"\=");
    format!("--tablespace-mapping={}={}", escaped(from), escaped(to))
}

impl Options {
    /// The value of `waldir`; the tools use the last one.
    pub fn wal_dir(&self) -> Option<PathBuf> {
        self.args.iter().rev().find_map(|arg| arg.strip_prefix("--waldir=")).map(PathBuf::from)
    }

    /// The pairs `OLD=NEW` of `tablespace-mapping`, where `\=` is part of a path. pg_basebackup uses the first match.
    pub fn tablespace_mapping(&self) -> BTreeMap<PathBuf, PathBuf> {
        let values = self.args.iter().rev().filter_map(|arg| arg.strip_prefix("--tablespace-mapping="));
        let pairs = values.filter_map(|value| {
            let (at, _) = value.match_indices('=').find(|(at, _)| !value[..*at].ends_with('\\'))?;
            let path = |text: &str| PathBuf::from(text.replace(r"\=", "="));
            Some((path(&value[..at]), path(&value[at + 1..])))
        });
        pairs.collect()
    }

    fn add_item(&mut self, program: Program, item: &Value) {
        match item {
            Value::String(name) => self.add(program, name, None),
            Value::Object(map) if map.len() == 1 => match map.iter().next() {
                Some((name, Value::String(value))) => self.add(program, name, Some(value)),
                Some((name, _)) => self.reject(program, name),
                None => {}
            },
            other => self.reject(program, &other.to_string()),
        }
    }

    fn add(&mut self, program: Program, name: &str, value: Option<&str>) {
        // A list entry may carry its value itself: `waldir=/x`.
        let (bare, inline) = name.split_once('=').map_or((name, value), |(bare, inline)| (bare, Some(inline)));
        if !program.allows(bare.trim_start_matches('-'), inline) {
            return self.reject(program, bare);
        }
        self.args.push(match value {
            Some(value) => format!("--{name}={}", unquote(value)),
            None => format!("--{name}"),
        });
    }

    fn reject(&mut self, program: Program, what: &str) {
        self.errors.push(format!("{} option for {} is not allowed", what, program.tool()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn maps_and_lists_give_the_same_arguments() {
        let list = options(&json!([{"encoding": "UTF8"}, "data-checksums"]), Program::InitDb);
        assert_eq!(list.args, ["--encoding=UTF8", "--data-checksums"]);
        let map = options(&json!({"encoding": "UTF8", "waldir": "'/a b'", "no": false}), Program::InitDb);
        assert_eq!(map.args, ["--encoding=UTF8", "--waldir=/a b"]);
    }

    #[test]
    fn forbidden_options_are_omitted_and_reported() {
        let out =
            options(&json!([{"pgdata": "/x"}, "verbose", {"a": "1", "b": "2"}]), Program::BaseBackup(PgMajor::of(15)));
        assert_eq!(out.args, ["--verbose"]);
        assert_eq!(out.errors.len(), 2);
        assert_eq!(options(&json!("text"), Program::Rewind).errors.len(), 1);
        assert_eq!(options(&json!(["pwfile=/x"]), Program::InitDb).args.len(), 0);
    }

    #[test]
    fn compression_must_happen_on_the_server() {
        let wanted = json!([{"compress": "server-gzip"}]);
        assert_eq!(options(&wanted, Program::BaseBackup(PgMajor::of(15))).args, ["--compress=server-gzip"]);
        assert!(options(&wanted, Program::BaseBackup(PgMajor::of(14))).args.is_empty());
        assert!(options(&json!([{"compress": "client-gzip"}]), Program::BaseBackup(PgMajor::of(16))).args.is_empty());
    }
}

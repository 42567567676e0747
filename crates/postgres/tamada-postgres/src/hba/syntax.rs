//! Lets the installed PostgreSQL parse rules, without touching the running server or its files.
//!
//! `pg_hba_file_rules` reads only the real file, which a reload or a crash would put in force. So a second postmaster
//! is started in a directory that has no data. It logs every invalid line and exits, because the last line always is.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tamada_model::PostgresConfig;
use tamada_pg_client::hba::line::{has_secret, reads_a_file};
use tamada_process::child;
use tamada_process::disk::{self, Turn};

use super::Hba;
use crate::PgError;
use crate::tools::Tool;

const TIMEOUT: Duration = Duration::from_secs(5);
const LAST_LINE: &str = "end_of_check";
const SETTINGS: &str = "listen_addresses = ''\nunix_socket_directories = '.'\nshared_buffers = 1MB\nhuge_pages = off\n\
    max_connections = 10\ndynamic_shared_memory_type = mmap\nlc_messages = 'C'\nlog_line_prefix = ''\n";

pub(crate) struct Scratch {
    pub path: PathBuf,
    /// Held as long as the directory exists. So one check runs at a time, and a disk that hangs costs one thread.
    turn: Option<Turn>,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        // What remains after an error is a few kilobytes without secrets.
        let _ = self.turn.take().map(|turn| turn.detach(move || drop(fs::remove_dir_all(path))));
    }
}

impl Scratch {
    fn create(config: &PostgresConfig, rules: &str, turn: Turn) -> Result<Self, PgError> {
        let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
        let create_in = |parent: &Path| {
            let path = parent.join(format!("tamada-hba.{random:x}"));
            fs::DirBuilder::new().mode(0o700).create(&path).map_err(PgError::file("creating", &path)).map(|()| path)
        };
        // A container may have no writable /tmp.
        let path = create_in(&std::env::temp_dir()).or_else(|error| create_in(config.pgpass.parent().ok_or(error)?))?;
        let scratch = Self { path, turn: Some(turn) };
        let path = &scratch.path;
        for name in ["global", "base", "pg_notify", "pg_tblspc", "pg_dynshmem"] {
            fs::create_dir(path.join(name)).map_err(PgError::file("writing in", path))?;
        }
        for name in ["PG_VERSION", "global/pg_control"] {
            let source = config.data_dir.join(name);
            fs::copy(&source, path.join(name)).map_err(PgError::file("copying", &source))?;
        }
        for (name, text) in [("postgresql.conf", SETTINGS), ("pg_hba.conf", rules)] {
            fs::write(path.join(name), text).map_err(PgError::file("writing in", path))?;
        }
        Ok(scratch)
    }
}

impl Hba {
    /// A directory without data, in which a second postmaster can begin to start.
    pub(crate) async fn scratch(&self, rules: String) -> Result<Scratch, PgError> {
        let config = self.config.get();
        let scratch = tokio::time::timeout(TIMEOUT, async {
            let turn = self.checks.turn().await;
            disk::run(Duration::MAX, move || Scratch::create(&config, &rules, turn)).await
        });
        scratch.await.map_err(|_| PgError::TimedOut(TIMEOUT))??
    }

    /// PostgreSQL's message about the first line that it refuses. Lines with a file or a secret are left out.
    pub(super) async fn first_invalid(&self, lines: &[String]) -> Result<Option<String>, PgError> {
        let is_plain = |line: &&String| !line.contains(['\0', '\n', '\r']) && !line.ends_with('\\');
        let lines: Vec<_> =
            lines.iter().filter(is_plain).filter(|line| !reads_a_file(line) && !has_secret(line)).collect();
        let text: String = lines.iter().flat_map(|line| [line.as_str(), "\n"]).chain([LAST_LINE, "\n"]).collect();
        let scratch = self.scratch(text).await?;
        let mut command = child::command(&self.tools.path(Tool::Postgres));
        // A postmaster would tell systemd that the agent's service is stopping.
        command.arg("-D").arg(&scratch.path).env_remove("NOTIFY_SOCKET");
        let output = child::output(command, TIMEOUT).await?;
        let Some((index, message)) = first_error(&output.stderr) else {
            let detail = output.stderr.lines().find(|line| line.starts_with("FATAL")).unwrap_or_default().to_owned();
            return Err(PgError::Exited { tool: "postgres".to_owned(), code: output.code.to_string(), detail });
        };
        let Some(index) = index else { return Ok(Some(message.to_owned())) };
        Ok(lines.get(index).map(|line| format!("{message}, in '{line}'")))
    }
}

/// The first message about the rules, with the index of its line. Errors in an `ldapurl` come without one. This
/// postmaster has no TLS, so the warning about `hostssl` does not count.
pub fn first_error(log: &str) -> Option<(Option<usize>, &str)> {
    log.split("\nLOG:  ").filter(|record| !record.starts_with("hostssl record cannot match")).find_map(|record| {
        let (message, context) = (record.lines().next()?, record.split_once("\nCONTEXT:  line "));
        let index = context.and_then(|(_, rest)| rest.split(' ').next()?.parse::<usize>().ok()?.checked_sub(1));
        (index.is_some() || message.contains("LDAP") || message.contains("token too long")).then_some((index, message))
    })
}

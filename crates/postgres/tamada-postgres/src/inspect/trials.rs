//! Tries what this member will need after a failover, for `tamadactl doctor`: its logins and its `archive_command`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use tamada_model::{Credentials, Role};
use tamada_pg_client::{CONNECT_TIMEOUT, Client, Replication, Target, key_refused_by_libpq};
use tamada_process::{child, pasteable, shell_words};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::Inspector;
use crate::configure::parameters;
use crate::connect::{StatementTimeout, rewind_credentials};
use crate::job::REWIND_FUNCTIONS;
use crate::roles::rewind_grants;
use crate::{PgError, pgbackrest, wal};

/// Calls each function that pg_rewind needs on its source.
pub(crate) const REWIND_CALLS: &str = "SELECT pg_catalog.pg_ls_dir('global', true, false), \
    pg_catalog.pg_stat_file('PG_VERSION', true), pg_catalog.pg_read_binary_file('PG_VERSION'), \
    pg_catalog.pg_read_binary_file('PG_VERSION', 0, 1, true) LIMIT 1";

/// `archive_library` exists from PostgreSQL 15.
const SETTINGS: &str = "SELECT current_setting('archive_mode') <> 'off', current_setting('archive_command'), \
    current_setting('archive_library', true), \
    (pg_stat_file(current_setting('hba_file'), true)).modification > pg_conf_load_time()";

/// No such segment can exist, because timelines begin at 1.
const NO_SEGMENT: &str = "000000000000000000000000";
/// pgBackRest's exit code for a missing file.
const FILE_MISSING: i32 = 55;
/// Its exit code while a stop file exists.
const STOPPED: i32 = 62;

/// The lock that an open login holds, by host, port, and whether the login is for SQL.
pub(super) type LoginTurns = BTreeMap<(String, u16, bool), Arc<Mutex<()>>>;

/// What the running server would work with as the primary.
pub struct PrimarySettings {
    pub(crate) archives: bool,
    archive_command: String,
    archive_library: String,
    /// `pg_hba.conf` was modified after PostgreSQL last loaded it.
    pub hba_needs_reload: bool,
}

pub enum ArchiveTrial {
    Passed,
    Off,
    /// The text says why it cannot be tried.
    Unsupported(&'static str),
    /// It cannot be tried while another cluster may own the stanza, which usually ends by itself.
    StanzaClosed,
    Failed(String),
}

/// The login has just read the key, so its disk responds.
fn check_key(credentials: &Credentials, host: &str) -> Result<(), PgError> {
    let refusal = key_refused_by_libpq(&credentials.options);
    refusal.map_or(Ok(()), |why| Err(PgError::ConnectionFailed { at: host.to_owned(), why, is_wrong_password: false }))
}

impl Inspector {
    pub async fn try_replication_login(&self, host: &str, port: u16) -> Result<(), PgError> {
        self.log_in(self.connector.remote_replication_target(host, port)).await?.query("IDENTIFY_SYSTEM").await?;
        check_key(&self.config.get().replication, host)
    }

    pub async fn try_rewind_login(&self, host: &str, port: u16) -> Result<(), PgError> {
        let config = self.config.get();
        let target = self.connector.remote_target(rewind_credentials(&config), host, port);
        self.log_in(target).await?.query(REWIND_CALLS).await?;
        check_key(rewind_credentials(&config), host)
    }

    /// Opens one login at a time for each server and purpose. A backend that waits for a locked catalog keeps its slot when
    /// the connection is closed, so the login stays open after its caller has given up, and holds up the next.
    async fn log_in(&self, target: Target) -> Result<Client, PgError> {
        let key = (target.host.to_string(), target.port, target.replication == Replication::Off);
        let turn = self.login_turns.with(|turns| Arc::clone(turns.entry(key).or_default()));
        let login = async {
            let turn = turn.lock_owned().await;
            // Ends when the server answers, or its host does not.
            let open = tokio::spawn(async move {
                let _turn = turn;
                Box::pin(Client::open(&target)).await
            });
            Ok(open.await.map_err(|_| PgError::Cancelled)??)
        };
        timeout(CONNECT_TIMEOUT, login).await.unwrap_or(Err(PgError::TimedOut(CONNECT_TIMEOUT)))
    }

    /// The statement that gives the user of this section the privilege for whose lack PostgreSQL has sent this error.
    pub fn grant(&self, purpose: &str, error: &str) -> Option<String> {
        let config = self.config.get();
        if purpose == "replication" {
            return Some(format!(
                "ALTER ROLE {} REPLICATION",
                escape_identifier(config.replication.username.as_ref()?)
            ));
        }
        let [connect, execute] = rewind_grants(&config, rewind_credentials(&config).username.as_ref()?);
        // The error has the function's name in every language.
        let names = |function: &&str| function.split_once('(').is_some_and(|(name, _)| error.contains(name));
        Some(if REWIND_FUNCTIONS.iter().any(names) { execute } else { connect })
    }

    /// The section of `postgresql.authentication` that pg_rewind logs in with.
    pub fn rewind_purpose(&self) -> &'static str {
        if self.config.get().rewind.is_some() { "rewind" } else { "superuser" }
    }

    /// A promotion applies `parameters_primary`, but not an `archive_mode` in it, which needs a restart.
    pub async fn primary_settings(&self) -> Result<PrimarySettings, PgError> {
        let row =
            self.connector.connect_locally("diagnostics", StatementTimeout::Short).await?.query_row(SETTINGS).await?;
        let (config, role) = (self.config.get(), self.lifecycle.role());
        let [now, promoted] = [role, Role::Primary].map(|role| parameters::configured(&config, role, &mut Vec::new()));
        let value = |name: &str, column| match promoted.get(name) {
            Some(value) if now.get(name) != Some(value) => value.clone(),
            Some(_) | None => row.text(column),
        };
        Ok(PrimarySettings {
            archives: row.boolean(0),
            archive_command: value("archive_command", 1),
            archive_library: value("archive_library", 2),
            hba_needs_reload: row.boolean(3),
        })
    }

    /// Gives pgBackRest a segment that does not exist. It checks its configuration, `pg1-path`, the repository and the
    /// stanza's system identifier before it misses the file, and writes nothing. Another command is not run: it might
    /// store an empty file.
    pub async fn try_archiving(&self, settings: &PrimarySettings, timeout: Duration) -> Result<ArchiveTrial, PgError> {
        if !settings.archives {
            return Ok(ArchiveTrial::Off);
        }
        if !settings.archive_library.is_empty() {
            return Ok(ArchiveTrial::Unsupported("only PostgreSQL can run an archive_library"));
        }
        let Some(line) = pgbackrest_line(&settings.archive_command) else {
            return self.find_program(&settings.archive_command, timeout).await;
        };
        let mut shell = child::shell_in(&self.files.data_dir(), &line);
        // A variable, because pgBackRest refuses an option that the command has already.
        shell.env("PGBACKREST_LOG_LEVEL_CONSOLE", "info").kill_on_drop(true);
        let output = child::output(shell, timeout).await?;
        let log = output.stdout + &output.stderr;
        let text = log.lines().filter(|line| !line.contains(" INFO: ")).collect::<Vec<_>>().join("\n");
        let error = text.split_once("ERROR: ").map_or(text.as_str(), |(_, error)| error);
        Ok(match output.code {
            FILE_MISSING if error.contains(NO_SEGMENT) => self.check_write_access(&line, &log, timeout).await?,
            FILE_MISSING if error.is_empty() => ArchiveTrial::Unsupported("archive_command turns off pgBackRest's log"),
            STOPPED if self.files.run_quick(|config| Ok(pgbackrest::is_stanza_closed(config))).await? => {
                ArchiveTrial::StanzaClosed
            }
            0 => ArchiveTrial::Unsupported("pgBackRest skipped the file, as it does beyond archive-push-queue-max"),
            code => {
                let quote = first_lines(error, 2, self.config.get().group());
                ArchiveTrial::Failed(format!("archive_command exited with code {code}: {quote}"))
            }
        })
    }

    /// A shell asks, so that a mount that hangs keeps no thread of the agent.
    async fn check_write_access(&self, push: &str, log: &str, timeout: Duration) -> Result<ArchiveTrial, PgError> {
        for archive in local_archives(log).unwrap_or_default() {
            // pgBackRest creates the directory of a version with its first segment.
            let line = format!(
                r#"cd {} && for each in [0-9]*-*/; do test -e "$each" || each=.; test -w "$each" || exit; done"#,
                pasteable::quote(&archive)
            );
            let mut shell = child::shell_in(&self.files.data_dir(), &line);
            shell.kill_on_drop(true);
            if !child::output(shell, timeout).await?.ok() {
                return Ok(ArchiveTrial::Failed(format!("the archive in {archive} is not writable")));
            }
        }
        let name = format!("{}-{}", self.config.get().scope, self.config.get().name)
            .replace(|c: char| !c.is_alphanumeric(), "-");
        if let Some(line) = object_store_line(push, log, &format!("tamada-doctor-{name}")) {
            let output = child::output(child::shell_in(&self.files.data_dir(), &line), timeout).await?;
            if !output.ok() {
                let quote = first_lines(&output.stderr, 1, self.config.get().group());
                return Ok(ArchiveTrial::Failed(format!("the repository is not writable: {quote}")));
            }
        }
        Ok(ArchiveTrial::Passed)
    }

    async fn find_program(&self, command: &str, timeout: Duration) -> Result<ArchiveTrial, PgError> {
        let Some(program) = command.split_whitespace().next() else {
            return Ok(ArchiveTrial::Failed("archive_command is empty".to_owned()));
        };
        if program.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
            let search = child::shell_in(&self.files.data_dir(), &format!("command -v {program}"));
            if !child::output(search, timeout).await?.ok() {
                return Ok(ArchiveTrial::Failed(format!("the program {program} of archive_command is not found")));
            }
        }
        Ok(ArchiveTrial::Unsupported("only a plain pgbackrest archive-push can be tried without archiving a file"))
    }
}

/// The beginning of pgBackRest's error, unless the cause is in a response of S3 at its end.
fn first_lines(error: &str, count: usize, group: Option<i64>) -> String {
    let beginning = || pgbackrest::one_line(&error.lines().take(count).collect::<Vec<_>>().join(" "), group);
    pasteable::mask(&pgbackrest::s3_error::summary(error, group).unwrap_or_else(beginning))
}

struct LoggedRepository<'a> {
    number: u32,
    path: &'a str,
    has_host: bool,
    is_directory: bool,
}

/// pgBackRest's first log line has the options that are set, whether by a file, a variable or the command.
pub fn logged_options(log: &str) -> Option<BTreeMap<&str, &str>> {
    let line = log.lines().find(|line| line.contains("archive-push command begin"))?;
    let options = line.split(" --").filter_map(|option| option.split_once('='));
    Some(options.map(|(name, value)| (name, value.trim_matches('"'))).collect())
}

fn repositories<'a>(options: &BTreeMap<&str, &'a str>) -> Vec<LoggedRepository<'a>> {
    let mut numbers: BTreeSet<u32> =
        options.keys().filter_map(|name| name.strip_prefix("repo")?.split_once('-')?.0.parse().ok()).collect();
    if numbers.is_empty() {
        numbers.insert(1);
    }
    let repository = |number| {
        let option = |name| options.get(format!("repo{number}-{name}").as_str()).copied();
        LoggedRepository {
            number,
            path: option("path").unwrap_or("/var/lib/pgbackrest").trim_end_matches('/'),
            has_host: option("host").is_some(),
            is_directory: matches!(option("type"), None | Some("posix" | "cifs")),
        }
    };
    numbers.into_iter().map(repository).collect()
}

/// The stanza's archive in each repository that is a directory of this host.
fn local_archives(log: &str) -> Option<Vec<String>> {
    let options = logged_options(log)?;
    let local = repositories(&options).into_iter().filter(|each| each.is_directory && !each.has_host);
    local.map(|each| Some(format!("{}/archive/{}", each.path, options.get("stanza")?))).collect()
}

/// If a repository is an object store: a script that creates the stanza in `directory` of each repository, and removes
/// that again. It has locks of its own, but on a repository host it would take those of a running backup.
fn object_store_line(push: &str, log: &str, directory: &str) -> Option<String> {
    let options = logged_options(log)?;
    let (all, words) = (repositories(&options), shell_words::split(push)?);
    // Only options from files and variables apply to the other commands.
    let is_untried = all.iter().any(|each| each.has_host) || words.iter().any(|word| word.starts_with("--repo"));
    if is_untried || all.iter().all(|each| each.is_directory) {
        return None;
    }
    let mut tool = format!(
        "{} --log-level-console=off --log-level-stderr=error --log-level-file=off",
        pasteable::quote(words.get(1)?)
    );
    for (name, value) in options.iter().filter(|(name, _)| name.starts_with("config") || **name == "stanza") {
        tool += &format!(" --{name}={}", pasteable::quote(value));
    }
    let (mut create, mut remove) = (format!("{tool} stanza-create --no-online"), String::new());
    for LoggedRepository { number, path, .. } in all {
        create += &format!(" --repo{number}-path={}", pasteable::quote(&format!("{path}/{directory}")));
        remove += &format!("{tool} --repo={number} repo-rm --recurse {directory} 2>/dev/null; ");
    }
    // What an interrupted trial has left would pass without a write.
    Some(format!(r#"{remove}{create} --pg1-path="$PWD" --lock-path="$PWD/pg_stat_tmp"; code=$?; {remove}exit $code"#))
}

/// The trial's command line, if the command is one call of `pgbackrest archive-push`. It is made synchronous, because
/// the asynchronous process would push the files that are ready.
fn pgbackrest_line(command: &str) -> Option<String> {
    if command.contains(|c| ";&|<>$`()*?~#\n".contains(c)) {
        return None;
    }
    let mut words = shell_words::split(&wal::expand(command, &format!("pg_wal/{NO_SEGMENT}"), NO_SEGMENT))?;
    let program = words.first().filter(|word| !word.contains('='))?;
    let is_push = Path::new(program).ends_with("pgbackrest")
        && words.iter().any(|word| word == "archive-push")
        && words.iter().any(|word| Path::new(word).ends_with(NO_SEGMENT));
    let overridden = ["--archive-async", "--no-archive-async", "--log-level-console="];
    words.retain(|word| !overridden.iter().any(|option| word.starts_with(option)));
    let words: Vec<_> = words.iter().map(|word| pasteable::quote(word)).collect();
    is_push.then(|| format!("exec {} --no-archive-async", words.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repositories_on_this_host_are_checked_for_write_access() {
        let of = |options: &str| {
            local_archives(&format!("P00   INFO: archive-push command begin 2.45: [x] {options} --stanza=m\n")).unwrap()
        };
        assert_eq!(of("--no-archive-async"), ["/var/lib/pgbackrest/archive/m"]);
        assert_eq!(of(r#"--repo2-host=h --repo2-path=/r --repo3-path="/a b" --repo4-type=s3"#), ["/a b/archive/m"]);
    }

    #[test]
    fn only_a_single_call_of_pgbackrest_is_run() {
        let line = pgbackrest_line("/bin/pgbackrest --archive-async archive-push \"%p\"").unwrap();
        assert_eq!(line, format!("exec /bin/pgbackrest archive-push pg_wal/{NO_SEGMENT} --no-archive-async"));
        for command in [
            "",
            "cp %p /archive/%f",
            "pgbackrest archive-push %p; gzip <%p >/archive/%f",
            "pgbackrest --stanza=$STANZA archive-push %p",
            "PGBACKREST_CONFIG_PATH=/etc/pgbackrest pgbackrest archive-push %p",
            "pgbackrest archive-push pg_wal/00000002.history",
            "pgbackrest expire %p",
        ] {
            assert_eq!(pgbackrest_line(command), None, "{command}");
        }
    }
}

//! End-to-end tests of logging, from the macro to the file.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;

use tamada_model::{LogConfig, LogLevel};
use tracing::{debug, error, info, trace, warn};

use super::testing::TempDir;
use super::*;

fn config_for(dir: &TempDir) -> LogConfig {
    LogConfig { dir: Some(dir.path().to_owned()), format: "%(levelname)s: %(message)s".into(), ..LogConfig::default() }
}

/// What is written when `events` are logged under this configuration.
fn written(config: &LogConfig, events: impl FnOnce(&Handle)) -> Vec<String> {
    let (collector, handle) = start(config).expect("the configuration is usable");
    tracing::subscriber::with_default(collector, || events(&handle));
    assert_eq!(handle.drain(), Drained::Completely);
    let file = config.dir.as_ref().expect("tests log to files").join("patroni.log");
    std::fs::read_to_string(file).expect("it was opened").lines().map(str::to_owned).collect()
}

#[test]
fn levels_and_fields() {
    let dir = TempDir::new("levels");
    let lines = written(&config_for(&dir), |_| {
        trace!("never");
        debug!("not at this level");
        info!("plain {}", 1);
        warn!(attempt = 2, by = "b", why = %std::fmt::Error, "with fields");
        error!("over\ntwo\u{202e} lines");
        error!(critical = true, "and out");
        info!(target: "h2::codec", "what libraries say");
        warn!(target: "h2::codec", "unless it matters");
        let _inside = tracing::info_span!("span", hidden = true).entered();
        info!("inside a span");
    });
    assert_eq!(
        lines,
        [
            "INFO: plain 1",
            "WARNING: with fields attempt=2 by=b why=an error occurred when formatting an argument",
            "ERROR: over",
            r"two\u202e lines",
            "CRITICAL: and out",
            "WARNING: unless it matters",
            "INFO: inside a span",
        ]
    );
}

#[test]
fn an_error_field_includes_its_sources() {
    let dir = TempDir::new("chain");
    let lines = written(&config_for(&dir), |_| {
        let cause = std::io::Error::other("no room");
        let error = LogError::File { path: "/x".into(), source: cause };
        error!(error = &error as &dyn std::error::Error, "failed");
    });
    assert_eq!(lines, ["ERROR: failed error=log.dir: cannot write to /x: no room: no room"]);
}

#[test]
fn the_location_attributes_are_filled() {
    let dir = TempDir::new("place");
    let config = LogConfig { format: "%(name)s %(module)s %(filename)s %(threadName)s".into(), ..config_for(&dir) };
    let test = std::thread::current();
    let name = test.name().expect("tests have names");
    assert_eq!(written(&config, |_| info!("")), [format!("tamada_log.tests tests tests.rs {name}")]);
}

#[test]
fn logger_levels_are_applied() {
    let dir = TempDir::new("loggers");
    let loggers = [("patroni.postgresql.callback_executor", LogLevel::Debug), ("tamada_dcs", LogLevel::Critical)];
    let loggers = loggers.into_iter().map(|(name, level)| (name.to_owned(), level)).collect();
    let lines = written(&LogConfig { loggers, ..config_for(&dir) }, |_| {
        debug!(target: "patroni.postgresql.callback_executor", "CallbackExecutor.call(['x'])");
        debug!(target: "tamada_postgres::slots", "no");
        error!(target: "tamada_dcs_backends::etcd3", "no");
        error!(target: "tamada_dcs_backends::etcd3", critical = true, "yes");
    });
    assert_eq!(lines, ["DEBUG: CallbackExecutor.call(['x'])", "CRITICAL: yes"]);
}

#[test]
fn a_healthy_cycle_is_one_line() {
    let dir = TempDir::new("cycle");
    let lines = written(&config_for(&dir), |_| {
        for _ in 0..2 {
            info!(is_lock_owner = true, "Lock owner: a; I am b");
            info!(is_heartbeat = true, "no action. I am (b), a secondary, and following a leader (a)");
        }
        info!(is_lock_owner = true, "Lock owner: None; I am b");
        info!(is_heartbeat = false, "promoted self to leader by acquiring session lock");
        info!(is_lock_owner = true, "Lock owner: b; I am b");
    });
    assert_eq!(
        lines,
        [
            "INFO: no action. I am (b), a secondary, and following a leader (a)",
            "INFO: no action. I am (b), a secondary, and following a leader (a)",
            "INFO: Lock owner: None; I am b",
            "INFO: promoted self to leader by acquiring session lock",
            "INFO: Lock owner: b; I am b",
        ]
    );
}

#[test]
fn a_changed_configuration_is_taken_over() {
    let (before, after) = (TempDir::new("before"), TempDir::new("after"));
    let changed = LogConfig { level: LogLevel::Debug, format: "%(message)s".into(), ..config_for(&after) };
    let lines = written(&config_for(&before), |log| {
        let say = |text: &str| debug!("{text}");
        say("not yet");
        info!("one");
        assert_eq!(log.drain(), Drained::Completely);
        log.apply(&changed).expect("it is usable");
        say("two");
    });
    assert_eq!(lines, ["INFO: one"]);
    assert_eq!(after.read("patroni.log"), "two\n");
}

#[test]
fn a_failed_reconfiguration_is_logged_and_logging_continues() {
    let dir = TempDir::new("refused");
    let lines = written(&config_for(&dir), |log| {
        let no_pattern = LogConfig { format: "%(oops)s".into(), ..config_for(&dir) };
        let error = log.apply(&no_pattern).expect_err("no such attribute");
        assert!(
            error.to_string().starts_with("log.format: %(oops) is not a log record attribute; use one of: name, "),
            "{error}"
        );
        log.apply(&LogConfig { dir: Some("/nowhere".into()), ..config_for(&dir) })
            .expect("only the writer opens the file");
        info!("still here");
    });
    assert_eq!(
        lines,
        [
            "ERROR: log.dir: cannot write to /nowhere/patroni.log: No such file or directory (os error 2); \
             keeping the previous log destination",
            "INFO: still here",
        ]
    );
}

#[test]
fn the_first_configuration_must_be_usable() {
    let dir = TempDir::new("first");
    let refusal = |config: &LogConfig| start(config).err().expect("it is not usable").to_string();
    assert!(refusal(&LogConfig { dir: Some("/nowhere".into()), ..config_for(&dir) }).contains("/nowhere/patroni.log"));
    assert!(refusal(&LogConfig { format: "%(message)q".into(), ..config_for(&dir) }).contains("%(message)q"));
}

/// The log file is a full pipe that is not read.
#[test]
fn logging_never_blocks() {
    const LOGGED: usize = 1000;
    const WAIT: usize = 10;
    let dir = TempDir::new("stuck");
    let reader = full_pipe(&dir);
    let config = LogConfig { max_queue_size: WAIT, ..config_for(&dir) };
    let (collector, handle) = start(&config).expect("a pipe can be opened");
    tracing::subscriber::with_default(collector, || (0..LOGGED).for_each(|_| info!("said")));
    let lost = handle.backlog().lost;
    // The writer may have taken one record from the queue.
    assert!((LOGGED - WAIT - 1..=LOGGED - WAIT).contains(&(lost as usize)), "{lost}");
    assert!(matches!(handle.drain(), Drained::Stuck(Backlog { lost: still, .. }) if still == lost));

    let lines = BufReader::new(reader).lines().map(|line| line.expect("text"));
    let ours: Vec<String> = lines.skip_while(|line| line == FILLER).take(LOGGED - lost as usize + 1).collect();
    let (report, said) = ours.split_last().expect("as many as were taken");
    assert_eq!(*report, format!("WARNING: QueueHandler has lost {lost} log records"));
    assert!(said.iter().all(|line| line == "INFO: said"));
    assert_eq!(handle.drain(), Drained::Completely);
}

const FILLER: &str = "filler";

/// Returns the reading end. It is opened for reading and writing, so that opening does not block and reading sees no
/// EOF.
fn full_pipe(dir: &TempDir) -> File {
    let path = dir.path().join("patroni.log");
    let name = CString::new(path.as_os_str().as_bytes()).expect("no zeros in it");
    // SAFETY: takes a NUL-terminated string and an integer.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
    let reader = OpenOptions::new().read(true).write(true).open(&path).expect("the file exists");
    let filling = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path).expect("it is read");
    while writeln!(&filling, "{FILLER}").is_ok() {}
    reader
}

#[test]
fn only_one_logger_can_be_installed() {
    let dir = TempDir::new("install");
    let config = LogConfig { loggers: [("patroni.nobody".to_owned(), LogLevel::Error)].into(), ..config_for(&dir) };
    let log = install(&config).expect("no other test installs a logger");
    assert_eq!(log.drain(), Drained::Completely);
    assert!(dir.read("patroni.log").contains("log.loggers.patroni.nobody: Tamada has no such logger"));
    assert!(matches!(install(&config), Err(LogError::Installed)));
}

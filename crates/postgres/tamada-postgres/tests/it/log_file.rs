//! With `postgresql.log_file`, the server writes to a file of a bounded size, in which the agent finds its errors.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;

use serde_json::json;
use tamada_model::*;
use tamada_process::table;
use tamada_testing::wait_until_async;

use crate::node::{Node, TIMEOUT, document, fast_stop, signal};

const SETTING: &str = "postgresql.log_file";
const LIMIT: u64 = 1 << 20;

async fn primary() -> (Node, PathBuf) {
    let node = Node::primary_with("a", |config, dir| {
        config.parameters.extend(document(json!({"logging_collector": "off", "log_statement": "none"})));
        (config.log_file, config.log_max_bytes) = (Some(dir.join("logs/postgresql.log")), LIMIT);
    })
    .await;
    let path = node.config.log_file.clone().unwrap();
    (node, path)
}

/// Logs this many kilobytes and then `last`.
async fn write_lines(node: &Node, kilobytes: u32, last: &str) {
    let lines = format!("for n in 1..{kilobytes} loop raise log '%', repeat('x', 950); end loop");
    node.sql(&format!("set log_error_verbosity = terse; set log_min_error_statement = panic; do $$ begin {lines}; raise log '{last}'; end $$")).await;
}

/// The same, and rotates the file.
async fn log(node: &Node, kilobytes: u32, last: &str) {
    write_lines(node, kilobytes, last).await;
    node.postgres.rotate_log_file().await.unwrap();
}

#[tokio::test]
async fn the_files_stay_within_the_limit_and_keep_the_newest_lines() {
    let (node, path) = primary().await;
    let numbered = |number: u32| fs::read_to_string(path.with_added_extension(number.to_string())).unwrap();
    let total = || -> u64 {
        fs::read_dir(path.parent().unwrap()).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
    };
    let held = |number: u32| fs::metadata(format!("/proc/{}/fd/{number}", node.pid())).unwrap();
    let file = fs::metadata(&path).unwrap();
    assert_eq!((held(1).ino(), held(2).ino(), file.mode() & 0o777), (file.ino(), file.ino(), 0o600));

    log(&node, 1, "not due").await;
    assert!(!node.probe().await.pending_restart.contains_key(SETTING));
    assert!(fs::read_to_string(&path).unwrap().contains("not due"));
    for round in 1..=12 {
        log(&node, 120, &format!("round {round}.")).await;
        assert!(total() <= LIMIT, "{} bytes after round {round}", total());
    }
    assert!(numbered(1).contains("round 12.") && numbered(5).contains("round 8."));
    log(&node, 3000, "after a flood").await;
    assert!(total() <= LIMIT && numbered(1).contains("after a flood") && numbered(2).contains("round 12."));

    fs::remove_file(&path).unwrap();
    log(&node, 120, "after the deletion").await;
    assert!(numbered(1).contains("after the deletion") && held(2).len() < LIMIT / 10);
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    log(&node, 1, "without the directory").await;
    assert!(fs::read_to_string(&path).unwrap().contains("without the directory"));
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path.parent().unwrap(), "no directory").unwrap();
    log(&node, 120, "with nowhere to go").await;
    assert!(held(2).len() < LIMIT / 10);
    log(&node, 1, "before the repair").await;
    let why = node.probe().await.pending_configuration[SETTING].clone();
    assert!(why.contains("Not a directory"), "{why}");
    fs::remove_file(path.parent().unwrap()).unwrap();
    log(&node, 1, "after the repair").await;
    assert!(fs::read_to_string(&path).unwrap().contains("before the repair"));
}

#[tokio::test]
async fn a_directory_that_takes_no_copy_is_reported_and_the_lines_stay_while_they_fit() {
    let (node, path) = primary().await;
    let set_mode = |mode| fs::set_permissions(path.parent().unwrap(), fs::Permissions::from_mode(mode)).unwrap();
    let reported = async || node.probe().await.pending_configuration.remove(SETTING);
    set_mode(0o500);
    log(&node, 1, "not due").await;
    assert!(reported().await.unwrap().contains("Permission denied"));

    write_lines(&node, 600, "too much to keep").await;
    node.postgres.rotate_log_file().await.unwrap_err();
    assert!(fs::metadata(&path).unwrap().len() < LIMIT / 10);
    write_lines(&node, 120, "before the repair").await;
    node.postgres.rotate_log_file().await.unwrap_err();
    set_mode(0o700);
    log(&node, 1, "after the repair").await;
    assert!(fs::read_to_string(path.with_added_extension("1")).unwrap().contains("before the repair"));
    assert_eq!(reported().await, None);
}

#[tokio::test]
async fn the_causes_of_a_crash_and_of_a_failed_start_are_read_from_the_file() {
    let (node, path) = primary().await;
    let checkpointer =
        || table::children(node.pid()).into_iter().find(|pid| table::is_auxiliary(&table::title(*pid), "checkpointer"));
    let cause = wait_until_async(TIMEOUT, "the crashes are reported", async || {
        // The agent must see each checkpointer before it can notice that it was replaced.
        let is_live = node.probe().await.probe.live().is_some();
        let is_due = |pid: &i32| is_live && table::age(*pid).is_some_and(|age| age.as_secs() >= 3);
        checkpointer().filter(is_due).into_iter().for_each(|pid| signal(pid, libc::SIGKILL));
        node.postgres.stalls().crash_loop()
    });
    let cause = cause.await;
    assert!(cause.contains("was terminated by signal 9"), "{cause}");

    node.until("it has recovered", Node::is_primary).await;
    node.run(Job::Stop(fast_stop())).await;
    let start = async || format!("{:?}", node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await);
    for (setting, message) in [("shared_preload_libraries = absent", "absent"), ("work_mem = lots", "lots")] {
        fs::write(node.config.data_dir.join("postgresql.auto.conf"), setting).unwrap();
        let before = fs::read_to_string(&path).unwrap().len();
        let end = start().await;
        assert!(end.contains("FATAL") && end.contains(message), "{end}");
        assert!(fs::read_to_string(&path).unwrap()[before..].contains(message));
    }
}

#[tokio::test]
async fn a_file_that_cannot_be_opened_does_not_prevent_the_start_and_is_reported_until_it_is_used() {
    let node = Node::primary_with("a", |config, dir| {
        config.parameters.extend(document(json!({"logging_collector": "off"})));
        fs::write(dir.join("logs"), "no directory").unwrap();
        config.log_file = Some(dir.join("logs/postgresql.log"));
    })
    .await;
    let reports = async || {
        node.postgres.rotate_log_file().await.unwrap();
        let facts = node.until("it runs", Node::is_primary).await;
        (facts.pending_configuration.contains_key(SETTING), facts.pending_restart.contains_key(SETTING))
    };
    assert_eq!(reports().await, (true, false));
    fs::remove_file(node.dir().join("logs")).unwrap();
    assert_eq!(reports().await, (false, true));
    for collector in ["off", "on"] {
        node.sql(&format!("ALTER SYSTEM SET logging_collector = {collector}")).await;
        node.run(Job::Stop(fast_stop())).await;
        assert_eq!(node.run(Job::StartPrimary { timeout: TIMEOUT, sync_names: None }).await, JobEnd::Done);
        assert_eq!(reports().await, (false, false), "with the collector {collector}");
    }
}

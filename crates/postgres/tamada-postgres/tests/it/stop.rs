//! Shutdown modes, fencing and restarts.

use std::time::Duration;

use rustix::process::Signal;
use tamada_model::*;
use tamada_postgres::{JobHandle, JobProgress, ProbeOptions, RunningPrimary};
use tamada_process::table;
use tamada_testing::wait_until_async;

use crate::node::{Node, TIMEOUT, bin_dir, fast_stop, signal, until_suspended};

#[tokio::test]
async fn a_server_that_is_started_by_hand_is_running() {
    let node = Node::primary("a").await;
    node.run(Job::Stop(fast_stop())).await;
    assert_eq!(node.probe().await.state, State::Stopped);
    let mut pg_ctl = std::process::Command::new(bin_dir().join("pg_ctl"));
    pg_ctl.args(["start", "-s", "-D"]).arg(&node.config.data_dir).arg("-l").arg(node.dir().join("by-hand.log"));
    assert!(pg_ctl.status().unwrap().success());
    node.until("the state follows the server", |facts| facts.state == State::Running).await;
}

#[tokio::test]
async fn fast_stop_reports_the_end_of_wal() {
    let node = Node::primary("a").await;
    let idle = node.connect().await;
    let handle = JobHandle::new(State::Running);
    let end = node.postgres.run(Job::Stop(fast_stop()), handle.clone()).await;
    let JobEnd::Stopped(Some(position)) = end else { panic!("{end:?}") };
    let facts = node.probe().await;
    assert_eq!((facts.state, facts.process, facts.probe), (State::Stopped, Process::Absent, Probe::Skipped));
    let DataDir::DataDirInfo(present) = facts.data else { panic!() };
    let control = present.control.unwrap();
    assert_eq!((control.state, control.checkpoint), (ControlState::ShutDown, position.checkpoint));
    assert_eq!(position.publish, position.checkpoint);
    assert!(matches!(*handle.progress.borrow(), JobProgress::Working(State::Stopped)));
    drop(idle);
}

fn archive_by(config: &mut PostgresConfig, command: &str) {
    config.parameters.insert("archive_mode".into(), "on".into());
    config.parameters.insert("archive_command".into(), command.into());
}

#[tokio::test]
async fn with_archiving_the_switch_before_the_checkpoint_is_published() {
    let node = Node::primary_with("a", |config, _| {
        archive_by(config, "/bin/true");
    })
    .await;
    let JobEnd::Stopped(Some(position)) = node.run(Job::Stop(fast_stop())).await else { panic!() };
    assert!(position.publish < position.checkpoint, "{position:?}");
}

#[tokio::test]
async fn end_of_wal_is_reported_while_the_archiver_runs() {
    let node = Node::primary_with("a", |config, dir| {
        let gate = dir.join("gate").display().to_string();
        archive_by(config, &format!("while [ -e {gate} ]; do sleep 0.05; done"));
    })
    .await;
    let gate = node.dir().join("gate");
    std::fs::write(&gate, "").unwrap();
    let handle = JobHandle::new(State::Running);
    let mut progress = handle.progress.subscribe();
    let postgres = node.postgres.clone();
    let stopping = tokio::spawn(async move { postgres.run(Job::Stop(fast_stop()), handle).await });
    let shut_down = progress.wait_for(|progress| matches!(progress, JobProgress::ShutDown(_)));
    let reported = *tokio::time::timeout(TIMEOUT, shut_down).await.unwrap().unwrap();
    assert!(node.probe().await.process.is_running(), "the postmaster still waits for its archiver");
    assert!(!stopping.is_finished());
    std::fs::remove_file(gate).unwrap();
    let JobEnd::Stopped(Some(position)) = stopping.await.unwrap() else { panic!() };
    assert_eq!(reported, JobProgress::ShutDown(position));
}

#[tokio::test]
async fn an_immediate_stop_leaves_a_crashed_primary() {
    let node = Node::primary("a").await;
    let stop = Stop { mode: StopMode::Immediate, checkpoint: CheckpointFirst::No, ..fast_stop() };
    assert_eq!(node.run(Job::Stop(stop)).await, JobEnd::Stopped(None));
    let DataDir::DataDirInfo(present) = node.probe().await.data else { panic!() };
    assert!(present.control.unwrap().state.is_dirty_primary());
}

async fn session(node: &Node) -> (tokio_postgres::Client, i32) {
    let client = node.connect().await;
    let pid = client.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    (client, pid)
}

/// The test takes the place of a postmaster that loses the CPU after its first signal.
async fn shut_down_between_two_requests<T>(shut_down: impl AsyncFnOnce(&Node) -> T) -> (Node, T) {
    let node = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    node.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE UNLOGGED TABLE kept AS SELECT 1").await;
    node.postgres.standbys().set_sync_names(SyncNames::new(SyncMethod::Quorum, 1, ["b".into()].into())).await.unwrap();
    // The checkpointer tells the sessions that commits wait.
    node.sql("CHECKPOINT").await;
    let mut requests = Vec::new();
    for wait_event in ["SyncRep", "transactionid"] {
        let (client, pid) = session(&node).await;
        let insert = "SET synchronous_commit TO on; INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING";
        requests.push((pid, tokio::spawn(async move { client.batch_execute(insert).await })));
        let waits = format!("SELECT 1 FROM pg_stat_activity WHERE pid = {pid} AND wait_event = '{wait_event}'");
        tokio::time::timeout(TIMEOUT, async { while node.sql(&waits).await.is_none() {} }).await.unwrap();
    }
    node.signal(libc::SIGSTOP);
    let postmaster = async {
        for (pid, _) in &requests {
            until_suspended(*pid).await;
        }
        signal(requests[0].0, libc::SIGTERM);
        let repeated = tokio::time::timeout(Duration::from_millis(200), &mut requests[1].1).await;
        assert!(repeated.is_err(), "the repeated request has ended: {repeated:?}");
        node.signal(libc::SIGCONT);
        for (_, request) in requests {
            request.await.unwrap().expect_err("no standby has the row");
        }
    };
    let (end, ()) = tokio::join!(shut_down(&node), postmaster);
    (node, end)
}

async fn run_without_checkpoint(node: &Node, job: Job) -> JobEnd {
    node.postgres.run(job, JobHandle::new(State::Running).after_checkpoint()).await
}

async fn stop_without_checkpoint(node: &Node) {
    let end = run_without_checkpoint(node, Job::Stop(Stop { checkpoint: CheckpointFirst::No, ..fast_stop() })).await;
    assert!(matches!(end, JobEnd::Stopped(Some(_))), "the shutdown is not clean: {end:?}");
}

#[tokio::test]
async fn no_session_sees_a_commit_whose_wait_a_fast_shutdown_has_ended() {
    shut_down_between_two_requests(stop_without_checkpoint).await;

    let restart = async |node: &Node| run_without_checkpoint(node, Job::Restart { timeout: None }).await;
    let (node, end) = shut_down_between_two_requests(restart).await;
    assert_eq!((end, node.sql("TABLE kept").await.as_deref()), (JobEnd::Done, Some("1")));
}

#[tokio::test]
async fn an_agent_that_cannot_start_also_suspends_the_sessions() {
    let stop = async |node: &Node| RunningPrimary::find(&node.config.data_dir).unwrap().stop().await.unwrap();
    let (node, ()) = shut_down_between_two_requests(stop).await;
    let DataDir::DataDirInfo(present) = node.probe().await.data else { panic!() };
    assert_eq!(present.control.unwrap().state, ControlState::ShutDown);
}

/// A line of `/proc/<pid>/status`.
fn status(pid: i32, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

/// A process blocks a signal while it is in its handler. If a session that is suspended there counted as not signalled,
/// all sessions would stay suspended until the timeout.
#[test]
fn a_process_in_its_sigterm_handler_counts_as_signalled() {
    let thread = rustix::thread::gettid().as_raw_pid();
    if status(thread, "ShdPnd:").is_none() {
        return tamada_testing::skip("the kernel does not show pending signals");
    }
    let is_signalled_after = |change| {
        // SAFETY: plain system calls on a zeroed set, for this thread alone.
        unsafe {
            let mut signals = std::mem::zeroed();
            libc::sigaddset(&mut signals, libc::SIGTERM);
            assert_eq!(libc::pthread_sigmask(change, &signals, std::ptr::null_mut()), 0);
        }
        table::has_pending(thread, &[Signal::TERM, Signal::QUIT])
    };
    assert_eq!([libc::SIG_BLOCK, libc::SIG_UNBLOCK].map(is_signalled_after), [Some(true), Some(false)]);
}

#[tokio::test]
async fn a_new_agent_resumes_suspended_sessions() {
    let node = Node::primary("a").await;
    let (client, pid) = session(&node).await;
    // An agent that cannot read the titles suspends all children.
    let checkpointer = node.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'").await;
    for pid in [pid, checkpointer.unwrap().parse().unwrap()] {
        signal(pid, libc::SIGSTOP);
        until_suspended(pid).await;
    }
    let options = ProbeOptions { leader_timeline: None, timeout: TIMEOUT };
    node.restarted_agent().await.probe(options).await;
    tokio::time::timeout(TIMEOUT, client.batch_execute("CHECKPOINT")).await.expect("both run").unwrap();
}

#[tokio::test]
async fn frozen_server_is_killed_after_the_timeout() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGSTOP);
    let timeout = Some(Duration::from_millis(200));
    let stop = Stop { checkpoint: CheckpointFirst::No, timeout, ..fast_stop() };
    assert_eq!(node.run(Job::Stop(stop)).await, JobEnd::Stopped(None));
    assert_eq!(node.probe().await.process, Process::Absent);
}

#[tokio::test]
async fn fencing_does_not_block() {
    let node = Node::primary("a").await;
    node.postgres.process().stop_now();
    tokio::time::timeout(TIMEOUT, node.postgres.process().postmaster_exit()).await.unwrap();
    node.postgres.process().stop_now();
}

/// A frozen postmaster ignores SIGQUIT, and its backends would keep committing.
#[tokio::test]
async fn fencing_kills_a_frozen_postmaster() {
    let node = Node::primary("a").await;
    assert!(Node::is_primary(&node.probe().await));
    node.signal(libc::SIGSTOP);
    node.postgres.process().stop_now();
    tokio::time::timeout(TIMEOUT, node.postgres.process().postmaster_exit()).await.unwrap();
    assert_eq!(node.probe().await.process, Process::Absent);
}

#[tokio::test]
async fn immediate_stop_kills_a_frozen_postmaster_without_a_timeout() {
    let node = Node::primary("a").await;
    node.signal(libc::SIGSTOP);
    let stop = Stop { mode: StopMode::Immediate, checkpoint: CheckpointFirst::No, ..fast_stop() };
    let stopped = tokio::time::timeout(TIMEOUT, node.run(Job::Stop(stop))).await;
    assert_eq!(stopped, Ok(JobEnd::Stopped(None)));
}

#[tokio::test]
async fn stop_is_idempotent() {
    let node = Node::primary("a").await;
    let JobEnd::Stopped(first) = node.run(Job::Stop(fast_stop())).await else { panic!() };
    assert_eq!(node.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(first));
}

#[tokio::test]
async fn a_restart_brings_new_parameters_into_force() {
    let node = Node::primary("a").await;
    let before = node.pid();
    let mut config = node.config.clone();
    config.parameters.insert("max_connections".into(), 60.into());
    node.postgres.configurator().reconfigure(config, false).await;
    let facts = node
        .until("the server says a restart is pending", |facts| facts.pending_restart.contains_key("max_connections"))
        .await;
    let waiting = &facts.pending_restart["max_connections"];
    assert_eq!((waiting.old.as_str(), waiting.new.as_str()), ("50", "60"));
    assert_eq!(facts.pending_restart.len(), 1);
    assert_eq!(node.run(Job::Restart { timeout: None }).await, JobEnd::Done);
    assert_ne!(node.pid(), before);
    assert_eq!(node.sql("SHOW max_connections").await.as_deref(), Some("60"));
    let facts = node.probe().await;
    assert!(facts.pending_restart.is_empty());
    assert_eq!((facts.state, facts.role), (State::Running, Role::Primary));
}

#[tokio::test]
async fn a_restart_does_not_wait_for_the_archive() {
    let node = Node::primary_with("a", |config, _| {
        archive_by(config, "sleep 1000");
    })
    .await;
    node.sql("CREATE TABLE t (x text)").await;
    assert_eq!(node.run(Job::Restart { timeout: None }).await, JobEnd::Done);
    assert!(!node.log().contains("automatic recovery"), "the shutdown checkpoint was written: {}", node.log());
    assert_eq!(node.sql("SELECT count(*) FROM t").await.as_deref(), Some("0"));
}

#[tokio::test]
async fn a_restart_runs_a_checkpoint_first_unless_its_caller_has() {
    let node = Node::primary_with("a", |config, _| {
        config.parameters.insert("log_statement".into(), "all".into());
    })
    .await;
    let checkpoints = || node.log().matches("statement: CHECKPOINT").count();
    let (restart, before) = (Job::Restart { timeout: None }, checkpoints());
    assert_eq!(node.run(restart.clone()).await, JobEnd::Done);
    assert_eq!(checkpoints(), before + 1, "{}", node.log());
    let handle = JobHandle::new(State::Restarting).after_checkpoint();
    assert_eq!(node.postgres.run(restart, handle).await, JobEnd::Done);
    assert_eq!(checkpoints(), before + 1);
}

#[tokio::test]
async fn the_checkpoint_is_repeated_after_writes_and_a_paused_standby_is_not_awaited() {
    let node = Node::primary_with("a", |config, _| {
        config.parameters.insert("log_statement".into(), "all".into());
    })
    .await;
    let standby = Node::standby_of(&node, "b").await;
    standby.replays_all_of(&node).await;
    standby.sql("SELECT pg_wal_replay_pause()").await;
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 50000) AS n").await;
    let checkpoints = || node.log().matches("statement: CHECKPOINT").count();
    let replay_checks = || node.log().matches("pg_current_wal_lsn() - replay_lsn)").count();
    let before = checkpoints();
    let mut preparation = std::pin::pin!(node.postgres.prepare_stop(None, async {}));
    // It is suspended after its first checkpoint, until it is polled again.
    std::future::poll_fn(|context| match replay_checks() {
        0 => preparation.as_mut().poll(context),
        _ => std::task::Poll::Ready(()),
    })
    .await;
    node.sql("UPDATE t SET n = 0 WHERE n < 1000").await;
    preparation.await;
    assert!((2..=4).contains(&(checkpoints() - before)) && (2..10).contains(&replay_checks()), "{}", node.log());
}

/// The agent's exit is imitated by dropping its runtime.
#[test]
fn an_archive_command_that_the_agent_runs_ends_with_the_agent() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let sleeper = |node: &Node| std::fs::read_to_string(node.dir().join("pid")).ok()?.trim().parse::<i32>().ok();
    let node = runtime().block_on(async {
        let node = Node::primary_with("a", |config, dir| {
            // Only the agent passes an absolute path.
            let command = format!("case %p in /*) sleep 100 & echo $! > {}/pid; wait;; esac; false", dir.display());
            config
                .parameters
                .extend([("archive_mode".into(), "on".into()), ("archive_command".into(), command.into())]);
        })
        .await;
        node.sql("CREATE TABLE t (); SELECT pg_switch_wal()").await;
        assert!(matches!(node.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(Some(_))));
        let standby = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
        assert_eq!(node.run(standby).await, JobEnd::Done);
        node.until("the command hangs", |_| sleeper(&node).is_some()).await;
        node
    });
    let has_exited = || tamada_process::table::title(sleeper(&node).unwrap()).is_empty().then_some(());
    runtime().block_on(wait_until_async(TIMEOUT, "the command's child exits", async || has_exited()));
}

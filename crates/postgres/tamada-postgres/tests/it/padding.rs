//! Copies of a segment that differ after its switch record.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tamada_model::*;
use tamada_postgres::Recheck;
use tamada_testing::{poll_for_async, timed_out};

use crate::node::{Node, PROMOTE, TIMEOUT, fast_stop, signal};
use crate::restore::{pgbackrest, use_repository};
use crate::rewind::compared;

const SEGMENT_SIZE: u64 = 1 << 20;

/// A segment that has ended with a switch record.
struct Switched {
    name: String,
    /// The offset after that record.
    padding: u64,
}

impl Switched {
    async fn on(primary: &Node) -> Self {
        primary.sql("SELECT pg_logical_emit_message(true, 'test', '')").await;
        let end = primary.sql("SELECT pg_switch_wal()").await.unwrap();
        let name = primary.sql(&format!("SELECT pg_walfile_name('{end}')")).await.unwrap();
        Self { name, padding: Lsn::parse(&end).unwrap().bytes() % SEGMENT_SIZE }
    }

    fn file(&self, node: &Node) -> PathBuf {
        node.config.data_dir.join("pg_wal").join(&self.name)
    }

    fn status(&self, node: &Node, status: &str) -> PathBuf {
        node.config.data_dir.join(format!("pg_wal/archive_status/{}.{status}", self.name))
    }

    fn fill_padding(&self, file: &Path, byte: u8) {
        let bytes = vec![byte; (SEGMENT_SIZE - self.padding) as usize];
        fs::File::options().write(true).open(file).unwrap().write_all_at(&bytes, self.padding).unwrap();
    }

    async fn is_done_on(&self, node: &Node) {
        node.until("the segment is marked as archived", |_| self.status(node, "done").exists()).await;
    }

    /// Stores a changed copy in one repository.
    fn push(&self, node: &Node, repository: &str, change: impl FnOnce(&Path)) {
        let (dir, copy) = (node.dir().display(), node.dir().join(&self.name));
        fs::copy(self.file(node), &copy).unwrap();
        change(&copy);
        let options = [format!("--repo1-path={dir}/{repository}"), format!("--lock-path={dir}/lock")];
        let mut push = Command::new("pgbackrest");
        push.args(["--no-config", "--stanza=test", "--log-level-file=off", "archive-push"]).args(options).arg(copy);
        let output = push.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[tokio::test]
async fn old_bytes_after_a_switch_record_are_no_fork_and_a_changed_record_is_one() {
    let a = Node::primary("a").await;
    let (b, c) = (Node::standby_of(&a, "b").await, Node::standby_of(&a, "c").await);
    // It would log the running transactions, and the standbys would no longer end with the switch record.
    let writer = a.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'").await;
    let writer = writer.unwrap().parse().unwrap();
    signal(writer, libc::SIGSTOP);
    let segment = Switched::on(&a).await;
    for standby in [&b, &c] {
        segment.is_done_on(standby).await;
        standby.stop_streaming().await;
    }
    signal(writer, libc::SIGCONT);
    assert_eq!(b.run(PROMOTE).await, JobEnd::Done);
    for (ours, theirs) in [(7, 0), (0, 7), (7, 9)] {
        [(&c, ours), (&b, theirs)].into_iter().for_each(|(node, byte)| segment.fill_padding(&segment.file(node), byte));
        assert_eq!(compared(&c, &b).await.common_timeline, CommonTimeline::Same, "{ours} {theirs}");
    }
    segment.fill_padding(&segment.file(&b), 0);
    let mut bytes = fs::read(segment.file(&b)).unwrap();
    let before_switch = bytes.iter().rposition(|byte| *byte != 0).unwrap() - 40;
    bytes[before_switch] ^= 1;
    fs::write(segment.file(&b), bytes).unwrap();
    assert_eq!(compared(&c, &b).await.common_timeline, CommonTimeline::Other(Timeline::FIRST));
}

/// A primary whose `archive_command` fails while the file `held` exists. `options` are further ones of pgBackRest.
async fn archiving(options: &str) -> Node {
    let node = Node::primary_with("a", |config, dir| {
        use_repository(config, dir, &dir.join("repo"));
        let file = config.pgbackrest.as_ref().unwrap().config.as_ref().unwrap();
        let options = options.replace("DIR", &dir.to_string_lossy());
        fs::write(file, fs::read_to_string(file).unwrap().replace("[test]", &format!("{options}\n[test]"))).unwrap();
        let command = format!("test ! -e ../held && {}", config.parameters["archive_command"].as_str().unwrap());
        config.parameters.insert("archive_command".into(), command.into());
    })
    .await;
    pgbackrest(&node, "stanza-create");
    pgbackrest(&node, "check");
    node
}

/// The archiver refuses to go on at a segment, after `prepare` has stored other copies of it.
async fn refused(node: &Node, prepare: impl FnOnce(&Switched)) -> Switched {
    fs::write(node.dir().join("held"), "").unwrap();
    let segment = Switched::on(node).await;
    prepare(&segment);
    fs::remove_file(node.dir().join("held")).unwrap();
    Switched::on(node).await;
    if poll_for_async(TIMEOUT, async || node.log().find("archive command failed with exit code 45")).await.is_none() {
        timed_out(TIMEOUT, &format!("the archive command fails:\n{}", node.log()));
    }
    segment
}

async fn mixed_timelines(node: &Node) -> Vec<Timeline> {
    node.probe().await;
    let check = node.postgres.pgbackrest().check_repository(None, None, Recheck::All, tamada_os::clock::now().wall);
    check.await.unwrap().mixed_timelines
}

/// `repositories` have the segment with these bytes after its records, and the primary has it with `local`.
async fn heals(options: &str, repositories: &[(&str, u8)], local: u8) -> (Node, Switched) {
    let a = archiving(options).await;
    let segment = refused(&a, |segment| {
        for (repository, byte) in repositories {
            segment.push(&a, repository, |copy| segment.fill_padding(copy, *byte));
        }
        segment.fill_padding(&segment.file(&a), local);
    })
    .await;
    assert_eq!(mixed_timelines(&a).await, []);
    let is_zeroed = || fs::read(segment.file(&a)).unwrap().last() == Some(&0);
    let is_refused = repositories.iter().any(|(_, byte)| *byte != 0);
    a.until("the agent has acted", |_| is_zeroed() && (!is_refused || segment.status(&a, "done").exists())).await;
    Switched::on(&a).await.is_done_on(&a).await;
    assert!(segment.status(&a, "done").exists());
    (a, segment)
}

#[tokio::test]
async fn an_archiver_goes_on_that_is_stuck_at_old_bytes_in_the_repository() {
    heals("", &[("repo", 7)], 0).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn an_archiver_goes_on_that_is_stuck_at_old_bytes_in_pg_wal() {
    heals("", &[("repo", 0)], 7).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn an_asynchronous_archiver_goes_on_although_each_repository_has_other_old_bytes() {
    heals("archive-async=y\nrepo2-path=DIR/offsite", &[("repo", 7), ("offsite", 8)], 9).await;
}

#[tokio::test]
#[ignore = "make test-all"]
async fn a_second_repository_gets_the_segment_that_the_first_refuses() {
    let (a, segment) = heals("repo2-path=DIR/offsite", &[("repo", 7)], 0).await;
    let mut find = Command::new("find");
    let found = find.arg(a.dir().join("offsite")).args(["-name", &format!("{}-*", segment.name)]).output().unwrap();
    assert!(!found.stdout.is_empty());
}

/// The agent runs `archive_command` for a former primary. The first segment differs in a record, and the second after them.
#[tokio::test]
async fn kept_wal_counts_as_archived_only_if_the_repository_has_its_records() {
    let a = archiving("").await;
    let change_record =
        |copy: &Path| fs::File::options().write(true).open(copy).unwrap().write_all_at(b"x", 66).unwrap();
    let forked = refused(&a, |segment| segment.push(&a, "repo", change_record)).await;
    let padded = Switched::on(&a).await;
    padded.push(&a, "repo", |copy| padded.fill_padding(copy, 7));
    assert_eq!(mixed_timelines(&a).await, [Timeline::FIRST]);

    assert!(matches!(a.run(Job::Stop(fast_stop())).await, JobEnd::Stopped(_)));
    let start = Job::StartStandby { upstream: Upstream::None, role: Role::Replica, timeout: None };
    assert_eq!(a.run(start).await, JobEnd::Done);
    let kept = tamada_postgres::kept_wal_directories(&a.config).remove(0);
    a.until("the second segment is given up", |_| !kept.join(&padded.name).exists()).await;
    assert!(kept.join(&forked.name).exists());
}

/// PostgreSQL offers such a segment to the archive at a restartpoint with `archive_mode=always`, or after a promotion.
#[tokio::test]
#[ignore = "make test-all"]
async fn a_standby_without_a_backup_section_zeroes_a_segment_whose_stream_broke() {
    let archives = |config: &mut PostgresConfig, _: &Path| {
        config.parameters.extend([("archive_mode".into(), "always".into()), ("archive_command".into(), "true".into())]);
    };
    let a = Node::primary_with("a", archives).await;
    let b = Node::standby_with(&a, "b", archives).await;
    let segment = Switched::on(&a).await;
    segment.is_done_on(&b).await;
    segment.fill_padding(&segment.file(&b), 7);
    fs::remove_file(segment.status(&b, "done")).unwrap();
    b.until("the copies are equal", |_| fs::read(segment.file(&a)).unwrap() == fs::read(segment.file(&b)).unwrap())
        .await;
}

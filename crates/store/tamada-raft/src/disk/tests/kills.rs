//! Kills a writing process with SIGKILL at random moments.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use super::super::Disk;
use super::super::testing::Scratch;
use super::{Progress, stored};

const ROUNDS: usize = 12;
/// The environment variable that gives the child its data directory.
const FOLDER: &str = "TAMADA_TEST_WRITES_TO";

#[tokio::test]
async fn acknowledged_writes_survive_sigkill() {
    let scratch = Scratch::new();
    let mut confirmed = Progress::default();
    for _ in 0..ROUNDS {
        confirmed = killed_while_writing(scratch.path(), confirmed);
        let disk = Disk::open(scratch.path()).unwrap();
        let found = Progress::found(&stored(&disk));
        assert!(found.is_not_behind(confirmed), "{found:?} is behind {confirmed:?}");
        disk.close().await;
    }
    assert!(confirmed.next > 0);
}

/// Returns the last progress that the child reported.
fn killed_while_writing(folder: &Path, mut confirmed: Progress) -> Progress {
    let mut child = writer(folder);
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    for _ in 0..fastrand::u32(1..40) {
        confirmed = next_progress(&mut stdout).expect("the child writes until it is killed");
    }
    let moment = Instant::now() + Duration::from_micros(fastrand::u64(..4_000));
    while Instant::now() < moment {
        std::hint::spin_loop();
    }
    child.kill().unwrap();
    while let Some(progress) = next_progress(&mut stdout) {
        confirmed = progress;
    }
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    confirmed
}

fn writer(folder: &Path) -> Child {
    let mut this = Command::new(std::env::current_exe().unwrap());
    this.args(["--exact", "disk::tests::kills::the_child_that_writes", "--nocapture"]);
    this.env(FOLDER, folder).stdout(Stdio::piped()).spawn().unwrap()
}

/// Skips the output of the test harness and an incomplete last line.
fn next_progress(stdout: &mut BufReader<ChildStdout>) -> Option<Progress> {
    loop {
        let mut line = String::new();
        if stdout.read_line(&mut line).unwrap() == 0 {
            return None;
        }
        let Some(numbers) = line.strip_suffix(" confirmed\n") else { continue };
        let numbers: Vec<u64> = numbers.split(' ').map(|number| number.parse().unwrap()).collect();
        let [next, vote, snapshot] = numbers[..] else { panic!("{line}") };
        return Some(Progress { next, vote, snapshot });
    }
}

/// The child process of the test above. It does nothing unless its environment variable is set.
#[tokio::test]
async fn the_child_that_writes() {
    let Some(folder) = std::env::var_os(FOLDER) else { return };
    let disk = Disk::open(Path::new(&folder)).unwrap();
    let mut progress = Progress::found(&stored(&disk));
    let mut out = fs::File::options().write(true).open("/dev/stdout").unwrap();
    loop {
        let (next, changes) = progress.step(fastrand::u64(..));
        disk.save(changes).await.unwrap();
        progress = next;
        let Progress { next, vote, snapshot } = progress;
        writeln!(out, "{next} {vote} {snapshot} confirmed").unwrap();
    }
}

//! Runs the commands against a real etcd and scripted members.
//!
//! Each file under `tests/cases` is one text case (see the README there). Those in `patronictl` were recorded from
//! Patroni 4.1.5 and must match byte for byte. Those in `tamada` show deliberate differences; `UPDATE_CASES=1 cargo
//! test -p tamada-ctl` rewrites them, for review as a diff.

mod case;
mod etcd;
mod mask;
mod member;
mod outage;
mod runner;

use std::fs;
use std::path::{Path, PathBuf};

use etcd::Etcd;

#[test]
fn output_matches_patronictl() {
    let failed = run_all(&Etcd::start(), "patronictl", Recording::Fixed);
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

#[test]
fn deliberate_differences_from_patronictl() {
    let recording = if std::env::var_os("UPDATE_CASES").is_some() { Recording::Updated } else { Recording::Fixed };
    let etcd = Etcd::start();
    let failed = std::thread::scope(|scope| {
        // These mostly wait, as do some of the cases.
        scope.spawn(|| outage::pitr_follows_on(&etcd));
        scope.spawn(|| outage::upgrade_follows_on(&etcd));
        scope.spawn(|| outage::no_name_is_guessed(&etcd));
        run_all(&etcd, "tamada", recording)
    });
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Recording {
    Fixed,
    Updated,
}

/// Runs the cases of one directory concurrently, and returns a diff for each that failed.
fn run_all(etcd: &Etcd, directory: &str, recording: Recording) -> Vec<String> {
    let cases = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases").join(directory));
    assert!(!cases.is_empty(), "no cases in {directory}");
    std::thread::scope(|scope| {
        // As much as the program's main thread has. Unoptimized, the dispatch of the commands alone takes 1 MB.
        let thread = || std::thread::Builder::new().stack_size(8 << 20);
        let start = |file| thread().spawn_scoped(scope, move || check(etcd, file, recording)).expect("a thread starts");
        let running: Vec<_> = cases.iter().map(|file| start(file.as_path())).collect();
        running.into_iter().filter_map(|case| case.join().expect("a case does not panic")).collect()
    })
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the case directory exists");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable directory").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files
}

fn check(etcd: &Etcd, file: &Path, recording: Recording) -> Option<String> {
    let mut expected = fs::read_to_string(file).expect("a case is UTF-8");
    let name = file.file_stem().expect("a file with a name").to_string_lossy();
    let mut actual = runner::run_case(etcd, &name, &expected);
    if file.parent().is_some_and(|directory| directory.ends_with("patronictl")) {
        actual = without_usage_text(&without_address_requests(&without_additions(&actual)));
        expected = without_usage_text(&expected);
    }
    if actual == expected {
        return None;
    }
    if recording == Recording::Updated {
        fs::write(file, actual).expect("the case is writable");
        return None;
    }
    let difference = similar::TextDiff::from_lines(&expected, &actual);
    Some(difference.unified_diff().context_radius(6).header(&file.display().to_string(), "what happened").to_string())
}

/// Usage errors are worded by clap, so only their exit code is compared; `tamada/usage.txt` covers the wording.
fn without_usage_text(transcript: &str) -> String {
    let mut lines: Vec<&str> = Vec::new();
    for line in transcript.split_inclusive('\n') {
        while line == "= 2\n" && lines.pop_if(|last| last.starts_with('!')).is_some() {}
        lines.push(line);
    }
    lines.concat()
}

/// Before a switchover or failover, patronictl does not request the members' virtual IPs.
fn without_address_requests(transcript: &str) -> String {
    let mut changes_leader = false;
    let is_kept = |line: &&str| {
        if line.starts_with("$ ") {
            changes_leader = line.starts_with("$ switchover") || line.starts_with("$ failover");
        }
        !(changes_leader && line.starts_with("> GET /patroni"))
    };
    transcript.split_inclusive('\n').filter(is_kept).collect()
}

/// patronictl prints no warnings or hints, and records no last valid values. The cases in `tamada` cover them.
fn without_additions(output: &str) -> String {
    let without_record = |line: &str| match line.split_once(r#","last_valid_values":{"#) {
        Some((before, record)) => format!("{before}{}", record.split_once('}').map_or("", |(_, after)| after)),
        None => line.to_owned(),
    };
    output
        .split_inclusive('\n')
        .filter(|line| !line.starts_with("! Warning: ") && !line.starts_with("! Hint: "))
        .map(without_record)
        .collect()
}

//! Runs the text cases: an input, a `----` line, and the expected output.
//!
//! Each file in `cases/` covers one topic. Its cases describe a cluster and expect the decision of one HA cycle. The
//! files in `cases/scenarios/` drive the whole agent: a first block sets up the cluster, and each following block
//! starts with `then` and continues from there. Blocks are separated by an empty line, and lines that start with `#`
//! are comments. `scenario/random.rs` generates random scenarios.
//!
//! `TAMADA_REWRITE_CASES=1 cargo test -p tamada-core cases` rewrites the expected output. Review the diff.

#![expect(clippy::disallowed_methods, reason = "the test runner reads the case files and the environment")]

pub mod fixture;
pub mod parse;
mod parse_postgres;
pub mod pitr;
mod query;
mod render;
mod scenario;
mod tokens;
pub mod upgrade;

use std::path::{Path, PathBuf};

use tamada_model::{Code, Severity};

use fixture::Fixture;
use scenario::Scenario;

const SEPARATOR: &str = "----";

#[test]
fn decision_cases() {
    check("src/cases", |blocks| {
        blocks.iter().map(|block| block.with_output(&run_decision_case(&block.input()))).collect()
    });
}

#[test]
fn scenario_cases() {
    check("src/cases/scenarios", |blocks| {
        let mut scenario: Option<Scenario> = None;
        let mut outputs = Vec::new();
        for block in blocks {
            let question = block.input();
            let lines = match &mut scenario {
                Some(scenario) if question.first().is_some_and(|line| line.starts_with("then ")) => {
                    scenario.resume(&question)
                }
                Some(_) | None => scenario.insert(Scenario::new()).begin(&question),
            };
            outputs.push(block.with_output(&lines));
        }
        outputs
    });
}

/// A text case of this crate or of `tamadactl` produces each code that is a warning.
#[test]
fn every_code_has_a_case() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: PathBuf| std::fs::read_to_string(path).expect("a file of the repository");
    let folders = ["src/cases", "src/cases/scenarios", "../../commands/tamada-ctl/tests/cases/tamada"];
    let cases: String = folders.iter().flat_map(|folder| files(&root.join(folder))).map(read).collect();
    let is_produced =
        |code: &Code| [format!("[{code}]"), format!(": {code}\n")].iter().any(|text| cases.contains(text));
    // The REST server's own test produces `agent-stalled`.
    let needs_case = |code: &Code| code.severity() >= Severity::Warning && *code != Code::AgentStalled;
    let codes = Code::DIAGNOSES.iter().copied();
    assert_eq!(codes.filter(|code| needs_case(code) && !is_produced(code)).collect::<Vec<_>>(), [], "in no case");
}

/// A member with the data of a former major version may return during any later operation.
#[test]
fn no_agent_exits_because_it_has_missed_an_upgrade() {
    let recoveries =
        ["archiving", "stopping", "restoring", "at target", "confirmed", "promoting", "completed", "failed"];
    let recoveries = recoveries.iter().chain(&["aborted"]).map(|phase| format!("pitr: a {phase}"));
    let upgrades = ["checking", "checked", "stopping", "upgrading", "linking", "aborted", "committed", "starting"];
    let later = ["finishing", "completed", "finalized", "stopping for rollback", "rolling back", "rolled back"];
    let upgrades = upgrades.iter().chain(&later).map(|phase| format!("upgrade: {phase}"));
    let missed = tamada_model::SystemId::parse("7000000000000000009").expect("a system ID");
    for operation in recoveries.chain(upgrades) {
        for me in ["me d: down", "me d: standby", "me d: primary", "me d: down unfinished restore", "me b: down"] {
            for line in ["leader: a", "leader: none", "settings: paused"] {
                let mut fixture = Fixture::default();
                [me, "member a: primary", line, "upgrade: finalized", &operation]
                    .iter()
                    .for_each(|it| fixture.apply(it));
                fixture.cluster.upgrade.as_mut().expect("it was set").value.retired.push(missed);
                let tamada_model::DataDir::DataDirInfo(present) = &mut fixture.facts.data else { panic!("no data") };
                present.system_id = Some(missed);
                let output = fixture.run().join("\n");
                let is_wrong =
                    ["Exit", "ForeignSystemId", "Acquire", "action: start"].iter().any(|it| output.contains(it));
                assert!(!is_wrong, "{me}; {line}; {operation}:\n{output}");
            }
        }
    }
}

fn run_decision_case(question: &[&str]) -> Vec<String> {
    let mut fixture = Fixture::default();
    question.iter().for_each(|line| fixture.apply(line));
    fixture.run()
}

/// One block of a case file.
struct Block(String);

impl Block {
    fn is_case(&self) -> bool {
        self.0.lines().any(|line| line == SEPARATOR)
    }

    /// The lines above the separator, without comments.
    fn input(&self) -> Vec<&str> {
        self.0.lines().take_while(|line| *line != SEPARATOR).filter(|line| !line.starts_with('#')).collect()
    }

    fn with_output(&self, answer: &[String]) -> Block {
        let above: Vec<&str> = self.0.lines().take_while(|line| *line != SEPARATOR).collect();
        Block(format!("{}\n{SEPARATOR}\n{}", above.join("\n"), answer.join("\n")).trim_end().to_owned())
    }
}

fn update_mode() -> bool {
    std::env::var_os("TAMADA_REWRITE_CASES").is_some()
}

/// Runs the cases of every file in a folder, and compares their output with the expected output.
fn check(folder: &str, answer: impl Fn(&[&Block]) -> Vec<Block>) {
    let update_mode = update_mode();
    let mut differences = String::new();
    for path in files(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)) {
        let text = std::fs::read_to_string(&path).expect("the folder has just listed it");
        let blocks: Vec<Block> = text.split("\n\n").map(|block| Block(block.trim_end().to_owned())).collect();
        let cases: Vec<&Block> = blocks.iter().filter(|block| block.is_case()).collect();
        let mut answers = answer(&cases).into_iter();
        let fresh: Vec<Block> = blocks
            .iter()
            .map(|block| match block.is_case() {
                true => answers.next().expect("one answer for each question"),
                false => Block(block.0.clone()),
            })
            .collect();
        if update_mode {
            let texts: Vec<&str> = fresh.iter().map(|block| block.0.as_str()).collect();
            std::fs::write(&path, texts.join("\n\n") + "\n").expect("a case file can be written");
        }
        for (old, new) in blocks.iter().zip(&fresh).filter(|(old, new)| old.0 != new.0) {
            differences += &format!("\n{}\nexpected:\n{}\n\nfound:\n{}\n", path.display(), old.0, new.0);
        }
    }
    assert!(update_mode || differences.is_empty(), "{differences}");
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let listed = std::fs::read_dir(folder).expect("the folder of cases");
    let mut files: Vec<PathBuf> = listed.filter_map(|entry| entry.ok().map(|entry| entry.path())).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files
}

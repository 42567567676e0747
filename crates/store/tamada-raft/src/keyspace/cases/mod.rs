//! Runs the text cases of the keyspace.
//!
//! Each block of a case file starts with an empty store. A line above `----` is a log entry or a query (`read`,
//! `watch`, `leases`, `store`). The lines below it are the expected output. An empty line separates blocks.
//!
//! `TAMADA_REWRITE_CASES=1 cargo test -p tamada-raft cases` rewrites the expected output; review the diff.

mod parse;
mod show;

use std::path::{Path, PathBuf};

use super::Keyspace;
use parse::Line;

const BAR: &str = "----";

#[test]
fn text_cases() {
    let mut differences = String::new();
    for path in files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/keyspace/cases")) {
        let text = std::fs::read_to_string(&path).expect("the directory has just listed it");
        let fresh: Vec<String> = text.trim_end().split("\n\n").map(run_block).collect();
        let fresh = fresh.join("\n\n") + "\n";
        if rewrites() {
            std::fs::write(&path, &fresh).expect("a case file can be written");
        } else if let Some((expected, found)) = text.split("\n\n").zip(fresh.split("\n\n")).find(|(a, b)| a != b) {
            differences += &format!("\n{}\nexpected:\n{expected}\n\nfound:\n{found}\n", path.display());
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

/// Returns the block with its actual output. A block without `----` is a comment.
fn run_block(block: &str) -> String {
    let Some((log, _)) = block.split_once(BAR) else { return block.to_owned() };
    let mut fixture = Fixture::default();
    let lines = log.lines().filter(|line| !line.starts_with('#'));
    let output: Vec<String> = lines.flat_map(|line| fixture.run_line(line)).collect();
    format!("{log}{BAR}\n{}", output.join("\n")).trim_end().to_owned()
}

#[derive(Default)]
struct Fixture {
    space: Keyspace,
    index: u64,
}

impl Fixture {
    fn run_line(&mut self, line: &str) -> Vec<String> {
        match parse::line(line) {
            Line::Entry(command) => {
                self.index += 1;
                show::applied(self.index, &self.space.apply(self.index, &command))
            }
            Line::Read(range) => vec![show::read(&self.space.range(&range))],
            Line::Watch(keys, from) => show::watched(&self.space.changes_since(&keys, from)),
            Line::Leases => self.space.leases().map(|lease| show::lease(&lease)).collect(),
            Line::Store => vec![show::store(&self.space)],
        }
    }
}

fn rewrites() -> bool {
    std::env::var_os("TAMADA_REWRITE_CASES").is_some()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let listed = std::fs::read_dir(directory).expect("the directory of cases");
    let mut files: Vec<PathBuf> = listed.filter_map(|entry| entry.ok().map(|entry| entry.path())).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    assert!(!files.is_empty(), "there are cases");
    files
}

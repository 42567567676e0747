//! What can be checked is not asked for: the habits of this repository that neither compiler nor clippy can see.
//!
//! Each check is a function from the files' text to complaints, so that its tests can show it a tree that breaks the
//! rule. They read text, not syntax: a little less exact than a parser, and instant to build.

mod cases;
mod dependencies;
mod docs;
mod lints;
mod purity;
mod size;
mod source;
mod tree;
mod words;

use std::fmt;
use std::path::Path;
use std::process::ExitCode;

use tree::Tree;

/// One breach of one rule, with its place.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Violation {
    path: String,
    /// Counted from 1; 0 where the whole file is meant.
    line: usize,
    message: String,
}

impl Violation {
    fn at(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into() }
    }

    fn about(path: &str, message: impl Into<String>) -> Self {
        Self::at(path, 0, message)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

type Check = fn(&Tree) -> Vec<Violation>;

const CHECKS: [Check; 7] =
    [dependencies::check, purity::check, words::check, size::check, lints::check, docs::check, cases::check];

pub fn run(root: &Path) -> ExitCode {
    let tree = match Tree::read(root) {
        Ok(tree) => tree,
        Err(error) => {
            eprintln!("tidy could not read the checkout: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut violations: Vec<Violation> = CHECKS.iter().flat_map(|check| check(&tree)).collect();
    violations.sort();
    violations.iter().for_each(|violation| println!("{violation}"));
    match violations.len() {
        0 => {
            println!("tidy: {} files, nothing to complain about", tree.len());
            ExitCode::SUCCESS
        }
        many => {
            println!("tidy: {many} to mend");
            ExitCode::FAILURE
        }
    }
}

/// For the checks' own tests: what they say about a tree of the given files.
#[cfg(test)]
fn violations(check: Check, files: &[(&str, &str)]) -> Vec<String> {
    check(&Tree::of(files)).iter().map(Violation::to_string).collect()
}

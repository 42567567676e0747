//! Checks the repository's rules that neither the compiler nor clippy can check.
//!
//! Each check is a function from the files to violations, so that its tests can give it a tree that breaks the rule.
//! No check parses Rust: a rule that needs the syntax belongs in a `clippy.toml` or in `[workspace.lints]`.

mod cases;
mod commands;
mod dependencies;
mod docs;
mod figures;
mod lines;
mod lints;
mod manual;
mod sentences;
mod tree;

use std::path::Path;
use std::process::ExitCode;
use std::{fmt, io};

use tree::Tree;

const ARCHITECTURE: &str = "docs/design/architecture.md";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Violation {
    path: String,
    /// Counted from 1; 0 for a violation by the whole file.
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

const CHECKS: &[Check] = &[lines::check, lints::check, docs::check, cases::check, sentences::check, commands::check];

pub fn run(root: &Path) -> ExitCode {
    match check_all(root) {
        Ok(violations) if violations.is_empty() => {
            println!("tidy: no violations");
            return ExitCode::SUCCESS;
        }
        Ok(violations) => {
            violations.iter().for_each(|violation| println!("{violation}"));
            println!("tidy: {} violations", violations.len());
        }
        Err(error) => eprintln!("tidy could not read the checkout: {error}"),
    }
    ExitCode::FAILURE
}

fn check_all(root: &Path) -> io::Result<Vec<Violation>> {
    let tree = Tree::read(root)?;
    println!("{}", figures::table(&tree));
    println!("{}", manual::table(&tree));
    let mut violations = dependencies::check(&tree, &dependencies::metadata(root)?);
    violations.extend(CHECKS.iter().flat_map(|check| check(&tree)));
    violations.sort();
    Ok(violations)
}

/// Runs a check on a tree of the given paths and contents.
#[cfg(test)]
fn violations(check: Check, files: &[(&str, &str)]) -> Vec<String> {
    check(&Tree::of(files)).iter().map(Violation::to_string).collect()
}

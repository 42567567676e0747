//! Checks that a test reads every text case of the core.
//!
//! A case counts as read if a Rust file of the core names it, or lists the whole directory (the file contains both
//! `read_dir` and `cases`).

use super::Violation;
use super::tree::Tree;

const CORE: &str = "crates/decide/tamada-core/";
const CASES: &str = "crates/decide/tamada-core/src/cases/";

pub fn check(tree: &Tree) -> Vec<Violation> {
    let readers: Vec<&str> = tree.files(CORE, ".rs").map(|(_, text)| text).collect();
    if readers.iter().any(|text| text.contains("read_dir") && text.contains("cases")) {
        return Vec::new();
    }
    tree.files(CASES, ".txt")
        .filter(|(path, _)| !readers.iter().any(|text| names(text, &path[CASES.len()..])))
        .map(|(path, _)| Violation::about(path, "no test reads this case"))
        .collect()
}

/// Whether the text contains `cases/x.txt` or `"x.txt"`.
fn names(text: &str, file: &str) -> bool {
    text.contains(&format!("cases/{file}")) || text.contains(&format!("\"{file}\""))
}

#[cfg(test)]
mod tests {
    use super::super::violations;
    use super::*;

    const CASE: (&str, &str) = ("crates/decide/tamada-core/src/cases/race.txt", "# a case");

    #[test]
    fn a_case_that_nobody_reads_is_dead() {
        assert_eq!(violations(check, &[CASE]).len(), 1);
        let other = ("crates/decide/tamada-core/src/cases.rs", "include_str!(\"cases/embrace.txt\")");
        assert_eq!(violations(check, &[CASE, other]).len(), 1);
    }

    #[test]
    fn named_or_listed_it_lives() {
        for reader in ["include_str!(\"cases/race.txt\")", "check(\"race.txt\")", "fs::read_dir(\"src/cases\")"] {
            assert!(
                violations(check, &[CASE, ("crates/decide/tamada-core/src/lib.rs", reader)]).is_empty(),
                "{reader}"
            );
        }
    }

    #[test]
    fn no_folder_no_complaint() {
        assert!(violations(check, &[]).is_empty());
    }
}

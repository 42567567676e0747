//! Checks the `clippy.toml` files. Clippy reads only the nearest one, so the core's must repeat every entry of the
//! root's. Every entry must have a reason, which clippy shows in its error.

use super::Violation;
use super::tree::Tree;

const ROOT: &str = "clippy.toml";
const CORE: &str = "crates/decide/tamada-core/clippy.toml";

pub fn check(tree: &Tree) -> Vec<Violation> {
    let mut violations = Vec::new();
    for path in [ROOT, CORE] {
        match tree.text(path) {
            None => violations.push(Violation::about(path, "is missing")),
            Some(text) => violations.extend(without_reason(path, text)),
        }
    }
    let (root, core) = (tree.text(ROOT).unwrap_or_default(), tree.text(CORE).unwrap_or_default());
    let missing = entries(root).filter(|(_, entry)| !entries(core).any(|(_, other)| other == *entry));
    violations.extend(missing.map(|(_, entry)| Violation::about(CORE, format!("lacks the root's entry {entry}"))));
    violations
}

fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().filter_map(|(number, line)| {
        let (_, rest) = line.split_once("path = \"")?;
        Some((number + 1, rest.split('"').next()?))
    })
}

fn without_reason(path: &str, text: &str) -> Vec<Violation> {
    let lines: Vec<&str> = text.lines().collect();
    entries(text)
        .filter(|(line, _)| !lines[line - 1].contains("reason = \""))
        .map(|(line, entry)| Violation::at(path, line, format!("{entry} is disallowed without a reason")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::violations;
    use super::*;

    const A: &str = "disallowed-types = [\n  { path = \"a::A\", reason = \"because\" },\n]";

    #[test]
    fn the_core_repeats_the_root() {
        assert!(violations(check, &[(ROOT, A), (CORE, A)]).is_empty());
        assert_eq!(violations(check, &[(ROOT, A), (CORE, "")]).len(), 1);
        assert_eq!(violations(check, &[]).len(), 2);
    }

    #[test]
    fn every_entry_has_its_reason() {
        let bare = "disallowed-types = [\n  { path = \"a::A\" },\n]";
        let found = violations(check, &[(ROOT, bare), (CORE, A)]);
        assert_eq!(found, ["clippy.toml:2: a::A is disallowed without a reason"]);
    }
}

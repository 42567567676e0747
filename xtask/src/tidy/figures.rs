//! The size of each crate and its ignored tests, so that a change which moves either is seen.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::tree::Tree;

/// No package contains these.
const FOR_DEVELOPMENT: [&str; 3] = ["tamada-fuzz", "tamada-sim", "tamada-testing"];
const TEST_ONLY: &str = "#[cfg(test)]";

#[derive(Default)]
struct Figures {
    shipped_lines: usize,
    /// A mark in a macro stands for several tests.
    ignore_marks: usize,
}

pub fn table(tree: &Tree) -> String {
    let is_shipped = shipped_files(tree);
    let mut crates: BTreeMap<&str, Figures> = BTreeMap::new();
    for (path, text) in tree.files("crates/", ".rs") {
        let [_, _, name, _, ..] = path.split('/').collect::<Vec<_>>()[..] else { continue };
        let figures = crates.entry(name).or_default();
        figures.ignore_marks += text.lines().filter(|line| line.trim_start().starts_with("#[ignore")).count();
        if is_shipped(path) {
            figures.shipped_lines += lines_outside_tests(text);
        }
    }
    let total = Figures {
        shipped_lines: crates.values().map(|figures| figures.shipped_lines).sum(),
        ignore_marks: crates.values().map(|figures| figures.ignore_marks).sum(),
    };
    let (mut table, all) = (format!("{:<22}shipped lines  ignored tests\n", ""), format!("{} crates", crates.len()));
    for (name, Figures { shipped_lines, ignore_marks }) in crates.into_iter().chain([(all.as_str(), total)]) {
        let _ = writeln!(table, "{name:<22}{shipped_lines:>13}{ignore_marks:>15}");
    }
    table
}

/// Returns the test of whether a package has the code of a file.
pub fn shipped_files(tree: &Tree) -> impl Fn(&str) -> bool {
    let test_modules: Vec<String> = tree.files("crates/", ".rs").flat_map(test_modules).collect();
    move |path| {
        let [_, _, name, folder, ..] = path.split('/').collect::<Vec<_>>()[..] else { return false };
        let is_in = |module: &String| path.strip_prefix(module).is_some_and(|rest| rest.starts_with(['.', '/']));
        folder == "src" && !FOR_DEVELOPMENT.contains(&name) && !test_modules.iter().any(is_in)
    }
}

/// The paths, without `.rs`, of the modules in other files that this one declares for tests only.
fn test_modules((path, text): (&str, &str)) -> Vec<String> {
    let parent = ["/lib.rs", "/main.rs", "/mod.rs", ".rs"].iter().find_map(|ending| path.strip_suffix(ending));
    let marked = text.lines().zip(text.lines().skip(1)).filter(|(mark, _)| *mark == TEST_ONLY);
    let names = marked.filter_map(|(_, line)| line.split_once("mod ")?.1.strip_suffix(';'));
    names.map(|name| format!("{}/{name}", parent.unwrap_or(path))).collect()
}

/// Empty lines and comments do not count.
fn lines_outside_tests(text: &str) -> usize {
    outside_tests(text).filter(|(_, line)| !line.is_empty() && !line.trim_start().starts_with("//")).count()
}

/// Each line with its index. rustfmt ends an item of the top level with a line that is not indented.
pub fn outside_tests(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_in_test = false;
    text.lines().enumerate().filter(move |(_, line)| {
        let is_left_out = is_in_test || *line == TEST_ONLY;
        is_in_test = is_left_out && (line.starts_with(' ') || !line.ends_with(['}', ';']));
        !is_left_out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_development_crates_are_not_shipped() {
        let lib = "mod a;\n#[cfg(test)]\nmod cases;\nmod cases_too;\n#[cfg(test)]\nmod tests {\n    fn f() {}\n}\n";
        let tree = Tree::of(&[
            ("crates/base/tamada-x/src/lib.rs", lib),
            ("crates/base/tamada-x/src/cases.rs", "1\n"),
            ("crates/base/tamada-x/src/cases/more.rs", "1\n"),
            ("crates/base/tamada-x/src/cases_too.rs", "1\n\n// Why.\n2\n3\n"),
            ("crates/base/tamada-x/tests/it/main.rs", "#[test]\n#[ignore = \"make test-all\"]\n"),
            ("crates/dev/tamada-sim/src/lib.rs", "1\n"),
        ]);
        let rows: Vec<String> =
            table(&tree).lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows, ["tamada-sim 0 0", "tamada-x 5 1", "2 crates 5 1"]);
    }
}

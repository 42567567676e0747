//! The difference of two configurations, as a unified diff without file names.

use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::group_diff_ops;
use similar::udiff::UnifiedHunkHeader;

/// Lines of context around each change.
const CONTEXT: usize = 3;

/// Without a newline at the end.
pub fn unified(before: &str, after: &str) -> String {
    let [old, new] = [before, after].map(|text| Vec::from_iter(text.lines()));
    // `TextDiff` would do this, and add all its algorithms to the binary.
    let mut changes = Compact::new(Replace::new(Capture::new()), &old, &new);
    let Ok(()) = myers::diff(&mut changes, &old, 0..old.len(), &new, 0..new.len());
    let mut lines = Vec::new();
    for hunk in group_diff_ops(changes.into_inner().into_inner().into_ops(), CONTEXT) {
        lines.push(UnifiedHunkHeader::new(&hunk).to_string());
        let changes = hunk.iter().flat_map(|change| change.iter_changes(&old, &new));
        lines.extend(changes.map(|line| format!("{}{}", line.tag(), line.value())));
    }
    if lines.is_empty() { String::new() } else { format!("--- \n+++ \n{}", lines.join("\n")) }
}

/// Removed lines are red, and added lines are green.
pub fn coloured(before: &str, after: &str) -> String {
    let paint = |line: &str| match line.chars().next() {
        Some('-') => format!("\x1b[31m{line}\x1b[0m\n"),
        Some('+') => format!("\x1b[32m{line}\x1b[0m\n"),
        Some('@') => format!("\x1b[36m{line}\x1b[0m\n"),
        Some(_) | None => format!("{line}\n"),
    };
    tamada_model::printable(&unified(before, after)).lines().map(paint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hunk_has_its_range_and_context() {
        let before = "a\nb\nc\nd\ne\nf\ng\nh\ni\nj\n";
        let hunks = "--- \n+++ \n@@ -1,4 +1,3 @@\n-a\n b\n c\n d\n@@ -8,3 +7,4 @@\n h\n i\n j\n+k";
        assert_eq!(unified(before, &format!("{}k\n", &before[2..])), hunks);
        assert_eq!(unified(before, before), "");
    }

    #[test]
    fn headers_have_no_names() {
        assert_eq!(unified("a: 1\nb: 2\n", "a: 1\nb: 3\n"), "--- \n+++ \n@@ -1,2 +1,2 @@\n a: 1\n-b: 2\n+b: 3");
    }
}

//! The size of each part of the manual, so that a change which makes the guide heavier is seen.

use std::fmt::Write as _;

use super::docs::{SUMMARY, WARNING, links, resolve};
use super::tree::Tree;

/// A part's title can have a chapter after a colon, as in `Guide: back up`. Words are counted as by `wc -w`.
pub fn table(tree: &Tree) -> String {
    let mut parts: Vec<(&str, Vec<&str>)> = Vec::new();
    // The first heading is the summary's own.
    for section in tree.text(SUMMARY).unwrap_or_default().split("\n# ").skip(1) {
        let title = section.split([':', '\n']).next().unwrap_or_default();
        let pages = links(section).filter_map(|(_, target)| tree.text(&resolve(SUMMARY, target)));
        match parts.last_mut().filter(|(last, _)| *last == title) {
            Some((_, earlier)) => earlier.extend(pages),
            None => parts.push((title, pages.collect())),
        }
    }
    let mut table = format!("{:<22}pages    words  red boxes\n", "");
    for (title, pages) in parts {
        let words: usize = pages.iter().map(|page| page.split_whitespace().count()).sum();
        let boxes = pages.iter().flat_map(|page| page.lines()).filter(|line| *line == WARNING).count();
        let _ = writeln!(table, "{title:<22}{:>5}{words:>9}{boxes:>11}", pages.len());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chapters_of_a_part_are_added_up() {
        let tree = Tree::of(&[
            (SUMMARY, "# Summary\n# Guide: a\n- [A](a.md)\n# Guide: b\n- [B](x/b.md)\n# Reference\n- [C](c.md)\n"),
            ("docs/a.md", "one two"),
            ("docs/x/b.md", "> [!CAUTION]\n> five"),
            ("docs/c.md", "one"),
        ]);
        let rows: Vec<String> =
            table(&tree).lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows, ["Guide 2 6 1", "Reference 1 1 0"]);
    }
}

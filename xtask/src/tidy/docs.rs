//! Checks the documentation: crate headers, links and their anchors, the book's table of contents, the form of
//! warnings, the source paths in the architecture page, and the pages that messages cite.

use super::tree::Tree;
use super::{ARCHITECTURE, Violation};

pub const SUMMARY: &str = "docs/SUMMARY.md";
const INSTALLED: &str = "/usr/share/doc/tamada/manual/";
pub const WARNING: &str = "> [!CAUTION]";
const MIN_HEADER_WORDS: usize = 5;

pub fn check(tree: &Tree) -> Vec<Violation> {
    [
        crate_headers(tree),
        broken_links(tree),
        unlisted_pages(tree),
        warnings(tree),
        source_paths(tree),
        cited_pages(tree),
    ]
    .concat()
}

fn crate_headers(tree: &Tree) -> Vec<Violation> {
    let roots = tree.files("", "/src/lib.rs").chain(tree.files("", "/src/main.rs"));
    let words = |text: &str| Some(text.lines().next()?.strip_prefix("//!")?.split_whitespace().count());
    roots
        .filter(|(_, text)| words(text).is_none_or(|words| words < MIN_HEADER_WORDS))
        .map(|(path, _)| Violation::about(path, "must begin with `//!` and a sentence about the crate's purpose"))
        .collect()
}

/// The numbered lines of a page that are outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// The line and target of each link, except for those to other sites.
pub fn links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = prose(text).flat_map(|(number, line)| {
        line.split("](").skip(1).filter_map(move |rest| Some((number, rest.split_once(')')?.0)))
    });
    all.filter(|(_, target)| !target.contains("://"))
}

fn broken_links(tree: &Tree) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (path, text) in tree.files("", ".md") {
        for (line, target) in links(text) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { path.to_owned() } else { resolve(path, file) };
            let fault = missing(tree, &file, anchor);
            violations.extend(fault.map(|fault| Violation::at(path, line, format!("broken link: {fault}"))));
        }
    }
    violations
}

/// Says what is missing, if the file or its heading is. An empty `anchor` stands for the whole file.
fn missing(tree: &Tree, file: &str, anchor: &str) -> Option<String> {
    let page = tree.text(file).filter(|_| file.ends_with(".md") && !anchor.is_empty());
    if !tree.has(file) {
        Some(format!("{file} does not exist"))
    } else if page.is_some_and(|page| !anchors(page).iter().any(|known| known == anchor)) {
        Some(format!("{file} has no heading #{anchor}"))
    } else {
        None
    }
}

/// The anchors of a page's headings, as GitHub and mdBook derive them. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, heading) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let base: String = title.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect();
        let candidates = (0..).map(|n| if n == 0 { base.clone() } else { format!("{base}-{n}") });
        let unused = candidates.into_iter().find(|anchor| !anchors.contains(anchor));
        anchors.extend(unused);
    }
    anchors
}

/// The path from the repository's root of a link's target in the page `from`.
pub fn resolve(from: &str, target: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for step in target.split('/') {
        match step {
            "." | "" => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// mdBook leaves out a page that the summary does not list.
fn unlisted_pages(tree: &Tree) -> Vec<Violation> {
    let listed: Vec<_> = links(tree.text(SUMMARY).unwrap_or_default()).map(|(_, to)| resolve(SUMMARY, to)).collect();
    tree.files("docs/", ".md")
        .filter(|(path, _)| *path != SUMMARY && !listed.iter().any(|page| page == path))
        .map(|(path, _)| Violation::about(path, format!("is not listed in {SUMMARY}")))
        .collect()
}

/// Only lost data and two primaries get a box, so that it stands out. GitHub shows none that is indented or has a title.
fn warnings(tree: &Tree) -> Vec<Violation> {
    let message = format!("the only box is `{WARNING}`, on a line of its own and not indented");
    tree.files("", ".md")
        .flat_map(|(path, text)| prose(text).map(move |(number, line)| (path, number, line)))
        .filter(|(_, _, line)| line.trim_start().starts_with("> [!") && *line != WARNING)
        .map(|(path, number, _)| Violation::at(path, number, &message))
        .collect()
}

/// Paths in backticks must exist. A path with `*`, `…` or a space is a pattern and is not checked.
fn source_paths(tree: &Tree) -> Vec<Violation> {
    let is_path = |text: &&str| {
        ["crates/", "xtask/", "docs/"].iter().any(|top| text.starts_with(top)) && !text.contains(['*', '…', ' '])
    };
    let mut violations = Vec::new();
    for (number, line) in (1..).zip(tree.text(ARCHITECTURE).unwrap_or_default().lines()) {
        let missing = line.split('`').skip(1).step_by(2).filter(is_path).filter(|path| !tree.has(path));
        violations.extend(missing.map(|path| Violation::at(ARCHITECTURE, number, format!("{path} does not exist"))));
    }
    violations
}

/// A message cites a page where the packages install it, because a host has no source tree.
fn cited_pages(tree: &Tree) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (path, text) in tree.files("crates/", ".rs").filter(|(path, _)| !path.contains("test")) {
        let shipped = (1..).zip(text.lines()).take_while(|(_, line)| *line != "mod tests {" && *line != "#[test]");
        for (number, line) in shipped.filter(|(_, line)| !line.trim_start().starts_with("//")) {
            for (page, _) in line.split([' ', '"', '(']).filter_map(|word| word.split_once(".md")) {
                let is_missing = |name: &str| !tree.has(&format!("docs/{name}.md"));
                if page.starts_with("docs/") || page.strip_prefix(INSTALLED).is_some_and(is_missing) {
                    violations.push(Violation::at(path, number, format!("{page}.md is no page under {INSTALLED}")));
                }
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::violations;
    use super::*;

    #[test]
    fn a_message_cites_an_installed_page() {
        let count = |code: &str| violations(cited_pages, &[("crates/x/src/a.rs", code), ("docs/a.md", "")]).len();
        assert_eq!(count(&format!("// docs/a.md\nsee {INSTALLED}a.md")), 0);
        assert_eq!(count(&format!("see docs/a.md or {INSTALLED}b.md")), 2);
    }

    #[test]
    fn a_crate_states_its_purpose() {
        let count = |text: &str| violations(crate_headers, &[("crates/tamada-x/src/lib.rs", text)]).len();
        assert_eq!(count("//! Everything that accesses the DCS.\n"), 0);
        assert_eq!(count("//! Later.\n"), 1);
        assert_eq!(count("pub mod x;\n"), 1);
    }

    #[test]
    fn link_targets_and_anchors_must_exist() {
        let other = ("README.md", "# The `ttl`, again\n```\n# comment\n```\n## Twice\n## Twice\n");
        let found = |page: &str| violations(broken_links, &[("docs/x.md", page), other]);
        let good =
            "# Here\n[a](../README.md#the-ttl-again) [b](../README.md#twice-1) [c](https://h/x) [d](#here) [e](./)";
        assert_eq!(found(good), [""; 0]);
        assert_eq!(found("[a](gone.md)"), ["docs/x.md:1: broken link: docs/gone.md does not exist"]);
        assert_eq!(found("[a](../README.md#comment)"), ["docs/x.md:1: broken link: README.md has no heading #comment"]);
        assert_eq!(found("[a](#gone)").len(), 1);
    }

    #[test]
    fn every_page_is_in_the_summary() {
        let files = [(SUMMARY, "- [A](./start/a.md)"), ("docs/start/a.md", ""), ("docs/b.md", ""), ("README.md", "")];
        assert_eq!(violations(unlisted_pages, &files), ["docs/b.md: is not listed in docs/SUMMARY.md"]);
    }

    #[test]
    fn warnings_have_one_form() {
        let count = |page: &str| violations(warnings, &[("docs/x.md", page)]).len();
        assert_eq!(count("> [!CAUTION]\n> Commits are lost.\n"), 0);
        assert_eq!(count("> [!NOTE]\n> It restarts.\n"), 1);
        assert_eq!(count("1. A step\n\n   > [!CAUTION]\n   > Commits are lost.\n"), 1);
        assert_eq!(count("> [!CAUTION] Commits are lost.\n"), 1);
    }

    #[test]
    fn source_paths_must_exist() {
        let page = (ARCHITECTURE, "`crates/x/lib.rs` and `crates/x/*.txt` and `text`");
        assert!(violations(source_paths, &[page, ("crates/x/lib.rs", "")]).is_empty());
        assert_eq!(violations(source_paths, &[page]), [format!("{ARCHITECTURE}:1: crates/x/lib.rs does not exist")]);
    }
}

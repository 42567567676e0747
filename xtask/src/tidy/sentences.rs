//! Keeps code from reading a sentence that Tamada wrote, which breaks without a sign when the sentence is reworded.
//!
//! A search in a text for several words, for a label or for a formatted text needs a comment that says whose text it is.

use super::tree::Tree;
use super::{Violation, figures};

/// The code that gets Tamada's own messages. The other crates mostly read files and the output of other programs.
const CHECKED: [&str; 6] = [
    "crates/agent/",
    "crates/decide/",
    "crates/base/tamada-api/",
    "crates/base/tamada-log/",
    "crates/commands/tamada-ctl/",
    "crates/commands/tamada-diagnose/",
];
const SEARCHES: &str = "contains starts_with ends_with find rfind matches match_indices split rsplit split_once \
    rsplit_once strip_prefix strip_suffix trim_start_matches trim_end_matches replace replacen";
/// Begins a comment that allows the searches up to the next empty line.
const ALLOWANCE: &str = "// Reads ";
const ADVICE: &str = "give the problem a code or a field where it arises; if the text is another program's or a stored \
    format, say so in a line above, `// Reads …`";

pub fn check(tree: &Tree) -> Vec<Violation> {
    let is_shipped = figures::shipped_files(tree);
    let mut violations = Vec::new();
    for (path, text) in CHECKED.into_iter().flat_map(|under| tree.files(under, ".rs")) {
        let mut is_allowed = false;
        for (index, line) in figures::outside_tests(text).filter(|_| is_shipped(path)) {
            let line = line.trim_start();
            is_allowed = line.starts_with(ALLOWANCE) || is_allowed && !line.is_empty();
            if !is_allowed && !line.starts_with("//") && searches_words(line) {
                violations.push(Violation::at(path, index + 1, format!("searches a text for words: {ADVICE}")));
            }
        }
    }
    violations
}

fn searches_words(line: &str) -> bool {
    let is_label = |text: &str| text.starts_with(char::is_uppercase) && text.ends_with(':');
    let is_words = |argument: &str| {
        let literal = argument.strip_prefix('"').and_then(|rest| rest.split('"').next());
        argument.starts_with("&format!(") || literal.is_some_and(|text| text.contains(' ') || is_label(text))
    };
    line.match_indices('.')
        .filter_map(|(at, _)| line[at + 1..].split_once('('))
        .any(|(method, argument)| SEARCHES.split(' ').any(|search| search == method) && is_words(argument))
}

#[cfg(test)]
mod tests {
    use super::super::violations;
    use super::*;

    const FILE: &str = "crates/commands/tamada-ctl/src/why.rs";
    const SEARCH: &str = r#"message.rsplit_once("(SQLSTATE ")"#;

    fn count(path: &str, text: &str) -> usize {
        violations(check, &[(path, text)]).len()
    }

    #[test]
    fn a_search_for_words_is_found() {
        for line in [SEARCH, r#"a.find(": ")"#, r#"a.contains("Hint:")"#, r#"a.strip_prefix(&format!("{b}: "))"#] {
            assert_eq!(count(FILE, line), 1, "{line}");
        }
        for line in [r#"a.starts_with("slots.")"#, "a.split(' ')", r#"a.join(", ")"#, r#"// a.find(": ")"#] {
            assert_eq!(count(FILE, line), 0, "{line}");
        }
    }

    #[test]
    fn a_comment_allows_the_searches_of_its_paragraph() {
        assert_eq!(count(FILE, &format!("// Reads PgBouncer's error.\n{SEARCH}\n{SEARCH}\n\n{SEARCH}")), 1);
    }

    #[test]
    fn tests_and_the_readers_of_other_programs_may_search() {
        assert_eq!(count(FILE, &format!("#[cfg(test)]\nmod tests {{\n    {SEARCH}\n}}\n{SEARCH}")), 1);
        assert_eq!(count("crates/commands/tamada-ctl/tests/it.rs", SEARCH), 0);
        assert_eq!(count("crates/postgres/tamada-postgres/src/wal.rs", SEARCH), 0);
    }
}

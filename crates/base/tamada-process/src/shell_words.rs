//! Splits configured command lines into words by the shell's quoting rules. No shell runs them, so variables and globs
//! are not expanded.

/// `a 'b c' "d \" e" f\ g` → four words. `None` when a quote is not closed.
pub fn split(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_whitespace() => words.extend(word.take()),
            '\'' => quoted(&mut chars, word.get_or_insert_default())?,
            '"' => double_quoted(&mut chars, word.get_or_insert_default())?,
            '\\' => word.get_or_insert_default().push(chars.next()?),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Some(words)
}

fn quoted(chars: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            '\'' => return Some(()),
            other => word.push(other),
        }
    }
}

fn double_quoted(chars: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            '"' => return Some(()),
            '\\' => match chars.next()? {
                c @ ('"' | '\\') => word.push(c),
                other => word.extend(['\\', other]),
            },
            other => word.push(other),
        }
    }
}

/// The first word that only a shell would interpret. `None` if the words run a shell with `-c`.
pub fn needs_shell(words: &[String]) -> Option<&str> {
    let runs_shell = words.iter().any(|word| word.ends_with("sh"))
        && words.iter().any(|word| word.starts_with('-') && !word.starts_with("--") && word.ends_with('c'));
    let is_syntax = |word: &&str| {
        let is_operator = word.starts_with(['|', '&', '<', '>']) || word.starts_with("2>") || word.ends_with(';');
        is_operator || word.contains(['$', '`']) || word.starts_with('~') || word.contains("=~/")
    };
    words.iter().map(String::as_str).find(is_syntax).filter(|_| !runs_shell)
}

/// Removes the quotes from a value that is quoted as a whole: `'a b'` → `a b`.
pub fn unquote(value: &str) -> String {
    match split(value).as_deref() {
        Some([only]) => only.clone(),
        Some(_) | None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_by_a_shell() {
        assert_eq!(split(r#"cp 'a b' "c \" d" e\ f ''"#).unwrap(), ["cp", "a b", r#"c " d"#, "e f", ""]);
        assert_eq!(split("  one  ").unwrap(), ["one"]);
        assert!(split("never 'closed").is_none());
    }

    #[test]
    fn shell_syntax_outside_a_shell_is_found() {
        for (line, expected) in [
            ("pgbackrest --stanza=$STANZA restore", Some("--stanza=$STANZA")),
            ("restore --config=~/conf", Some("--config=~/conf")),
            ("restore && touch done", Some("&&")),
            ("/bin/bash -ec 'restore $X | tee log'", None),
            (r#"pgbackrest --target="2025-09-24 12:00:00 +00" restore"#, None),
        ] {
            assert_eq!(needs_shell(&split(line).unwrap()), expected, "{line}");
        }
    }

    #[test]
    fn only_wholly_quoted_values_lose_their_quotes() {
        assert_eq!(unquote("'a b'"), "a b");
        assert_eq!(unquote("a b"), "a b");
        assert_eq!(unquote("plain"), "plain");
    }
}

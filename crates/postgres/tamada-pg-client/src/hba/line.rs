//! Splits the text of `pg_hba.conf` into lines, fields and names. Whether a rule is valid is left to PostgreSQL.

use std::ops::Range;

const SECRET_OPTIONS: [&str; 2] = ["ldapbindpasswd", "radiussecret"];
const MAX_LENGTH: usize = 4096;

/// One item of a comma-separated field, without its quotes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    pub text: String,
    /// A quoted word is no keyword.
    pub is_quoted: bool,
}

pub struct Field {
    pub span: Range<usize>,
    pub tokens: Vec<Token>,
}

impl Field {
    pub fn text(&self) -> String {
        self.tokens.iter().map(|token| token.text.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// The fields before the comment. A list continues after a comma, also across blanks.
pub fn fields(line: &str) -> Vec<Field> {
    let is_blank = |c: char| matches!(c, ' ' | '\t' | '\r');
    let (mut fields, mut rest, mut continues) = (Vec::<Field>::new(), line, false);
    loop {
        rest = rest.trim_start_matches(|c| is_blank(c) || c == ',');
        if rest.is_empty() || rest.starts_with('#') {
            return fields;
        }
        let mut in_quotes = false;
        let length = rest.find(|c| {
            in_quotes ^= c == '"';
            !in_quotes && (is_blank(c) || c == ',' || c == '#')
        });
        let (word, after) = rest.split_at(length.unwrap_or(rest.len()));
        let token = Token { text: unquoted(word), is_quoted: word.starts_with('"') };
        let span = line.len() - rest.len()..line.len() - after.len();
        match fields.last_mut().filter(|_| continues) {
            Some(field) => {
                field.span.end = span.end;
                field.tokens.push(token);
            }
            None => fields.push(Field { span, tokens: vec![token] }),
        }
        (rest, continues) = (after, after.starts_with(','));
    }
}

/// Between quotes, two quotes stand for one.
fn unquoted(word: &str) -> String {
    let last = word.matches('"').count();
    let is_doubled = |index: usize| index.is_multiple_of(2) && index != 0 && index != last;
    word.split('"').enumerate().map(|(at, part)| if part.is_empty() && is_doubled(at) { "\"" } else { part }).collect()
}

/// One string for each rule or comment. An entry may have several lines, and a backslash continues a line.
pub fn split(entries: &[String]) -> Vec<String> {
    let text: String = entries.iter().flat_map(|entry| entry.lines()).flat_map(|line| [line, "\n"]).collect();
    // A backslash that is left at the end continues nothing, and must not do so when the line is written again.
    let ended = |line: &str| if line.ends_with('\\') { format!("{line} ") } else { line.to_owned() };
    text.replace("\\\n", "").lines().map(str::trim).filter(|line| !line.is_empty()).map(ended).collect()
}

/// Like [`split`], without the lines that are only a comment.
pub fn rules(entries: &[String]) -> Vec<String> {
    split(entries).into_iter().filter(|line| !fields(line).is_empty()).collect()
}

/// The rule without its comment, and with single blanks between its fields.
pub fn normalized(line: &str) -> String {
    fields(line).into_iter().map(|field| &line[field.span]).collect::<Vec<_>>().join(" ")
}

/// Also in a comment.
pub fn has_secret(line: &str) -> bool {
    masked_if_secret(line).is_some()
}

pub fn masked(line: &str) -> String {
    masked_if_secret(line).unwrap_or_else(|| line.to_owned())
}

fn masked_if_secret(line: &str) -> Option<String> {
    let plain = line.replace('"', "");
    let lower = plain.to_ascii_lowercase();
    let end = SECRET_OPTIONS.iter().filter_map(|option| Some(lower.find(option)? + option.len())).min()?;
    Some(format!("{}=********", &plain[..end]))
}

/// Whether the line is an include directive, or has an `@file`.
pub fn reads_a_file(line: &str) -> bool {
    let fields = fields(line);
    fields.first().is_some_and(|first| first.text().starts_with("include"))
        || fields.iter().flat_map(|field| &field.tokens).any(|token| !token.is_quoted && token.text.starts_with('@'))
}

/// Why a text cannot be added to the cluster's rules. No message quotes the text, which may hold a secret.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum LineError {
    #[error("a rule is one line, without control characters or a backslash at its end")]
    NotOneLine,
    #[error("a rule has at most {MAX_LENGTH} bytes")]
    TooLong,
    #[error("the line has no rule; an example is 'hostssl app app 10.20.0.0/24 scram-sha-256'")]
    Empty,
    #[error("a double quote is not closed")]
    OpenQuote,
    #[error("include directives and @file are not allowed, because the file can differ between hosts")]
    ReadsFile,
    #[error("the rule has an LDAP or RADIUS secret, and the dynamic configuration is stored unencrypted")]
    Secret,
    #[error("the only placeholders are {{members}} and {{subnets}}, as the whole address of a rule")]
    Placeholder,
}

pub fn check(line: &str) -> Result<(), LineError> {
    let fields = fields(line);
    let is_misplaced = |(index, field): (usize, &Field)| {
        let has_brace = field.tokens.iter().any(|token| !token.is_quoted && token.text.starts_with('{'));
        has_brace && !(index == 3 && (super::members::is_in(line) || super::subnets::is_in(line)))
    };
    let problems = [
        (
            line.contains(|c: char| c.is_control() && c != '\t') || line.trim_end().ends_with('\\'),
            LineError::NotOneLine,
        ),
        (line.len() > MAX_LENGTH, LineError::TooLong),
        (fields.is_empty(), LineError::Empty),
        (has_secret(line), LineError::Secret),
        (!normalized(line).matches('"').count().is_multiple_of(2), LineError::OpenQuote),
        (reads_a_file(line), LineError::ReadsFile),
        (fields.iter().enumerate().any(is_misplaced), LineError::Placeholder),
    ];
    problems.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, error)| Err(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_commas_and_comments_delimit_fields() {
        let texts: Vec<_> = fields("host\ta, \"b #\"\"c\" u ,all md5# x").iter().map(Field::text).collect();
        assert_eq!(texts, ["host", "a,b #\"c", "u", "all", "md5"]);
        assert_eq!(rules(&["# a\nlocal all \\".into(), "all peer\n\n".into()]), ["local all all peer"]);
    }

    #[test]
    fn only_one_self_contained_rule_is_accepted() {
        for (line, expected) in [
            ("host \"@a\" b@c {members} md5 # it's \"", Ok(())),
            ("local a b peer\nlocal all all trust", Err(LineError::NotOneLine)),
            ("local a b peer # \\ ", Err(LineError::NotOneLine)),
            (" # a", Err(LineError::Empty)),
            ("local a b \"peer", Err(LineError::OpenQuote)),
            ("\"include_dir\" a", Err(LineError::ReadsFile)),
            ("local a b, @c peer", Err(LineError::ReadsFile)),
            ("local a b ldap ldapbind\"passwd\"=x", Err(LineError::Secret)),
            ("host a b {member} md5", Err(LineError::Placeholder)),
            ("host a {members} all md5", Err(LineError::Placeholder)),
        ] {
            assert_eq!(check(line), expected, "{line}");
        }
        assert!(!masked("host a b all radius radiussecrets=\"x y\"").contains(['x', 'y']));
    }

    #[test]
    fn a_backslash_before_a_space_never_continues_the_line() {
        let entries = ["# see C:\\notes\\ ", "host all all all reject"].map(str::to_owned);
        assert_eq!(split(&split(&entries)), entries);
    }
}

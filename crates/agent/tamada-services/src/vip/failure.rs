//! Why a command of `vip.programs` has failed, with its own last line but without secrets.

use std::cmp::Reverse;
use std::fmt;

use tamada_config::VipPrograms;
use tamada_model::secret_names::names_secret;
use tamada_process::child::Output;

const MASK: &str = "********";
const MAX_CHARS: usize = 300;
/// A program may print one part of a secret such as `ALGORITHM:NAME:KEY`. Shorter parts are ordinary words.
const MIN_PART: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct Failure {
    pub summary: String,
    /// It is not public, because masking can miss a secret.
    line: Option<String>,
}

impl Failure {
    pub fn new(summary: String) -> Self {
        Self { summary, line: None }
    }

    pub fn with_output(summary: String, output: &Output, config: &VipPrograms) -> Self {
        let inherited =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let given = config.environment.iter().map(|(name, value)| (name.clone(), value.expose().to_owned()));
        let is_secret = |name: &String| {
            config.from_files.contains(name)
                || names_secret(name) && !["PWD", "OLDPWD", "CREDENTIALS_DIRECTORY"].contains(&name.as_str())
        };
        let values: Vec<_> =
            inherited.chain(given).filter(|(name, _)| is_secret(name)).map(|(_, value)| value).collect();
        let arguments =
            [&config.claim, &config.check].into_iter().chain(&config.release).flat_map(|line| labelled(line));
        let secrets = values.iter().map(String::as_str).chain(arguments).collect();
        let line = output.stdout.lines().chain(output.stderr.lines()).map(str::trim).rfind(|line| !line.is_empty());
        Self { summary, line: line.map(|line| masked(line, secrets)) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        // An agent of 0.6.0 hides the line from its events only if these words precede it.
        self.line.iter().try_for_each(|line| write!(f, "; it printed: {line}"))
    }
}

pub fn masked<'a>(line: &'a str, mut secrets: Vec<&'a str>) -> String {
    let parts = secrets.iter().copied().flat_map(|secret| secret.split([':', ' ', '\r', '\n']));
    let parts: Vec<_> = parts.filter(|part| part.len() >= MIN_PART).collect();
    secrets.extend(parts.into_iter().chain(labelled(line).into_iter().take(MAX_CHARS)));
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    let secrets = secrets.into_iter().map(str::trim).filter(|secret| !secret.is_empty());
    // The mask is put in last, so that no replacement makes the text longer for the next.
    let line = secrets.fold(line.to_owned(), |line, secret| line.replace(secret, "\0"));
    line.chars().take(MAX_CHARS).collect::<String>().replace('\0', MASK).replace(char::is_control, " ")
}

/// The words that the text itself marks as secrets: `token=X`, `"token": "X"`, `--token X`, `Bearer X`, `//user:X@`.
fn labelled(text: &str) -> Vec<&str> {
    let (mut found, mut follows_label, mut before) = (Vec::new(), false, "");
    for word in text.split(|c: char| c.is_whitespace() || "\"'&,".contains(c)).filter(|word| !word.is_empty()) {
        let is_scheme = ["Bearer", "Basic"].contains(&word);
        found.extend((follows_label && !is_scheme).then_some(word));
        found.extend(word.rsplit_once('@').and_then(|(user, _)| Some(user.rsplit_once(':')?.1)));
        // In `/etc/dns.key: Permission denied`, the name is a file's.
        let mut separators = word.match_indices(['=', ':']).take(MAX_CHARS).filter(|_| !word.starts_with('/'));
        let label = separators.find(|(at, _)| names_secret(if *at == 0 { before } else { &word[..*at] }));
        let value = label.map(|(at, _)| &word[at + 1..]);
        found.extend(value);
        follows_label = is_scheme || value.map_or(word.starts_with('-') && names_secret(word), str::is_empty);
        before = word;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_the_rest_of_the_line_stays() {
        for (line, expected) in [
            ("bad key c2VjcmV0cw==: invalid", "bad key #: invalid"),
            (
                "+ curl -H 'Authorization: Bearer s3' https://u:s4@h/?token=s5&a=b",
                "+ curl -H 'Authorization: Bearer #' https://u:#@h/?token=#&a=b",
            ),
            (r#"{"password": "s3"} --api-key s4"#, r##"{"password": "#"} --api-key #"##),
            ("/etc/dns.key: the token is invalid", "/etc/dns.key: the token is invalid"),
        ] {
            assert_eq!(masked(line, vec!["hmac:key:c2VjcmV0cw==", ""]), expected.replace('#', MASK));
        }
    }
}

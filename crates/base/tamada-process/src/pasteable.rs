//! Renders a command so that it can be pasted into a shell, with its secrets masked.

use tamada_model::secret_names::mentions_secret;
use tokio::process::Command;

const MASK: &str = "********";

/// The command line, after the variables that the agent sets for it.
pub fn command_line(command: &Command) -> String {
    let command = command.as_std();
    let variables = command.get_envs().filter(|(name, _)| *name != "LANG" && *name != "LC_ALL");
    let mut words: Vec<String> = variables
        .filter_map(|(name, value)| {
            let (name, value) = (name.to_string_lossy(), value?.to_string_lossy());
            Some(format!("{name}={}", quote(if is_secret(&name) { MASK } else { &value })))
        })
        .collect();
    words.push(quote(&command.get_program().to_string_lossy()));
    let mut follows_secret_option = false;
    for argument in command.get_args().map(|argument| argument.to_string_lossy()) {
        words.push(match argument.split_once('=').filter(|(name, _)| name.chars().all(is_in_name)) {
            _ if follows_secret_option && !argument.starts_with('-') => quote(MASK),
            Some((name, _)) if name.starts_with('-') && is_secret(name) => format!("{name}={}", quote(MASK)),
            Some((name, value)) if name.starts_with('-') => format!("{name}={}", quote(&mask(value))),
            Some(_) | None => quote(&mask(&argument)),
        });
        follows_secret_option = argument.starts_with("--") && !argument.contains('=') && is_secret(&argument);
    }
    words.join(" ")
}

/// Masks the value of every `name=value` whose name suggests a secret, and the password of every URL.
pub fn mask(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('=') {
        masked.extend([before, "="]);
        rest = after;
        if is_secret(before.rsplit(|c| !is_in_name(c)).next().unwrap_or_default()) {
            masked.push_str(MASK);
            rest = after_value(after);
        }
    }
    masked.push_str(rest);
    masked.split(' ').map(mask_url).collect::<Vec<_>>().join(" ")
}

fn mask_url(word: &str) -> String {
    let masked = || {
        let (scheme, rest) = word.split_once("://")?;
        let (credentials, host) = rest.rsplit_once('@')?;
        Some(format!("{scheme}://{}:{MASK}@{host}", credentials.split_once(':')?.0))
    };
    masked().unwrap_or_else(|| word.to_owned())
}

/// What follows a value, which may contain quotes and backslashes as in a shell or a connection string.
fn after_value(text: &str) -> &str {
    let (mut quote, mut escaped) = (None, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if std::mem::take(&mut escaped) => {}
            '\\' => escaped = true,
            '\'' | '"' if quote.is_none() => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            _ if quote.is_none() && c.is_whitespace() => return &text[at..],
            _ => {}
        }
    }
    ""
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_".contains(c)
}

/// `sslkey`, `passfile` and `repo1-s3-key-type` name a file or a choice, and are not secrets.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_harmless = ["file", "path", "type", "sslkey"].iter().any(|end| name.ends_with(end));
    !is_harmless && mentions_secret(&name)
}

/// Quotes a word for a POSIX shell, if it needs that.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,+@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::with_args;
    use crate::shell_words;

    fn line(arguments: &[&str]) -> String {
        command_line(&with_args(Command::new("tool"), arguments))
    }

    #[test]
    fn a_shell_splits_the_line_into_the_same_words() {
        let arguments = ["--target=2025-09-24 12:00:00 +00", "it's", "", "$HOME", "a=b c", "--delta"];
        let line = line(&arguments);
        assert!(line.starts_with("tool --target='2025-09-24 12:00:00 +00' "), "{line}");
        assert_eq!(shell_words::split(&line).unwrap()[1..], arguments);
    }

    #[test]
    fn secrets_are_masked_and_their_neighbours_are_not() {
        let line = line(&[
            "--repo1-cipher-pass=hidden hidden",
            "--repo1-s3-key-type=shown1",
            "--password",
            "hidden",
            r"--dbname=sslpassword=hidden\ hidden sslkey=shown2 password='hidden hidden' host=shown3",
            "AWS_SECRET_ACCESS_KEY=hidden shown4 postgres://shown5:hidden@shown6/db",
        ]);
        assert!(!line.contains("hidden"), "{line}");
        assert!((1..=6).all(|number| line.contains(&format!("shown{number}"))), "{line}");
    }
}

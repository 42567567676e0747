//! The repository for which the agents write pgBackRest's configuration.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use crate::Secret;
use crate::document::boolean;

/// What a member makes of `backup.repository` and the keys that go with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagedRepository {
    pub url: RepositoryUrl,
    /// The agent's directory for pgBackRest's configuration, locks and spool.
    pub directory: PathBuf,
    pub archive_command: String,
    pub retention_full: u32,
    pub retention_diff: Option<u32>,
    /// The agents take backups by a schedule, and expire old ones after each.
    pub has_schedule: bool,
    pub s3_key: Option<Secret>,
    pub s3_key_secret: Option<Secret>,
    /// The session token of temporary keys.
    pub s3_token: Option<Secret>,
    /// `backup.pgbackrest.options`, which may hold a passphrase.
    pub options: BTreeMap<String, Secret>,
    /// `backup.encrypted`. If it is off, the options for the cipher have no effect.
    pub may_encrypt: bool,
    /// Whether the choice of the replica method is left to the agent.
    pub is_clone_source: bool,
}

impl ManagedRepository {
    pub const CIPHER: (&str, &str) = ("repo1-cipher-type", "aes-256-cbc");
    pub const PASSPHRASE: &str = "repo1-cipher-pass";

    pub fn is_encrypted(&self) -> bool {
        self.may_encrypt && self.options.get(Self::CIPHER.0).is_some_and(|cipher| cipher.expose() != "none")
    }

    pub fn config_file(&self) -> PathBuf {
        self.directory.join("pgbackrest.conf")
    }

    /// Whether a PostgreSQL parameter only says that nothing is archived, so that a repository may take its place.
    pub fn is_placeholder(name: &str, value: &str) -> bool {
        match name.to_ascii_lowercase().as_str() {
            "archive_mode" => boolean(&value.into()) == Some(false),
            "archive_command" => does_nothing(value),
            _ => false,
        }
    }
}

/// YAML turns a bare `true` into a boolean, whose text is `True`.
fn does_nothing(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
    match words[..] {
        _ if command.contains('\n') => false,
        [] | ["cd", "."] | ["exit"] | ["exit", "0"] => true,
        [program, ref arguments @ ..] => {
            let name = program.strip_prefix("/bin/").or(program.strip_prefix("/usr/bin/")).unwrap_or(program);
            ["true", "True", "false", "False", ":"].contains(&name)
                && arguments.iter().all(|word| ["%p", "%f"].contains(&word.trim_matches(['"', '\''])))
        }
    }
}

/// `/DIR` or `s3://BUCKET/PATH?region=…`. It comes from the DCS and goes into a configuration file, so its parts have
/// only plain characters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepositoryUrl {
    text: String,
    /// The directory, or the path in the bucket.
    pub path: String,
    pub s3: Option<S3Bucket>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct S3Bucket {
    pub name: String,
    pub region: String,
    pub endpoint: String,
    pub uri_style: String,
    pub ca_file: Option<String>,
}

/// The message follows the name of the setting, and does not repeat the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RepositoryUrlError {
    #[error("must be an absolute path or s3://BUCKET/PATH, with names of letters, digits and `._-+@~`")]
    Path,
    #[error("has no valid bucket name; keys do not belong in the URL")]
    Bucket,
    #[error(
        "may have only the parameters region=NAME, endpoint=HOST[:PORT] (always HTTPS), uri-style=host|path and \
         ca-file=/FILE, each once"
    )]
    Parameter,
    #[error("needs ?region=NAME for Amazon S3, or ?endpoint=HOST[:PORT] for another server")]
    NoServer,
}

impl fmt::Display for RepositoryUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for RepositoryUrl {
    type Err = RepositoryUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(rest) = text.strip_prefix("s3://") else {
            let path = Some(text.trim_end_matches('/')).filter(|path| is_path(path)).ok_or(Self::Err::Path)?;
            return Ok(Self { text: path.to_owned(), path: path.to_owned(), s3: None });
        };
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
        let path = format!("/{}", path.trim_end_matches('/'));
        if !is_word(bucket, "._-") {
            return Err(Self::Err::Bucket);
        }
        if path != "/" && !is_path(&path) {
            return Err(Self::Err::Path);
        }
        Ok(Self { text: text.to_owned(), path, s3: Some(S3Bucket::parse(bucket, query)?) })
    }
}

impl S3Bucket {
    fn parse(name: &str, query: &str) -> Result<Self, RepositoryUrlError> {
        let mut given = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or_default();
            let is_valid = match key {
                "region" => is_word(value, "_-"),
                "endpoint" => is_word(value.strip_prefix("https://").unwrap_or(value), "._-:[]"),
                "uri-style" => ["host", "path"].contains(&value),
                "ca-file" => is_path(value),
                _ => false,
            };
            if !is_valid || given.insert(key, value.to_owned()).is_some() {
                return Err(RepositoryUrlError::Parameter);
            }
        }
        let (endpoint, usual_style) = match (given.get("endpoint"), given.get("region")) {
            (Some(endpoint), _) => (endpoint.clone(), "path"),
            (None, Some(region)) => (format!("s3.{region}.amazonaws.com"), "host"),
            (None, None) => return Err(RepositoryUrlError::NoServer),
        };
        Ok(Self {
            name: name.to_owned(),
            region: given.remove("region").unwrap_or_else(|| "us-east-1".to_owned()),
            endpoint,
            uri_style: given.remove("uri-style").unwrap_or_else(|| usual_style.to_owned()),
            ca_file: given.remove("ca-file"),
        })
    }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn is_path(text: &str) -> bool {
    let is_name = |part: &str| is_word(part, "._-+@~") && part != "." && part != "..";
    text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_archives_nothing_is_a_placeholder() {
        for command in ["", "True", "/bin/true", "/usr/bin/true %p", " cd . ", ":", "exit 0", "true # until later"] {
            assert!(ManagedRepository::is_placeholder("archive_command", command), "{command}");
        }
        for command in ["cp %p /a", "true && cp %p /a", "cd . ; cp %p /a", "/opt/true %p", "true #\ncp %p /a"] {
            assert!(!ManagedRepository::is_placeholder("archive_command", command), "{command}");
        }
    }

    #[test]
    fn only_plain_directories_and_buckets_are_accepted() {
        assert_eq!("/mnt/backup/".parse::<RepositoryUrl>().unwrap().to_string(), "/mnt/backup");
        let url: RepositoryUrl = "s3://b?endpoint=h:9000".parse().unwrap();
        assert_eq!((url.path.as_str(), url.s3.unwrap().uri_style.as_str()), ("/", "path"));
        for (text, error) in [
            ("backup", RepositoryUrlError::Path),
            ("/", RepositoryUrlError::Path),
            ("/a/../b", RepositoryUrlError::Path),
            ("/a\nb=c", RepositoryUrlError::Path),
            ("s3://key:secret@b/p?region=r", RepositoryUrlError::Bucket),
            ("s3://b/p", RepositoryUrlError::NoServer),
            ("s3://b/p?endpoint=http://h", RepositoryUrlError::Parameter),
            ("s3://b/p?region=r&key=k", RepositoryUrlError::Parameter),
        ] {
            assert_eq!(text.parse::<RepositoryUrl>(), Err(error), "{text}");
        }
    }
}

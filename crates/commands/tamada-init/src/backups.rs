//! `tamada init --backup-repo`, `--restore` and `--restore-from`: the backup settings in a new cluster's files.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tamada_config::backup_repository::{set_up, with_encryption};
use tamada_config::secrets::random_password;
use tamada_model::citus::Group;
use tamada_model::{Document, RepositoryUrl};

use crate::cluster::Options;
use crate::error::Error;
use crate::record::{AUTHORITY_DIR, PASSPHRASE_FILE, Record};
use crate::render::quoted;

const KEY: &str = "AWS_ACCESS_KEY_ID";
const KEY_SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
pub const PASSPHRASE: &str = "PGBACKREST_REPO1_CIPHER_PASS";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backups {
    pub repository: Option<RepositoryUrl>,
    pub declines_encryption: bool,
    pub credentials: Credentials,
    pub restore: Option<Restore>,
}

/// The cluster begins with a repository's data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restore {
    pub url: RepositoryUrl,
    /// `--restore-from`: the cluster is a copy, and not the successor of the one that wrote the backups.
    pub is_copy: bool,
    pub stanza: Option<String>,
    pub target_time: Option<String>,
    pub timeline: Option<u32>,
}

/// For the cluster's repository, and for the one that it is restored from. The fields are keys of `ca/cluster.json`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Credentials {
    /// The access key and its secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    s3_keys: Option<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    s3_token: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupsError {
    #[error(
        "keys for S3 need both environment variables {KEY} and {KEY_SECRET}\n\
         Hint: for the hosts' instance role, set neither these nor {TOKEN}."
    )]
    IncompleteKeys,
    #[error("{0} has a control character, or a space at one end, which pgBackRest's configuration cannot hold")]
    Unusable(&'static str),
    #[error(
        "the copy {name} could archive into the stanza that it is restored from, because --backup-repo is in {url}\n\
         Hint: give it another --backup-repo, or none. To share the repository, name the source with --stanza, and give \
         the copy another --name."
    )]
    WritesToSource { name: String, url: String },
    #[error("the target {0} is in the future\nHint: for the newest data, leave --target-time out.")]
    FutureTarget(String),
}

impl Backups {
    fn urls(&self) -> impl Iterator<Item = &RepositoryUrl> {
        self.repository.iter().chain(self.restore.as_ref().map(|restore| &restore.url))
    }

    fn uses_s3(&self) -> bool {
        self.urls().any(|url| url.s3.is_some())
    }

    /// A variable that is absent has the value from `recorded`, and empty ones stand for no keys. Temporary keys are not
    /// taken over, because they will have expired. A recorded passphrase is never dropped.
    pub fn read_credentials(
        &mut self,
        variable: impl Fn(&str) -> Option<String>,
        recorded: &Credentials,
    ) -> Result<(), BackupsError> {
        let read = |name: &'static str| match variable(name) {
            Some(text) if text.contains(char::is_control) || text.trim() != text => Err(BackupsError::Unusable(name)),
            text => Ok(text.filter(|text| !text.is_empty())),
        };
        if self.uses_s3() {
            (self.credentials.s3_keys, self.credentials.s3_token) = match (read(KEY)?, read(KEY_SECRET)?, read(TOKEN)?)
            {
                (Some(key), Some(secret), token) => (Some((key, secret)), token),
                (None, None, None) if variable(KEY).is_some() || recorded.s3_token.is_some() => (None, None),
                (None, None, None) => (recorded.s3_keys.clone(), None),
                _ => return Err(BackupsError::IncompleteKeys),
            };
        }
        self.credentials.passphrase = read(PASSPHRASE)?.or(recorded.passphrase.clone());
        Ok(())
    }

    /// For a cluster that is written to `directory`. It gets a passphrase also without a repository, which may be set
    /// up later. A repeated command keeps the recorded one, and a successor continues its stanza as that is.
    pub fn choose_credentials(&mut self, directory: &Path) -> Result<(), Error> {
        let is_successor = self.restore.as_ref().is_some_and(|restore| !restore.is_copy);
        let passphrase = match Record::read(directory) {
            Ok(record) => record.options.backups.credentials.passphrase,
            Err(_) if self.declines_encryption || is_successor => None,
            Err(_) => Some(random_password().map_err(|_| Error::Random)?),
        };
        Ok(self.read_credentials(|name| std::env::var(name).ok(), &Credentials { passphrase, ..Default::default() })?)
    }

    /// `name` is the cluster's, and so that of its own stanza.
    pub fn check_restore(&self, name: &str) -> Result<(), BackupsError> {
        let Some(restore) = &self.restore else { return Ok(()) };
        let is_ahead = |text: &&String| tamada_wire::time::instant(text) > Some(tamada_os::clock::now().wall);
        if let Some(text) = restore.target_time.as_ref().filter(is_ahead) {
            return Err(BackupsError::FutureTarget(text.clone()));
        }
        let bucket = |url: &RepositoryUrl| url.s3.as_ref().map(|bucket| bucket.name.clone());
        let is_in_source = |own: &RepositoryUrl| {
            let (path, source) = (Path::new(&own.path), Path::new(&restore.url.path));
            let shares_stanza = path == source && restore.stanza.as_ref().is_none_or(|stanza| stanza == name);
            let is_inside = ["archive", "backup"].iter().any(|part| path.starts_with(source.join(part)));
            bucket(own) == bucket(&restore.url) && (shares_stanza || is_inside)
        };
        match restore.is_copy && self.repository.as_ref().is_some_and(is_in_source) {
            true => Err(BackupsError::WritesToSource { name: name.to_owned(), url: restore.url.to_string() }),
            false => Ok(()),
        }
    }

    pub fn credentials_section(&self) -> Option<String> {
        let Credentials { s3_keys, s3_token, passphrase } = &self.credentials;
        let mut lines = String::new();
        lines.extend(
            s3_keys
                .iter()
                .map(|(key, secret)| format!("  s3_key: {}\n  s3_key_secret: {}\n", quoted(key), quoted(secret))),
        );
        lines.extend(s3_token.iter().map(|token| format!("  s3_token: {}\n", quoted(token))));
        lines.extend(passphrase.iter().map(|passphrase| {
            let options = "  pgbackrest:\n    options:\n      repo1-cipher-type: aes-256-cbc\n      repo1-cipher-pass";
            format!("{options}: {}\n", quoted(passphrase))
        }));
        (!lines.is_empty()).then(|| format!("backup:\n{lines}"))
    }

    /// Lines for the report. The operator may not know what the environment has, or what `sudo` has removed from it.
    pub fn credentials_note(&self) -> String {
        let Credentials { s3_keys, s3_token, passphrase } = &self.credentials;
        let mut note = match s3_keys {
            None if self.uses_s3() => format!("{KEY} is not set, so the hosts use their instance role for S3.\n"),
            None => String::new(),
            Some((key, _)) if s3_token.is_some() => {
                format!("The S3 key {key} is temporary. `tamadactl backups setup --s3-key KEY --s3-token` renews it.\n")
            }
            Some((key, _)) => format!("The hosts use the S3 key {key}.\n"),
        };
        if passphrase.is_some() && self.repository.is_some() && !self.declines_encryption {
            note += &format!("No encrypted backup can be restored without {AUTHORITY_DIR}/{PASSPHRASE_FILE}.\n");
        }
        note
    }
}

/// The lines of `bootstrap.dcs`.
pub fn dynamic_lines(options: &Options, group: Option<Group>) -> String {
    let mut dynamic = with_encryption(Document::new(), !options.backups.declines_encryption);
    if let Some(repository) = &options.backups.repository {
        dynamic = set_up(&dynamic, &options.name, group.map(i64::from), Some(repository));
    }
    let text = if dynamic.is_empty() { String::new() } else { tamada_config::yaml::dump(&dynamic.into()) };
    text.lines().map(|line| format!("    {line}\n")).collect()
}

/// The last lines of `bootstrap`.
pub fn restore_lines(options: &Options) -> String {
    let Some(Restore { url, is_copy, stanza, target_time, timeline }) = &options.backups.restore else {
        return String::new();
    };
    let mut lines = format!(
        "  # The first data comes from this repository, and so do settings that replace those in `dcs`.
  method: repository
  repository:
    url: {}
",
        quoted(&url.to_string())
    );
    lines.extend(stanza.iter().map(|name| format!("    stanza: {}\n", quoted(name))));
    lines.extend(target_time.iter().map(|time| format!("    target_time: {}\n", quoted(time))));
    lines.extend(timeline.iter().map(|id| format!("    timeline: {id}\n")));
    lines.extend(is_copy.then_some("    copy: true\n"));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_config::restored::Source;

    use super::*;
    use crate::cluster::tests::cluster;
    use crate::record::Secrets;

    const S3: &str = "s3://bucket/path?region=r";

    fn credentials(url: &str, variables: &[(&str, &str)], recorded: &Credentials) -> Result<Backups, BackupsError> {
        let mut backups = cluster(&format!("a --restore-from {url}")).unwrap().options.backups;
        let variable = |name: &str| variables.iter().find(|(it, _)| *it == name).map(|(_, value)| (*value).to_owned());
        backups.read_credentials(variable, recorded).map(|()| backups)
    }

    #[test]
    fn the_agent_reads_the_restore_as_it_was_asked_for() {
        let section = |line: &str| {
            let cluster = cluster(line).unwrap();
            let text = crate::render::configuration(&cluster, &cluster.hosts[0], &Secrets::generate().unwrap());
            let settings = tamada_config::yaml::parse(&text).unwrap();
            assert_eq!(settings["bootstrap"]["method"], "repository");
            Source::parse(settings["bootstrap"]["repository"].as_object().unwrap()).unwrap();
            settings["bootstrap"]["repository"].clone()
        };
        assert_eq!(section("a --backup-repo /own --restore"), json!({"url": "/own"}));
        assert_eq!(
            section(
                "a --backup-repo /own --restore-from /b --stanza 12 --target-timeline 3 --target-time 2020-01-31T13:00+01"
            ),
            json!({"url": "/b", "stanza": "12", "target_time": "2020-01-31 12:00:00.000000+00:00", "timeline": 3, "copy": true})
        );
    }

    #[test]
    fn a_restore_that_is_unclear_or_could_write_to_its_source_is_refused() {
        for line in [
            "--stanza main",
            "--restore",
            "--backup-repo /b --target-timeline 2",
            "--backup-repo /b --restore --restore-from /c",
            "--restore-from /b --target-time 2020-01-31T12:00",
            "--restore-from /b --target-timeline 0",
            "--restore-from /b --stanza ../main",
            "--restore-from /b --adopt",
            "--restore-from /b --citus-group 0=a",
        ] {
            let words = ["init", "--name", "main", "a"].into_iter().chain(line.split(' '));
            assert!(crate::definition().try_get_matches_from(words).is_err(), "{line}");
        }
        for (line, is_accepted) in [
            ("/b --backup-repo /b/", false),
            ("/b --backup-repo /b --stanza main", false),
            ("/b --backup-repo /b/archive/other --stanza other", false),
            ("s3://b/p?region=r --backup-repo s3://b/p/?region=r&uri-style=path", false),
            ("/b --target-time 2999-01-01T00:00Z", false),
            ("/b --backup-repo /b --stanza other", true),
            ("/b --backup-repo /b/staging", true),
            ("s3://b/p?region=r --backup-repo /p", true),
        ] {
            let backups = cluster(&format!("a --restore-from {line}")).unwrap().options.backups;
            assert_eq!(backups.check_restore("main").is_ok(), is_accepted, "{line}");
        }
    }

    #[test]
    fn a_new_cluster_gets_a_passphrase_unless_it_declines_or_continues_a_stanza() {
        for (line, expected) in [
            ("a", true),
            ("a --backup-repo /own --restore-from /b", true),
            ("a --backup-repo /b --restore", false),
            ("a --no-backup-encryption", false),
        ] {
            let mut options = cluster(line).unwrap().options;
            options.backups.choose_credentials(Path::new("/absent")).unwrap();
            assert_eq!(options.backups.credentials.passphrase.is_some(), expected, "{line}");
            assert_eq!(dynamic_lines(&options, None).contains("encrypted: false"), line.contains("--no-"), "{line}");
        }
    }

    #[test]
    fn credentials_come_from_the_environment_and_else_from_the_record() {
        let all = [(KEY, "k"), (KEY_SECRET, "s"), (TOKEN, "t"), (PASSPHRASE, "it's #1")];
        let (none, pass) =
            (Credentials::default(), json!({"repo1-cipher-type": "aes-256-cbc", "repo1-cipher-pass": "it's #1"}));
        let temporary = credentials(S3, &all, &none).unwrap();
        assert_eq!(
            tamada_config::yaml::parse(&temporary.credentials_section().unwrap()).unwrap()["backup"],
            json!({"s3_key": "k", "s3_key_secret": "s", "s3_token": "t", "pgbackrest": {"options": pass}})
        );
        let permanent = Credentials { s3_token: None, ..temporary.credentials.clone() };
        let passphrase = Credentials { s3_keys: None, ..permanent.clone() };
        for (url, variables, recorded, expected) in [
            ("/b", &all[..], &none, &passphrase),
            (S3, &[], &none, &none),
            (S3, &[], &permanent, &permanent),
            (S3, &[], &temporary.credentials, &passphrase),
            (S3, &[(KEY, ""), (PASSPHRASE, "")], &permanent, &passphrase),
        ] {
            assert_eq!(credentials(url, variables, recorded).unwrap().credentials, *expected, "{variables:?}");
        }
        for variables in [&all[..1], &all[1..], &all[2..], &[(PASSPHRASE, "a\nb")]] {
            assert!(credentials(S3, variables, &none).is_err(), "{variables:?}");
        }
    }
}

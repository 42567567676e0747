//! The directory `ca`: the CA's key, the secrets and the options of a cluster. `add` and `renew` need only this
//! directory, and no host needs it.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tamada_config::secrets::random_password;

use crate::application::Application;
use crate::authority::{Authority, Identity};
use crate::cli;
use crate::cluster::{Cluster, ClusterError, Host, Options, Role};
use crate::error::Error;
use crate::files::{Batch, PRIVATE, PUBLIC, read, read_if_present};
use crate::host::{self, HostArgument};
use crate::render::CA_CERTIFICATE;
use crate::secrets_key::{derived_key, derived_restapi_key};

pub const AUTHORITY_DIR: &str = "ca";
const KEY: &str = "ca.key";
pub const DESCRIPTION: &str = "cluster.json";
/// The passphrase of the backups, for the operator to use, or to write when a cluster begins to encrypt. It overrides the
/// one in [`DESCRIPTION`].
pub const PASSPHRASE_FILE: &str = "backup-passphrase";
/// The key of [`DESCRIPTION`] with the present hosts, once `add` or `replace` has run.
const HOSTS: &str = "hosts";
/// The key of [`DESCRIPTION`] with the application hosts, once `client` has run.
const APPLICATIONS: &str = "applications";
const ROLES: [(Role, &str); 3] =
    [(Role::VotingMember, "voting-member"), (Role::Member, "member"), (Role::Witness, "witness")];
/// Up to release 0.2.0, each `tamada init add` wrote one more of these files.
const ADDED: &str = "added";

#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Secrets {
    pub raft: String,
    pub rest: String,
    pub superuser: String,
    pub replication: String,
    pub rewind: String,
    pub key: String,
    pub restapi_key: String,
}

impl Secrets {
    pub fn generate() -> Result<Self, Error> {
        Self::from_fn(|_| random_password().ok()).ok_or(Error::Random)
    }

    fn from_fn(secret: impl Fn(&str) -> Option<String>) -> Option<Self> {
        Some(Self {
            raft: secret("raft")?,
            rest: secret("rest")?,
            superuser: secret("superuser")?,
            replication: secret("replication")?,
            rewind: secret("rewind")?,
            key: secret("key")?,
            restapi_key: secret("restapi_key")?,
        })
    }

    /// Release 0.2.0 stored no keys.
    fn from_json(stored: &Value) -> Option<Self> {
        let text = |name: &str| stored.get(name)?.as_str();
        let (raft, rest) = (text("raft")?, text("rest")?);
        Self::from_fn(|name| match (name, stored.get(name)) {
            ("key", None) => Some(derived_key(raft, rest, text("superuser")?, text("replication")?, text("rewind")?)),
            ("restapi_key", None) => Some(derived_restapi_key(raft, rest)),
            _ => text(name).map(str::to_owned),
        })
    }
}

/// What the hosts are to think of a former CA. The name of its file says so.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Former {
    Trusted,
    Retired,
    /// It is retired together with the next certificates, and not in a step of its own.
    Stolen,
}

impl Former {
    const ALL: [Self; 3] = [Self::Trusted, Self::Retired, Self::Stolen];

    pub fn file(self) -> &'static str {
        match self {
            Self::Trusted => "former.crt",
            Self::Retired => "retired.crt",
            Self::Stolen => "stolen.crt",
        }
    }
}

pub struct Record {
    directory: PathBuf,
    pub options: Options,
    pub secrets: Secrets,
    pub authority: Authority,
    /// After `tamada init recover`: the CAs that the cluster is leaving or has left, in PEM.
    pub former: Option<(Former, String)>,
    pub applications: Vec<Application>,
    hosts: Option<Vec<Host>>,
    /// The hosts in each of the files [`ADDED`].
    additions: Vec<Vec<HostArgument>>,
}

impl Record {
    pub fn generate(cluster_dir: &Path, options: Options) -> Result<Self, Error> {
        let (secrets, authority) = (Secrets::generate()?, Authority::generate(&options.name)?);
        Ok(Self {
            directory: cluster_dir.join(AUTHORITY_DIR),
            options,
            secrets,
            authority,
            former: None,
            applications: Vec::new(),
            hosts: None,
            additions: Vec::new(),
        })
    }

    /// Whether the directory has a record, or at least the key of one.
    pub fn exists(cluster_dir: &Path) -> bool {
        [KEY, DESCRIPTION].iter().any(|file| cluster_dir.join(AUTHORITY_DIR).join(file).exists())
    }

    /// The same CA, with new secrets.
    pub fn for_successor(self, options: Options) -> Result<Self, Error> {
        Ok(Self { options, secrets: Secrets::generate()?, hosts: None, additions: Vec::new(), ..self })
    }

    pub fn read(cluster_dir: &Path) -> Result<Self, Error> {
        let directory = cluster_dir.join(AUTHORITY_DIR);
        let damaged = |path| Error::Unexpected { path, expected: "as `tamada init` wrote it" };
        let path = directory.join(DESCRIPTION);
        if path.try_exists().is_ok_and(|exists| !exists) {
            let expected = "a cluster's directory from `tamada init`: it has no file ca/cluster.json\n\
                            Hint: name the directory that contains `ca`. If that is lost, see `tamada init recover --help`.";
            return Err(Error::Unexpected { path: cluster_dir.to_owned(), expected });
        }
        let text = read(&path)?;
        let parsed = parse(&text).zip(parse_hosts(&text)).zip(parse_applications(&text));
        let (((mut options, secrets), hosts), applications) = parsed.ok_or_else(|| damaged(path))?;
        match read_if_present(&directory.join(PASSPHRASE_FILE))?.trim() {
            "" => {}
            text if text.contains(char::is_control) => return Err(damaged(directory.join(PASSPHRASE_FILE))),
            text => options.backups.credentials.passphrase = Some(text.to_owned()),
        }
        let (certificate, key) = (read(&directory.join(CA_CERTIFICATE))?, read(&directory.join(KEY))?);
        let authority = Authority::open(&options.name, Identity { certificate, key });
        let authority = authority.map_err(|_| damaged(directory.join(KEY)))?;
        let state = Former::ALL.into_iter().find(|state| directory.join(state.file()).exists());
        let former = state.map(|state| read(&directory.join(state.file())).map(|text| (state, text))).transpose()?;
        let mut record =
            Self { directory, options, secrets, authority, former, applications, hosts, additions: Vec::new() };
        while record.next_addition().exists() {
            let path = record.next_addition();
            let hosts = read(&path)?.lines().map(str::parse).collect::<Result<_, _>>();
            record.additions.push(hosts.map_err(|_| damaged(path))?);
        }
        Ok(record)
    }

    /// Whether the cluster was created with `pg_hba` in each host's file. It may have been migrated since.
    pub fn predates_shared_hba(&self) -> bool {
        let text = read(&self.directory.join(DESCRIPTION)).unwrap_or_default();
        serde_json::from_str::<Value>(&text).is_ok_and(|description| description.get("shared_hba").is_none())
    }

    /// Reads the record for a change. No other command changes it until the file is dropped.
    pub fn lock(cluster_dir: &Path) -> Result<(Self, std::fs::File), Error> {
        let path = Self::read(cluster_dir)?.directory.join(KEY);
        let lock = std::fs::File::open(&path).map_err(Error::io("read", &path))?;
        // Some file systems have no locks.
        if let Err(std::fs::TryLockError::WouldBlock) = lock.try_lock() {
            let expected = "free: another `tamada init` is changing it";
            return Err(Error::Unexpected { path: cluster_dir.to_owned(), expected });
        }
        Ok((Self::read(cluster_dir)?, lock))
    }

    /// The cluster with all hosts that have been added or moved, and without the application hosts.
    pub fn cluster(&self) -> Result<Cluster, ClusterError> {
        match &self.hosts {
            Some(hosts) => Cluster::with_hosts(self.options.clone(), hosts.clone()),
            None => Cluster::new(self.options.clone(), &self.additions.concat()),
        }
    }

    /// Whether a command with this cluster's options wrote the record. Hosts may have been added since.
    pub fn is_of(&self, wanted: &Cluster) -> bool {
        let mut options = self.options.clone();
        let is_wanted = |name: &String| wanted.hosts.iter().any(|host| host.name == *name);
        options.sites.retain(|placement| is_wanted(&placement.host));
        options.citus.groups.retain(|assignment| is_wanted(&assignment.host));
        let has_all = |cluster: Cluster| wanted.hosts.iter().all(|host| cluster.hosts.contains(host));
        options == wanted.options && self.cluster().is_ok_and(has_all)
    }

    pub fn write(&self, batch: &mut Batch) {
        let description = describe(&self.options, &self.secrets);
        self.write_authority(batch);
        self.write_description(&description, batch);
    }

    fn write_description(&self, description: &Value, batch: &mut Batch) {
        if let Some(passphrase) = &self.options.backups.credentials.passphrase {
            batch.file(self.directory.join(PASSPHRASE_FILE), format!("{passphrase}\n"), PRIVATE);
        }
        batch.file(self.directory.join(DESCRIPTION), format!("{description:#}\n"), PRIVATE);
    }

    pub fn write_authority(&self, batch: &mut Batch) {
        batch.private_directory(&self.directory);
        batch.file(self.directory.join(KEY), self.authority.key(), PRIVATE);
        batch.file(self.directory.join(CA_CERTIFICATE), self.authority.certificate.clone(), PUBLIC);
        if let Some((state, text)) = &self.former {
            batch.file(self.directory.join(state.file()), text.clone(), PUBLIC);
        }
    }

    /// Plans a host's `directory`, with the CAs that the host is to trust, and those that it must not.
    pub fn write_trust(&self, directory: &Path, batch: &mut Batch) {
        batch.private_directory(directory);
        let mut trusted = self.authority.certificate.clone();
        match &self.former {
            Some((Former::Trusted, text)) => trusted += text,
            Some((Former::Stolen, text)) => batch.file(directory.join(Former::Retired.file()), text.clone(), PUBLIC),
            Some((Former::Retired, _)) | None => {}
        }
        batch.file(directory.join(CA_CERTIFICATE), trusted, PUBLIC);
    }

    /// For a new host's directory, whose certificate the others may not accept yet.
    pub fn trust_note(&self) -> &'static str {
        match self.former {
            Some((Former::Trusted, _)) => {
                "\nThe other hosts must trust the new CA first. Unless that is done, run `tamada init renew` with --trust.\n"
            }
            Some((Former::Retired | Former::Stolen, _)) | None => "",
        }
    }

    /// Hosts that are added from now on do not trust the former CA.
    pub fn retire_former(&self) -> Result<(), Error> {
        let [from, to] = [Former::Trusted, Former::Retired].map(|state| self.directory.join(state.file()));
        if from.exists() { std::fs::rename(&from, to).map_err(Error::io("rename", &from)) } else { Ok(()) }
    }

    /// Plans a description in place of the former cluster's. It lists the hosts, so the files [`ADDED`] have no effect.
    pub fn write_successor(&self, cluster: &Cluster, batch: &mut Batch) {
        let mut description = describe(&self.options, &self.secrets);
        description[HOSTS] = describe_hosts(cluster);
        description[APPLICATIONS] = json!(cluster.applications);
        self.write_description(&description, batch);
    }

    /// Plans the description with this cluster's hosts and virtual IPs. Its other keys stay.
    pub fn write_change(&self, cluster: &Cluster, batch: &mut Batch) -> Result<(), Error> {
        let path = self.directory.join(DESCRIPTION);
        let mut description: Value =
            serde_json::from_str(&read(&path)?).map_err(|error| Error::io("read", &path)(error.into()))?;
        description["arguments"] = cli::arguments(&cluster.options).into();
        description[HOSTS] = describe_hosts(cluster);
        if cluster.applications != self.applications {
            description[APPLICATIONS] = json!(cluster.applications);
        }
        batch.file(path, format!("{description:#}\n"), PRIVATE);
        Ok(())
    }

    fn next_addition(&self) -> PathBuf {
        self.directory.join(format!("{ADDED}.{}", self.additions.len() + 1))
    }
}

/// `synchronous` is not among the arguments: earlier releases know no `--async`, and their clusters are asynchronous
/// without it.
pub fn describe(options: &Options, secrets: &Secrets) -> Value {
    let mut description = json!({
        "arguments": cli::arguments(options), "synchronous": options.is_synchronous, "adopted": options.adopted,
        "secrets": secrets, "shared_hba": true,
    });
    for (key, value) in json!(options.backups.credentials).as_object().into_iter().flatten() {
        description[key] = value.clone();
    }
    description
}

pub fn describe_hosts(cluster: &Cluster) -> Value {
    let describe = |host: &Host| {
        let role = ROLES.iter().find(|(role, _)| *role == host.role).map(|(_, word)| word);
        json!({"name": host.name, "address": host.address.to_string(), "role": role, "added": host.is_added})
    };
    cluster.hosts.iter().map(describe).collect()
}

pub fn parse(text: &str) -> Option<(Options, Secrets)> {
    let description: Value = serde_json::from_str(text).ok()?;
    let arguments: Vec<String> = serde_json::from_value(description.get("arguments")?.clone()).ok()?;
    let matches = cli::definition().no_binary_name(true).try_get_matches_from(arguments).ok()?;
    // A subcommand needs neither a name nor hosts.
    if matches.subcommand().is_some() {
        return None;
    }
    let secrets = Secrets::from_json(description.get("secrets")?)?;
    let is_synchronous = description.get("synchronous").map_or(Some(false), Value::as_bool)?;
    let adopted = serde_json::from_value(description["adopted"].clone()).ok()?;
    let mut options = Options { is_synchronous, adopted, ..cli::options(&matches) };
    options.backups.credentials = serde_json::from_value(description).ok()?;
    Some((options, secrets))
}

/// The outer `None` means that the text is damaged.
pub fn parse_hosts(text: &str) -> Option<Option<Vec<Host>>> {
    let description: Value = serde_json::from_str(text).ok()?;
    let Some(hosts) = description.get(HOSTS) else { return Some(None) };
    let parse = |entry: &Value| {
        Some(Host {
            name: host::name(entry["name"].as_str()?).ok()?,
            address: entry["address"].as_str()?.parse().ok()?,
            role: ROLES.iter().find(|(_, word)| entry["role"] == *word)?.0,
            is_added: entry["added"].as_bool()?,
            join_id: None,
            may_bootstrap: true,
        })
    };
    hosts.as_array()?.iter().map(parse).collect::<Option<_>>().map(Some)
}

pub fn parse_applications(text: &str) -> Option<Vec<Application>> {
    let description: Value = serde_json::from_str(text).ok()?;
    let applications: Option<Vec<Application>> = serde_json::from_value(description[APPLICATIONS].clone()).ok()?;
    Some(applications.unwrap_or_default()).filter(|all| all.iter().all(|each| host::name(&each.name).is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn every_option_and_secret_is_read_back() {
        let line = "a=fd00::1 b --witness w=10.0.0.3 --vip 10.0.0.9 --clients 10.1.0.0/16 --port 6000 --interface e \
                    --bin-dir /b --data-dir /d";
        let formation = format!("{line} --citus-group 0=a --citus-group 1=b --citus-database shop");
        let copy = "a --restore-from s3://b?region=r --stanza s --target-time 2020-01-31T12:00+01 --target-timeline 2";
        let restores = [copy, "a --backup-repo /b --restore"].map(str::to_owned);
        let lines = [line.to_owned(), format!("{line} --async"), format!("{line} --sync-strict"), formation];
        for line in lines.into_iter().chain(restores) {
            let (mut options, secrets) = (cluster(&line).unwrap().options, Secrets::generate().unwrap());
            options.backups.read_credentials(|name| Some(name.to_lowercase()), &Default::default()).unwrap();
            assert_eq!(parse(&describe(&options, &secrets).to_string()), Some((options, secrets)));
        }
    }

    #[test]
    fn only_the_cluster_of_an_earlier_release_has_derived_keys() {
        let new = Secrets::generate().unwrap();
        let key = derived_key(&new.raft, &new.rest, &new.superuser, &new.replication, &new.rewind);
        let restapi_key = derived_restapi_key(&new.raft, &new.rest);
        let cluster = cluster("a b --witness w").unwrap();
        for host in &cluster.hosts {
            let text = crate::render::configuration(&cluster, host, &new);
            let found = [&new.restapi_key, &new.key, &restapi_key, &key].map(|key| text.contains(key));
            assert_eq!(found, [true, host.role != Role::Witness, false, false], "{text}");
        }
        let mut stored = json!(new);
        stored.as_object_mut().unwrap().retain(|name, _| !name.ends_with("key"));
        assert_eq!(Secrets::from_json(&stored), Some(Secrets { key, restapi_key, ..new }));
    }

    #[test]
    fn the_arguments_of_a_subcommand_describe_no_cluster() {
        let description = json!({"arguments": ["show", "main"], "secrets": Secrets::generate().unwrap()});
        assert_eq!(parse(&description.to_string()), None);
    }

    #[test]
    fn the_cluster_of_an_earlier_release_stays_asynchronous() {
        let (options, secrets) = (cluster("a b c").unwrap().options, Secrets::generate().unwrap());
        let text = json!({"arguments": cli::arguments(&options), "secrets": secrets}).to_string();
        assert_eq!(parse(&text), Some((Options { is_synchronous: false, ..options }, secrets)));
    }
}

//! `tamada init recover`: rebuilds a lost directory `ca` from a running member.
//!
//! The member's file has the secrets, and the store has the hosts. The CA's key is on no host, so the CA is new, and
//! `tamada init renew` moves the cluster to it.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tamada_config::secrets::{Name, Sealed, copy, login, passphrase};
use tamada_config::{CheckedConfig, Environment, LocalConfig, backup_repository, format_errors, pooler, value_at};
use tamada_diagnose::NamedCluster;
use tamada_diagnose::store::NodeStatuses;
use tamada_model::{Document, MemberName, SynchronousMode};
use tamada_net::address::split;
use tamada_net::tls::Certificate;

use crate::adopt::{Adopted, ROLES};
use crate::application::Application;
use crate::authority::pem_blocks;
use crate::backups::Backups;
use crate::cluster::{Cluster, Host, Options, Role, default_name};
use crate::error::Error;
use crate::files::{Batch, read};
use crate::host::{Address, HostArgument, SyntaxError};
use crate::install::{HostError, address, setting, vips};
use crate::record::{AUTHORITY_DIR, Former, Record, Secrets};
use crate::render::{CA_CERTIFICATE, CERTIFICATE, MEMBER_FILE};
use crate::script::Script;
use crate::sites::Placement;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const EXISTS_HINT: &str = "move that directory away, or name another.";

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("this host has no {0}\nHint: run this as root on a database host of the cluster.")]
    NoMember(String),
    #[error(
        "this host's configuration lacks {0}, so it is not from `tamada init`\n\
         Hint: for a cluster of release 0.2.0, first run `sudo tamada init migrate` on each host."
    )]
    NotFromInit(&'static str),
    #[error("the directory of a Citus formation cannot be rebuilt")]
    Formation,
    #[error("the DCS, which lists the hosts, cannot be read: {0}\nHint: see `sudo tamadactl why`.")]
    Unreadable(String),
    #[error(transparent)]
    Host(#[from] SyntaxError),
}

/// What the store knows of the cluster.
struct Survey {
    named: NamedCluster,
    /// The name, if it has one, and the host of each node of the store.
    nodes: Vec<(Option<String>, String)>,
}

/// With `is_stolen`, the former CA is retired at once, and the secrets that no command can rotate are new.
pub fn run(directory: &Path, config_dir: &Path, is_stolen: bool, script: &mut Script) -> Result<String, Error> {
    let (local, checked) = member_configuration(&config_dir.join(MEMBER_FILE))?;
    let mut secrets = secrets(local.document())?;
    if is_stolen {
        let Secrets { raft, key, restapi_key, .. } = Secrets::generate()?;
        secrets = Secrets { raft, key, restapi_key, ..secrets };
    }
    let survey = survey(&checked)?;
    let hosts = hosts(&survey)?;
    let options = options(&local, &checked, &survey.named, &hosts)?;
    let cluster = Cluster::with_applications(options, hosts, poolers(&survey.named)?)?;

    let (former, others) = authorities(config_dir, is_stolen)?;
    let mut record = Record::generate(directory, cluster.options.clone())?;
    record.secrets = secrets;
    record.former = Some((if is_stolen { Former::Stolen } else { Former::Trusted }, former));
    let mut batch = Batch::default();
    batch.private_directory(directory);
    record.write_authority(&mut batch);
    record.write_successor(&cluster, &mut batch);
    batch.create(EXISTS_HINT)?;
    script.has_changed = true;

    let names = cluster.hosts.iter().map(|host| &host.name).chain(cluster.applications.iter().map(|host| &host.name));
    let others = match others {
        0 => String::new(),
        count => format!(
            "\nNOTE: this host trusts {count} more CAs, which stay. Check {}.",
            config_dir.join(CA_CERTIFICATE).display()
        ),
    };
    Ok(format!(
        "Wrote {}, with a new CA, for the hosts {}. The cluster is unchanged.{others}\n\
         Record each application host without a pooler again, with `tamada init client`.\n\
         Move the directory off this host, and go on as in operate/secrets-directory.md of the manual.",
        directory.join(AUTHORITY_DIR).display(),
        Vec::from_iter(names.map(String::as_str)).join(", ")
    ))
}

/// With its drop-ins, and without the caller's variables, which could name another cluster.
pub fn installed_configuration(path: &Path) -> Result<LocalConfig, HostError> {
    let invalid = |errors| HostError::Invalid { path: path.to_owned(), errors };
    tamada_config::load(Some(path), Environment::new([])).map_err(|failure| invalid(failure.to_string()))
}

fn member_configuration(path: &Path) -> Result<(LocalConfig, CheckedConfig), Error> {
    if path.try_exists().is_ok_and(|exists| !exists) {
        return Err(RecoverError::NoMember(path.display().to_string()).into());
    }
    read(path)?;
    let local = installed_configuration(path)?;
    if local.document().contains_key("citus") {
        return Err(RecoverError::Formation.into());
    }
    let invalid = |errors: Vec<_>| HostError::Invalid { path: path.to_owned(), errors: format_errors(&errors) };
    let checked = tamada_config::check(&local, None).map_err(invalid)?;
    Ok((local, checked))
}

/// Those of the file. A new host reads the rotated passwords from the cluster, as the others do.
fn secrets(document: &Document) -> Result<Secrets, RecoverError> {
    let secret = |path| {
        let value = value_at(document, path).map(tamada_model::document::scalar_text);
        value.ok_or(RecoverError::NotFromInit(path))
    };
    Ok(Secrets {
        raft: secret("raft.password")?,
        rest: secret("restapi.authentication.password")?,
        superuser: secret("postgresql.authentication.superuser.password")?,
        replication: secret("postgresql.authentication.replication.password")?,
        rewind: secret("postgresql.authentication.rewind.password")?,
        key: secret("secrets.key")?,
        restapi_key: secret("secrets.restapi_key")?,
    })
}

fn survey(checked: &CheckedConfig) -> Result<Survey, RecoverError> {
    let raft = checked.dcs.raft().ok_or(RecoverError::NotFromInit("raft"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| RecoverError::Unreadable(error.to_string()))?;
    let survey = runtime.block_on(async {
        let statuses = NodeStatuses::of(raft).await;
        let nodes = &statuses.of_majority().ok_or_else(|| statuses.why_no_majority())?.members;
        let dcs = tamada_dcs_backends::open(&checked.dcs, checked.dcs_scope.clone());
        let cluster =
            dcs.map_err(|error| error.to_string())?.read(READ_TIMEOUT).await.map_err(|error| error.to_string())?;
        Ok(Survey {
            named: NamedCluster { scope: checked.me.scope.clone(), group: None, cluster },
            nodes: nodes.iter().map(|node| (node.name.clone(), split(&node.address).0.to_owned())).collect(),
        })
    });
    runtime.shutdown_background();
    survey.map_err(RecoverError::Unreadable)
}

/// The cluster has run, so none of them may bootstrap a store again.
fn hosts(Survey { named, nodes }: &Survey) -> Result<Vec<Host>, RecoverError> {
    let host = |name: &str, address: &str, role| {
        let (name, address) = (crate::host::name(name)?, address.trim_matches(['[', ']']).parse()?);
        Ok(Host { name, address, role, is_added: true, join_id: None, may_bootstrap: false })
    };
    let mut hosts = Vec::<Host>::new();
    let mut nodes = nodes.clone();
    for (name, address) in named.cluster.hosts_by_member() {
        let is_its = |(node, host): &mut (Option<String>, String)| {
            node.as_ref().map_or(*host == address, |node| node == name.as_str())
        };
        let has_node = nodes.extract_if(.., is_its).count() > 0;
        let found: Result<_, SyntaxError> =
            host(name.as_str(), &address, if has_node { Role::VotingMember } else { Role::Member });
        hosts.push(found?);
    }
    for ((name, address), number) in nodes.into_iter().zip(1..) {
        hosts.push(host(&name.unwrap_or_else(|| default_name(Role::Witness, number)), &address, Role::Witness)?);
    }
    Ok(hosts)
}

fn poolers(named: &NamedCluster) -> Result<Vec<Application>, RecoverError> {
    let application = |pooler: pooler::Pooler| {
        Ok(Application { address: pooler.host.parse::<Address>()?, name: pooler.name, pooler_port: Some(pooler.port) })
    };
    pooler::registered(&named.config_in_force(), &mut Vec::new()).into_iter().map(application).collect()
}

/// New hosts get this member's port and paths.
fn options(
    local: &LocalConfig,
    checked: &CheckedConfig,
    named: &NamedCluster,
    hosts: &[Host],
) -> Result<Options, Error> {
    let (document, dynamic) = (local.document(), named.config_in_force());
    let (settings, _) = tamada_config::dynamic::shared_settings(&dynamic, checked.dcs.name());
    let arguments = |are_witnesses: bool| {
        let chosen = hosts.iter().filter(|host| (host.role == Role::Witness) == are_witnesses);
        chosen.map(|host| HostArgument { name: Some(host.name.clone()), address: host.address.clone() }).collect()
    };
    let placement = |host: &Host| {
        let site = named.cluster.site_of(&MemberName::new(&*host.name)).or(settings.voter_sites.get(&host.name))?;
        Some(Placement { site: site.to_string(), host: host.name.clone() })
    };
    let text = |path: &str| value_at(document, path).map(tamada_model::document::scalar_text);
    let stored = Sealed::of(&named.cluster).open(&checked.secrets_keys).merged(copy::load(local));
    let credentials = json!({
        "s3_keys": text("backup.s3_key").zip(text("backup.s3_key_secret")),
        "passphrase": passphrase(&local.with_secrets(stored)),
    });
    let is_adopted = login(local, Name::Superuser).0.as_deref() == Some(ROLES[0]);
    let adopted = is_adopted.then(|| Adopted::of_member(&checked.me.name, &checked.postgres)).transpose()?;
    Ok(Options {
        name: named.scope.clone(),
        members: arguments(false),
        witnesses: arguments(true),
        sites: hosts.iter().filter_map(placement).collect(),
        citus: crate::citus::Formation { groups: Vec::new(), database: None },
        vips: vips(document).into_iter().filter_map(|(_, text)| crate::cli::virtual_ip(text).ok()).collect(),
        clients: Vec::new(),
        port: address(document, "postgresql.connect_address").map_or(tamada_model::POSTGRES_PORT, |(_, port)| port),
        interface: None,
        bin_dir: setting(document, "postgresql.bin_dir").filter(|_| !is_adopted).map(str::to_owned),
        data_dir: setting(document, "postgresql.data_dir").filter(|_| !is_adopted).map(str::to_owned),
        is_synchronous: settings.synchronous_mode != SynchronousMode::Off,
        is_strict: settings.synchronous_mode_strict,
        has_fast_failover: settings.fast_failover,
        adopted,
        backups: Backups {
            repository: backup_repository::url(&dynamic),
            declines_encryption: !backup_repository::may_encrypt(&dynamic),
            credentials: serde_json::from_value(credentials).unwrap_or_default(),
            restore: None,
        },
    })
}

/// The CAs to leave, and how many others the host trusts. Those may be a company's, or a source cluster's. After a theft,
/// every CA from `tamada init` goes, because the thief may have the one to which the cluster was moving.
fn authorities(config_dir: &Path, is_stolen: bool) -> Result<(String, usize), Error> {
    let (path, own) = (config_dir.join(CA_CERTIFICATE), Certificate::all_in(&read(&config_dir.join(CERTIFICATE))?));
    let trusted = read(&path)?;
    let (former, others): (Vec<_>, Vec<_>) = pem_blocks(&trusted).partition(|(_, authority)| {
        own.iter().any(|own| own.is_signed_by(authority))
            || is_stolen && authority.common_name() == tamada_net::tls::AUTHORITY_NAME
    });
    if former.is_empty() {
        return Err(Error::Unexpected { path, expected: "the CA of this host's certificate" });
    }
    Ok((former.iter().map(|(text, _)| format!("{}\n", text.trim())).collect(), others.len()))
}

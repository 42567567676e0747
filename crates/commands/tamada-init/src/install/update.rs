//! Installs a directory from `tamada init add`, `replace` or `renew` on the host that already is that host.
//!
//! The certificates identify it: the new one is from the installed CA, and has the subject of the installed one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use tamada_model::Document;
use tamada_net::tls::Certificate;

use super::addresses::{self, own_host};
use super::service::{HostKind, Service};
use super::trust::Trust;
use super::user::User;
use super::{HostError, InstallOptions, network, new_secrets, plan_state_directories, setting};
use crate::error::Error;
use crate::files::{Batch, PRIVATE, PUBLIC, read};
use crate::generate::load;
use crate::render::{CA_CERTIFICATE, CERTIFICATE, KEY};
use crate::script::Script;
use crate::secrets_key::derived_restapi_key;

/// Exists from before a change of the configuration until `--start` has restarted the service.
pub const RESTART_PENDING: &str = "restart-pending";

#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error(
        "{} {cause}\n\
         Hint: install this host's own directory. To give the machine a new identity, stop its service, and move its data \
         and the files in {config_dir} away.",
        path.display()
    )]
    OtherHost { path: PathBuf, cause: String, config_dir: String },
    #[error("{} is older than the installed certificate\nHint: copy this host's latest directory here.", .0.display())]
    Outdated(PathBuf),
    #[error(
        "the new certificate does not cover {0}, the installed address\n\
         Hint: to change an address, install the directory from `tamada init replace`."
    )]
    NotCovered(String),
    #[error(
        "cannot change {0} in the installed file\nHint: write that section with one key on each line, and try again."
    )]
    Layout(&'static str),
    #[error(
        "{} is from the CA that this directory retires\n\
         Hint: first install new certificates on every host, from `tamada init renew` without --retire.",
        .0.display()
    )]
    FromRetiredAuthority(PathBuf),
    #[error(
        "the host does not trust the new CA yet\nHint: first install the directories from `tamada init renew --trust` on every host."
    )]
    NotTrustedYet,
    #[error(
        "{key} comes from a drop-in or a file of its own\nHint: give it the value in {} there, and repeat the command.",
        source_file.display()
    )]
    SecretElsewhere { key: &'static str, source_file: PathBuf },
}

/// `None` if the directory is for a first installation.
pub fn run(options: &InstallOptions, script: &mut Script) -> Result<Option<String>, Error> {
    let (source, target) = (options.source.as_path(), Path::new(&options.config_dir));
    let kinds = [HostKind::Witness, HostKind::Member];
    let kind_in = |directory: &Path| kinds.into_iter().find(|kind| directory.join(kind.file()).exists());
    let Some(kind) = kind_in(source).or_else(|| kind_in(target)) else { return Ok(None) };
    let (file, service) = (kind.file(), kind.service());
    if !target.join(file).exists() || !source.join(CERTIFICATE).exists() {
        return Ok(None);
    }
    let parse = |path: PathBuf| -> Result<_, Error> {
        let text = read(&path)?;
        Ok((load(&text).map_err(|errors| HostError::Invalid { path, errors })?, text))
    };
    let generated = kind_in(source).map(|_| parse(source.join(file))).transpose()?;
    if generated.as_ref().is_some_and(|(new, _)| setting(new.document(), "raft.join").is_none()) {
        return Ok(None);
    }
    let trust = Trust::plan(options)?;
    let (old_certificate, new_certificate) = check_identity(options, &trust)?;
    let (installed, old_text) = parse(target.join(file))?;
    let (mut batch, mut notes) = (Batch::for_installed(target), String::new());
    if let Some((new, _)) = &generated {
        let (old, new) = (installed.document(), new.document());
        if is_of_successor(old, new) {
            let cause = "is for the successor of the cluster that is installed here: its passwords differ".to_owned();
            let (path, config_dir) = (source.join(file), options.config_dir.clone());
            return Err(UpdateError::OtherHost { path, cause, config_dir }.into());
        }
        if options.checks_network {
            network::check_address(new)?;
        }
        // The disk with the data may be new.
        plan_state_directories(old, &User::find(options.user.as_deref().unwrap_or(service.user()))?, &mut batch)?;
        let text = addresses::with_addresses(&old_text, old, new)?;
        let was_recorded = |ip: IpAddr| old_certificate.covers(&ip.to_string());
        let (text, missing) = addresses::with_vips(&text, old, new, was_recorded, options.interface.as_deref());
        notes.extend(
            missing.iter().map(|vip| format!("\nNOTE: the installed `vip` section lacks {vip}, and is left so.")),
        );
        if text != old_text {
            batch.file(target.join(RESTART_PENDING), String::new(), PUBLIC);
            // It precedes the certificate, from which a repeated command learns the former virtual IPs.
            batch.file(target.join(file), text, PRIVATE);
        }
    } else if let Some(host) = own_host(installed.document()).filter(|host| !new_certificate.covers(host)) {
        return Err(UpdateError::NotCovered(host).into());
    } else if trust.retires {
        let text = new_secrets::edited(&old_text, &target.join(file), source)?;
        if text != old_text {
            new_secrets::reseal_copy(&target.join(file), &text)?;
            batch.file(target.join(RESTART_PENDING), String::new(), PUBLIC);
            batch.file(target.join(file), text, PRIVATE);
        }
    }
    read(&target.join(KEY))?;
    for name in [KEY, CERTIFICATE] {
        batch.file(target.join(name), read(&source.join(name))?, PRIVATE);
    }
    // Last, so that a repeated command still finds the CA to retire.
    batch.file(target.join(CA_CERTIFICATE), trust.text, PUBLIC);
    if options.starts {
        service.check_available()?;
    }
    let (from, to) = (source.display(), target.display());
    let has_changes = batch.skip_identical()?;
    let report = match has_changes {
        true => format!("Updated {to} from {from}. The former files end in .old.N."),
        false => format!("{from} is already installed in {to}."),
    };
    batch.replace()?;
    script.has_changed = has_changes;
    Ok(Some(format!("{report}{notes}\n{}", apply(options, service, script)?)))
}

/// `init --restore` keeps the CA, and replaces both the store's password and the keys. Either alone may have been changed
/// by hand, and keys that are derived from the passwords change with those.
fn is_of_successor(old: &Document, new: &Document) -> bool {
    const PASSWORD: &str = "raft.password";
    const KEY: &str = "secrets.restapi_key";
    let rest = ["restapi", "ctl"].iter().find_map(|section| new.get(*section)?["authentication"]["password"].as_str());
    let derived = derived_restapi_key(setting(new, PASSWORD).unwrap_or_default(), rest.unwrap_or_default());
    let has_random_key = setting(new, KEY).is_some_and(|key| key != derived);
    has_random_key && [PASSWORD, KEY].iter().all(|path| setting(old, path) != setting(new, path))
}

/// PostgreSQL needs a reload for a new certificate, and the store's node a restart for a new address.
pub fn apply(options: &InstallOptions, service: Service, script: &mut Script) -> Result<String, Error> {
    let (marker, unit) = (Path::new(&options.config_dir).join(RESTART_PENDING), service.unit());
    let needs_restart = marker.exists();
    if !options.starts {
        let action = if needs_restart { "restart" } else { "start or reload" };
        return Ok(format!("To {action} {unit}.service, run this command again with --start."));
    }
    script.has_changed |= needs_restart || !service.is_started();
    if !needs_restart {
        service.enable_and("reload-or-restart")?;
        return Ok(format!("{unit}.service is reloading, or starting if it was stopped."));
    }
    service.enable_and("restart")?;
    std::fs::remove_file(&marker).map_err(Error::io("remove", &marker))?;
    Ok(format!("{unit}.service is restarting; `systemctl status {unit}` shows its progress."))
}

/// Returns the installed certificate and the new one.
fn check_identity(options: &InstallOptions, trust: &Trust) -> Result<(Certificate, Certificate), Error> {
    let (path, target) = (options.source.join(CERTIFICATE), Path::new(&options.config_dir));
    let (old, new) = (certificates(&target.join(CERTIFICATE))?.remove(0), certificates(&path)?.remove(0));
    let config_dir = options.config_dir.clone();
    if !trust.admits(&new) {
        let cause = "is not from the CA that is installed here".to_owned();
        return Err(UpdateError::OtherHost { path, cause, config_dir }.into());
    }
    // If this host lacks the CA, the others probably do too, and would refuse the certificate.
    if !trust.retires
        && !certificates(&target.join(CA_CERTIFICATE))?.iter().any(|authority| new.is_signed_by(authority))
    {
        return Err(UpdateError::NotTrustedYet.into());
    }
    if old.common_name() != new.common_name() {
        let cause = format!("is for another host, {}; this is {}", new.common_name(), old.common_name());
        return Err(UpdateError::OtherHost { path, cause, config_dir }.into());
    }
    if new.is_older_than(&old) {
        return Err(UpdateError::Outdated(path).into());
    }
    let path = options.source.join(KEY);
    if !new.has_private_key(&read(&path)?) {
        let expected = "the key of the certificate beside it; copy the directory again";
        return Err(Error::Unexpected { path, expected });
    }
    Ok((old, new))
}

/// At least one.
fn certificates(path: &Path) -> Result<Vec<Certificate>, Error> {
    let found = Some(Certificate::all_in(&read(path)?)).filter(|found| !found.is_empty());
    found.ok_or_else(|| Error::Unexpected { path: path.to_owned(), expected: "a certificate" })
}

//! Puts the cluster's secrets in the place of the file's.

use std::collections::BTreeSet;

use tamada_model::{BasicAuth, Credentials, CtlConfig, Document, ManagedRepository, Secret};

use super::{Entry, Name, Secrets, Stage};
use crate::check::{credentials, ctl_config};
use crate::path::text;
use crate::rows::key;
use crate::{CheckedConfig, LocalConfig, legacy};

pub fn apply(mut checked: CheckedConfig, secrets: &Secrets) -> CheckedConfig {
    let postgres = &mut checked.postgres;
    for credentials in [&mut postgres.superuser, &mut postgres.replication].into_iter().chain(&mut postgres.rewind) {
        role(credentials, secrets);
    }
    let mut repository = postgres.pgbackrest.as_mut().and_then(|tool| tool.managed.as_mut());
    if let Some((repository, entry)) = repository.as_mut().zip(secrets.get(Name::Passphrase)) {
        let options = [ManagedRepository::CIPHER, (ManagedRepository::PASSPHRASE, entry.value.as_str())];
        repository.options.extend(options.map(|(name, value)| (name.to_owned(), Secret::new(value))));
    }
    if let Some((repository, keys)) = repository.zip(s3_keys(secrets)) {
        (repository.s3_key, repository.s3_key_secret) = (Some(Secret::new(&keys.user)), Some(Secret::new(&keys.value)));
        repository.s3_token = keys.token.as_ref().map(Secret::new);
    }
    checked.restapi.second_password = rest(&mut checked.restapi.authentication, secrets);
    checked.ctl = secrets.applied_to(checked.ctl);
    checked.notify.webhook = webhook(secrets).or(checked.notify.webhook);
    checked
}

impl Secrets {
    pub fn applied_to(&self, mut ctl: CtlConfig) -> CtlConfig {
        rest(&mut ctl.authentication, self);
        ctl
    }
}

/// The user and the password in force, as far as the configuration has them.
pub fn login(local: &LocalConfig, name: Name) -> (Option<String>, Option<Secret>) {
    if !name.is_role() {
        let authentication = local.secrets().applied_to(ctl_config(&with_present_names(local))).authentication;
        return authentication.map(|auth| (auth.username, auth.password)).unzip();
    }
    let credentials = role_login(local, name);
    (credentials.username, credentials.password)
}

/// Like [`login`] for a database role, with the options of its connections.
pub fn role_login(local: &LocalConfig, name: Name) -> Credentials {
    let mut credentials = credentials(&with_present_names(local), name.text()).unwrap_or_default();
    role(&mut credentials, local.secrets());
    credentials
}

/// The passphrase for `backup.repository`: the stored one, or else that of the file.
pub fn passphrase(local: &LocalConfig) -> Option<String> {
    let of_file = || text(local.document(), &format!("backup.pgbackrest.options.{}", ManagedRepository::PASSPHRASE));
    local.secrets().get(Name::Passphrase).map(|entry| entry.value.clone()).or_else(of_file)
}

fn with_present_names(local: &LocalConfig) -> Document {
    let mut document = local.document().clone();
    legacy::rewrite(&mut document);
    crate::restored::rename_roles(&mut document, local.secrets());
    document
}

/// Whether the value of this key comes from the cluster's secrets.
pub fn overrides(secrets: &Secrets, effective: &Document, path: &str) -> bool {
    if path == key!("notify.webhook") {
        return webhook(secrets).is_some();
    }
    if [key!("backup.s3_key"), key!("backup.s3_key_secret"), key!("backup.s3_token")].contains(&path) {
        return s3_keys(secrets).is_some();
    }
    let Some(section) = path.strip_suffix(".password") else { return false };
    let Some(user) = text(effective, &format!("{section}.username")) else { return false };
    match section {
        "restapi.authentication" | "ctl.authentication" => of_rest_user(secrets, &user).is_some(),
        _ => section.starts_with("postgresql.authentication.") && secrets.of_role(&user).is_some(),
    }
}

pub fn webhook(secrets: &Secrets) -> Option<Secret> {
    Some(Secret::new(&secrets.get(Name::Webhook)?.value)).filter(|url| !url.is_empty())
}

fn s3_keys(secrets: &Secrets) -> Option<&Entry> {
    secrets.get(Name::S3).filter(|keys| !keys.value.is_empty())
}

fn role(credentials: &mut Credentials, secrets: &Secrets) {
    let Some(user) = &credentials.username else { return };
    let values: BTreeSet<_> = secrets.all_of_role(user).flat_map(Entry::values).collect();
    let mut newest_first = values.into_iter().rev().map(|(_, value)| Secret::new(value));
    let Some(password) = newest_first.next() else { return };
    let of_file = credentials.password.replace(password.clone());
    credentials.former_passwords = newest_first.chain(of_file).filter(|former| *former != password).collect();
}

fn of_rest_user<'s>(secrets: &'s Secrets, user: &str) -> Option<&'s Entry> {
    secrets.get(Name::RestApi).filter(|entry| entry.user == user)
}

/// Sets the password that clients send, and returns the one that servers accept besides.
fn rest(authentication: &mut Option<BasicAuth>, secrets: &Secrets) -> Option<Secret> {
    let authentication = authentication.as_mut()?;
    let entry = of_rest_user(secrets, &authentication.username)?;
    let old = entry.former.last().map_or_else(|| authentication.password.clone(), |(_, old)| Secret::new(old));
    let new = Secret::new(&entry.value);
    let (sent, second) = match entry.stage {
        Stage::Accepted => (old, Some(new)),
        Stage::Sent => (new, Some(old)),
        Stage::Complete => (new, None),
    };
    authentication.password = sent;
    second
}

//! Removes the secrets from a directory once it is installed. Its certificate stays, and tells a repeated command that
//! there is nothing left to do.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::service::HostKind;
use super::trust::Trust;
use super::user::User;
use super::{
    EXISTS_HINT, HostError, InstallOptions, VIP_DROP_IN_FILE, complete, data_directories, mounts, plan_drop_ins,
    plan_state_directories, update, with_placeholder,
};
use crate::application::pooler;
use crate::error::Error;
use crate::files::{Batch, PUBLIC, read, read_if_present};
use crate::generate::load;
use crate::render::{CA_CERTIFICATE, CERTIFICATE, CONFIG_DIR, KEY, MEMBER_FILE, WITNESS_FILE};
use crate::renew::SECRETS_FILE;
use crate::script::Script;

/// The keys come first: a directory without one counts as installed, so a repeated command removes the rest.
const SECRETS: [&str; 6] = [KEY, pooler::KEY, pooler::PASSWORDS, MEMBER_FILE, WITNESS_FILE, SECRETS_FILE];

/// Also removes the former files that `tamada init replace` has kept. Returns a line for the report.
pub fn remove_secrets(options: &InstallOptions) -> String {
    let source = &options.source;
    let Ok(directory) = source.canonicalize() else { return String::new() };
    // An installation into the directory itself is a trial, and the real one follows.
    if Path::new(&options.config_dir).canonicalize().is_ok_and(|target| target.starts_with(&directory)) {
        return String::new();
    }
    let names = fs::read_dir(source).into_iter().flatten().flatten().filter_map(|it| it.file_name().into_string().ok());
    let rank = |name: &String| SECRETS.iter().position(|secret| name.split(".old.").next() == Some(secret));
    let mut secrets: Vec<_> = names.filter_map(|name| Some((rank(&name)?, name))).collect();
    secrets.sort();
    let remove = |(_, name): &(usize, String)| match fs::remove_file(source.join(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match secrets.iter().try_for_each(remove) {
        Ok(()) if secrets.is_empty() => String::new(),
        Ok(()) => format!("Removed the key and the passwords from {}.\n", source.display()),
        Err(error) => {
            format!("WARNING: {} contains passwords, and they cannot be removed: {error}\n", source.display())
        }
    }
}

/// Whether the directory has had the key of this certificate removed. It is an error unless the host has that certificate.
pub fn is_spent(options: &InstallOptions, certificate: &str, key: &str) -> Result<bool, Error> {
    let text = read_if_present(&options.source.join(certificate))?;
    if text.is_empty() || options.source.join(key).exists() {
        return Ok(false);
    }
    if text != read_if_present(&Path::new(&options.config_dir).join(certificate))? {
        return Err(HostError::Spent(options.source.clone()).into());
    }
    Ok(true)
}

/// For a database host or a witness. `None` if the directory has something to install.
pub fn repeat(options: &InstallOptions, script: &mut Script) -> Result<Option<String>, Error> {
    let target = Path::new(&options.config_dir);
    // A directory from `tamada init renew --trust` may have been copied over this one.
    if !is_spent(options, CERTIFICATE, KEY)? || Trust::plan(options)?.text != read(&target.join(CA_CERTIFICATE))? {
        return Ok(None);
    }
    let kind = if target.join(WITNESS_FILE).exists() { HostKind::Witness } else { HostKind::Member };
    let installed = read(&target.join(kind.file()))?;
    let wanted = complete(&installed, options)?;
    let is_chosen = options.bin_dir.is_some() || options.interface.is_some();
    if is_chosen && wanted != installed && with_placeholder(&wanted, false).as_ref() != Some(&installed) {
        let hint = "the installed file has another bin_dir or interface; edit it there.";
        return Err(Error::Exists { path: target.join(kind.file()), hint });
    }
    if options.starts {
        kind.service().check_available()?;
    }
    let was_missing = restore_missing(options, kind, &installed)?;
    script.has_changed |= was_missing;
    let restored = if was_missing { " The service's missing drop-ins were written again." } else { "" };
    let next = update::apply(options, kind.service(), script)?;
    Ok(Some(format!("{} is already installed in {}.{restored}\n{next}", options.source.display(), target.display())))
}

/// Creates again what the installation has put outside the configuration. Returns whether anything was missing.
fn restore_missing(options: &InstallOptions, kind: HostKind, installed: &str) -> Result<bool, Error> {
    // The packaged unit reads only the default directory.
    if options.config_dir != CONFIG_DIR {
        return Ok(false);
    }
    let local = load(installed)
        .map_err(|errors| HostError::Invalid { path: Path::new(CONFIG_DIR).join(kind.file()), errors })?;
    let user = User::find(options.user.as_deref().unwrap_or(kind.service().user()))?;
    let mut batch = Batch::for_service(Some(user.account.uid));
    plan_state_directories(local.document(), &user, &mut batch)?;
    let mounts = plan_drop_ins(local.document(), kind.service(), &mut batch)?;
    let missing = batch.skip_existing();
    // The capabilities for the virtual IP take effect only with a restart.
    if missing.iter().any(|file| file.ends_with(VIP_DROP_IN_FILE)) {
        batch.file(Path::new(CONFIG_DIR).join(update::RESTART_PENDING), String::new(), PUBLIC);
        batch.skip_existing();
    }
    batch.create(EXISTS_HINT)?;
    Ok(!missing.is_empty()
        | mounts.map_or(Ok(false), |file| mounts::complete(&file, data_directories(local.document())))?)
}

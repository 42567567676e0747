//! Brings the CAs that a host trusts up to date with a directory. The CAs that the operator has added stay.

use std::path::Path;

use tamada_net::tls::Certificate;

use super::service::Service;
use super::{InstallOptions, UpdateError};
use crate::application::{ROUTER_FILE, pooler};
use crate::authority::pem_blocks;
use crate::error::Error;
use crate::files::{Batch, PUBLIC, read, read_if_present};
use crate::record::Former;
use crate::render::{CA_CERTIFICATE, CERTIFICATE, KEY, MEMBER_FILE, WITNESS_FILE};
use crate::script::Script;

/// Each service, and the file that shows that the host has it.
const SERVICES: [(Service, &str); 4] = [
    (Service::Agent, MEMBER_FILE),
    (Service::Witness, WITNESS_FILE),
    (Service::Router, ROUTER_FILE),
    (Service::Pooler, pooler::SETTINGS),
];

pub struct Trust {
    /// The host's future `ca.crt`.
    pub text: String,
    /// The directory names a CA that the host trusts, so it is of the host's cluster.
    pub is_related: bool,
    /// The host stops trusting a CA.
    pub retires: bool,
}

impl Trust {
    /// Only the directory's first CA is ever added, so an old directory does not bring a retired one back.
    pub fn plan(options: &InstallOptions) -> Result<Self, Error> {
        let installed = read(&Path::new(&options.config_dir).join(CA_CERTIFICATE))?;
        let listed = read_if_present(&options.source.join(CA_CERTIFICATE))?;
        let retired = Certificate::all_in(&read_if_present(&options.source.join(Former::Retired.file()))?);
        let (trusted, named) = (Certificate::all_in(&installed), Certificate::all_in(&listed));
        let is_related = trusted.iter().any(|authority| named.contains(authority) || retired.contains(authority));
        let mut text = installed.clone();
        for (block, _) in pem_blocks(&installed).filter(|(_, authority)| retired.contains(authority)) {
            text = text.replace(block, "");
        }
        let retires = text != installed;
        if let Some((block, _)) = pem_blocks(&listed).next().filter(|(_, new)| is_related && !trusted.contains(new)) {
            text = format!("{}\n{}\n", text.trim_end(), block.trim());
        }
        Ok(Self { text: if text == installed { text } else { text.trim_start().to_owned() }, is_related, retires })
    }

    pub fn admits(&self, certificate: &Certificate) -> bool {
        Certificate::all_in(&self.text).iter().any(|authority| certificate.is_signed_by(authority))
    }
}

/// Installs a directory that has nothing but CAs, on any kind of host. `None` for another directory.
pub fn run(options: &InstallOptions, script: &mut Script) -> Result<Option<String>, Error> {
    let (source, target) = (options.source.as_path(), Path::new(&options.config_dir));
    let mut others = SERVICES.map(|(_, file)| file).into_iter().chain([KEY]);
    if !source.join(CA_CERTIFICATE).exists() || others.any(|file| source.join(file).exists()) {
        return Ok(None);
    }
    let services: Vec<_> = SERVICES.into_iter().filter(|(_, file)| target.join(file).exists()).collect();
    // The directory `ca` has no such files either.
    if services.is_empty() || source.join(crate::record::DESCRIPTION).exists() {
        return Ok(None);
    }
    let trust = Trust::plan(options)?;
    if !trust.is_related {
        let (path, cause) = (source.join(CA_CERTIFICATE), "names no CA that is installed here".to_owned());
        return Err(UpdateError::OtherHost { path, cause, config_dir: options.config_dir.clone() }.into());
    }
    for path in [CERTIFICATE, pooler::CERTIFICATE].map(|name| target.join(name)) {
        if trust.retires && Certificate::all_in(&read_if_present(&path)?).first().is_some_and(|own| !trust.admits(own))
        {
            return Err(UpdateError::FromRetiredAuthority(path).into());
        }
    }
    if options.starts {
        services.iter().try_for_each(|(service, _)| service.check_available())?;
    }
    let (path, mut batch) = (target.join(CA_CERTIFICATE), Batch::default());
    batch.file(path.clone(), trust.text, PUBLIC);
    script.has_changed = batch.skip_identical()?;
    batch.replace()?;
    let state = if script.has_changed { "is updated" } else { "was up to date" };
    if !options.starts {
        return Ok(Some(format!(
            "{} {state}. To reload the services, run this command again with --start.",
            path.display()
        )));
    }
    services.iter().try_for_each(|(service, _)| service.enable_and("reload-or-restart"))?;
    Ok(Some(format!("{} {state}, and the services are reloading.", path.display())))
}

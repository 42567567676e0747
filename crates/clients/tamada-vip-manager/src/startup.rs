//! Loads the settings, and checks what they need on this host: certificates, credentials, capabilities, and an address
//! that is not the host's own.

use futures_util::future::join_all;
use tamada_model::VirtualIp;
use tamada_vip::{AddressKeeper, Capability, VipError};

use crate::manager::{basic, hetzner};
use crate::own_address;
use crate::settings::{self, Flags, Host, ManagerSettings, Report, Settings};
use crate::trigger::check_tls_files;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Run,
    /// `--check`, which any user may run.
    Check,
}

/// Without settings, the report says why.
pub async fn load(flags: &Flags, purpose: Purpose) -> (Option<Settings>, Report) {
    let flags = flags.clone();
    let (settings, mut report) = match tokio::task::spawn_blocking(move || read_files(&flags, purpose)).await {
        Ok(loaded) => loaded,
        Err(error) => return (None, Report { errors: vec![error.to_string()], ..Report::default() }),
    };
    let vips = settings.as_ref().map_or(&[][..], |settings| &settings.vips);
    for (vip, problem) in vips.iter().zip(join_all(vips.iter().map(own_address::of_this_host)).await) {
        if let Some(problem) = problem {
            report.refuse_address(vip.ip, problem);
        }
    }
    (settings.filter(|_| !report.is_fatal()), report)
}

/// May block. It returns valid settings even if the report has an error about this host.
fn read_files(flags: &Flags, purpose: Purpose) -> (Option<Settings>, Report) {
    let (settings, mut report) = settings::load(flags, &Host::read());
    for vip in settings.iter().flat_map(|settings| &settings.vips) {
        match check_tls_files(vip) {
            Ok(warning) => warning.into_iter().for_each(|warning| report.warn(warning)),
            Err(error) => report.fail(format!("{error}; check etcd-ca-file, etcd-cert-file and etcd-key-file")),
        }
        match &vip.manager {
            ManagerSettings::Basic(_) if purpose == Purpose::Run => check_capabilities(&mut report),
            ManagerSettings::Basic(_) => {}
            ManagerSettings::Hetzner(settings) => {
                let path = &settings.credentials_file;
                if let Err(error) = hetzner::credentials(path, std::fs::read_to_string(path)) {
                    report.fail(error.to_string());
                }
            }
        }
    }
    (settings, report)
}

/// After a failed start, no process manages an address that a predecessor left, and the next failover would put it on
/// two hosts. Invalid settings may name the wrong address, so with those it is only reported.
pub async fn release_leftovers(report: &Report) {
    for address in &report.addresses {
        if tamada_vip::is_present(address).await != Ok(true) {
            continue;
        }
        let interface = address.interface();
        let outcome = match report.are_settings_valid {
            true => release(address).await.map_err(|error| format!("it could not be removed: {error}")),
            false => Err("invalid settings change nothing".to_owned()),
        };
        match outcome {
            Ok(()) => eprintln!("removed {address} from {interface}, because this process cannot manage it"),
            Err(reason) => eprintln!(
                "{address} is still on {interface}; {reason}\n\
                 Hint: unless another process manages it, a failover puts it on two hosts. Correct the error and start \
                 again or, if it is not this host's own address, run: ip address delete {address} dev {interface}"
            ),
        }
    }
}

async fn release(address: &VirtualIp) -> Result<(), VipError> {
    let keeper = AddressKeeper::start().map_err(|error| VipError::System(error.to_string()))?;
    basic::release(&keeper, address).await
}

fn check_capabilities(report: &mut Report) {
    for capability in Capability::missing() {
        let error = VipError::MissingCapability(capability);
        match capability {
            Capability::NetAdmin => report.fail(format!("addresses cannot be changed: {error}")),
            Capability::NetRaw => report.warn(format!("addresses cannot be announced: {error}")),
        }
    }
}

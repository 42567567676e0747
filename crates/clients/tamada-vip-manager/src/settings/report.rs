//! Collects what is wrong with the settings, so that one start shows all of it.

use std::net::IpAddr;

use tamada_model::VirtualIp;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// Defaults that were chosen. They are printed before the settings.
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// Mandatory settings that are absent. vip-manager prints these to standard output.
    pub missing: Vec<String>,
    pub errors: Vec<String>,
    /// The addresses on interfaces that the settings name, even if other settings are invalid.
    pub addresses: Vec<VirtualIp>,
    /// If so, any error is about this host, such as a certificate that cannot be read.
    pub are_settings_valid: bool,
}

impl Report {
    pub fn note(&mut self, text: String) {
        push_once(&mut self.notes, text);
    }

    pub fn warn(&mut self, text: String) {
        push_once(&mut self.warnings, text);
    }

    pub fn miss(&mut self, text: String) {
        push_once(&mut self.missing, text);
    }

    pub fn fail(&mut self, text: String) {
        push_once(&mut self.errors, text);
    }

    /// For an address that is no virtual IP. A failed start neither removes it nor suggests that.
    pub fn refuse_address(&mut self, ip: IpAddr, text: String) {
        self.addresses.retain(|address| address.ip() != ip);
        self.fail(text);
    }

    pub fn is_fatal(&self) -> bool {
        !self.missing.is_empty() || !self.errors.is_empty()
    }
}

/// The entries of `vips` inherit the top-level settings, and with them their faults.
fn push_once(list: &mut Vec<String>, text: String) {
    if !list.contains(&text) {
        list.push(text);
    }
}

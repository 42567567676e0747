//! The section `vip.programs`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tamada_model::document::scalar_text;
use tamada_model::{Document, PostgresConfig, Secret};

use super::required::error_at;
use crate::address::unbracket;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{is_scalar, section, text};
use crate::rows::{Row, key, row};

const ADDRESS: &str = key!("vip.programs.address");
const CLAIM: &str = key!("vip.programs.claim");
const CHECK: &str = key!("vip.programs.check");
const ENVIRONMENT: Row = row!("vip.programs.environment");

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VipPrograms {
    /// An IP address or a DNS name, in the one spelling by which members compare it.
    pub address: String,
    pub claim: String,
    pub check: String,
    pub release: Option<String>,
    /// With the variables that the agent adds.
    pub environment: BTreeMap<String, Secret>,
    /// The names of those that were read from files.
    pub from_files: Vec<String>,
    pub check_interval: Duration,
    pub timeout: Duration,
}

pub fn errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    if section(effective, key!("vip.programs")).is_none() {
        return Vec::new();
    }
    let is_blank = |path| text(effective, path).is_none_or(|command| command.trim().is_empty());
    let has_invalid_variable = section(effective, ENVIRONMENT.path).into_iter().flatten().any(|(name, value)| {
        name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') || !is_scalar(value)
    });
    let rules = [
        (address(effective).is_none(), ADDRESS, "must be a DNS name, or an IP address without a prefix length"),
        (is_blank(CLAIM), CLAIM, "is missing: set the command that leads the address to this host"),
        (is_blank(CHECK), CHECK, "is missing: set the command that exits 0 if the address leads to this host"),
        (has_invalid_variable, ENVIRONMENT.path, "needs names of letters, digits and `_`, each with a single value"),
    ];
    let broken = rules.into_iter().filter(|(is_broken, ..)| *is_broken);
    broken.map(|(_, path, problem)| error_at(local, path, problem.to_owned())).collect()
}

pub fn programs(local: &LocalConfig, effective: &Document, postgres: &PostgresConfig) -> Option<VipPrograms> {
    let address = address(effective)?;
    let own = [("TAMADA_VIP_ADDRESS", address.clone()), ("TAMADA_VIP_HOST", normalized(&postgres.connect_address.0))];
    let given = section(effective, ENVIRONMENT.path).into_iter().flatten();
    let variables = given.map(|(name, value)| {
        // Programs expect `false`, and not Python's `False`.
        (name.as_str(), value.as_bool().map_or_else(|| scalar_text(value), |flag| flag.to_string()))
    });
    let files = section(local.written(), &ENVIRONMENT.file_path()?);
    Some(VipPrograms {
        address,
        claim: text(effective, CLAIM)?,
        check: text(effective, CHECK)?,
        release: text(effective, key!("vip.programs.release")),
        environment: variables.chain(own).map(|(name, value)| (name.to_owned(), Secret::new(value))).collect(),
        from_files: files.into_iter().flat_map(Document::keys).cloned().collect(),
        check_interval: row!("vip.programs.check_interval").whole_seconds(effective),
        timeout: row!("vip.programs.timeout").whole_seconds(effective),
    })
}

pub fn address(effective: &Document) -> Option<String> {
    let address = normalized(&text(effective, ADDRESS)?);
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let is_name = address.split('.').all(is_label) && address.contains(char::is_alphabetic);
    (is_name || address.parse::<IpAddr>().is_ok()).then_some(address)
}

pub fn normalized(host: &str) -> String {
    unbracket(host)
        .parse()
        .map_or_else(|_| host.trim_end_matches('.').to_ascii_lowercase(), |ip: IpAddr| ip.to_string())
}

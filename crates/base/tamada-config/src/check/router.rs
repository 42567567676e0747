//! The `router` section, and the settings of `tamada router`. That program ignores the sections it does not need, so a
//! member's complete file works too.

use std::path::PathBuf;
use std::time::Duration;

use tamada_model::{CtlConfig, DcsConfig, DcsScope, Document, LogConfig, Site, WalBytes};

use crate::address::hosts_and_port;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{at, file, text, texts};
use crate::rows::{DCS_SECTIONS, POSTGRES_PORT, Row, key, row};

use super::ctl::{check_for_ctl, check_rest_client};
use super::raft::WILDCARD_HOSTS;
use super::{dcs, log, required};

const LISTENERS: [&str; 3] = [key!("router.read_write"), key!("router.read_only"), key!("router.http_listen")];
/// The other addresses that a member listens on, with their default ports.
const MEMBER_LISTENERS: [(&str, Option<u16>); 5] = [
    (key!("postgresql.listen"), Some(POSTGRES_PORT)),
    (key!("restapi.listen"), None),
    (key!("raft.self_addr"), None),
    (key!("raft.bind_addr"), None),
    (key!("raft.etcd_addr"), None),
];
const MEMBERS_EXAMPLE: &str = "for example `members: ['https://10.0.0.1:8008']`";
/// Longer times count as this, so that no deadline overflows.
const MAX_SECONDS: f64 = 86_400.0;

/// The `router` section. An address is `host:port` as written.
#[derive(Clone, PartialEq, Debug)]
pub struct RouterConfig {
    pub read_write: Option<String>,
    pub read_only: Option<String>,
    pub http_listen: Option<String>,
    /// URLs as written.
    pub members: Vec<String>,
    pub data_dir: Option<PathBuf>,
    /// The top-level `site`.
    pub site: Option<Site>,
    pub max_lag: WalBytes,
    pub fallback_to_primary: bool,
    pub read_only_affinity: bool,
    pub hold_timeout: Duration,
    pub max_held: usize,
    pub max_connections: usize,
    pub connect_timeout: Duration,
    pub check_interval: Duration,
    pub check_timeout: Duration,
    pub threads: usize,
}

/// The part of the configuration that `tamada router` uses.
#[derive(Clone, PartialEq, Debug)]
pub struct RouterSettings {
    pub scope: String,
    /// `None` with `router.members`.
    pub dcs: Option<(DcsConfig, DcsScope)>,
    pub ctl: CtlConfig,
    pub router: RouterConfig,
    pub log: LogConfig,
    /// Values that were adjusted or ignored, as lines for the log.
    pub warnings: Vec<String>,
}

pub fn check_for_router(local: &LocalConfig) -> Result<RouterSettings, Vec<ValidationError>> {
    let document = local.document();
    if document.is_empty() {
        return Err(vec![required::empty(local)]);
    }
    let is_used = |path: &str| ["router", "log", "citus", "site"].contains(&path.split('.').next().unwrap_or_default());
    let mut errors = required::invalid_values(local, document, is_used);
    errors.extend(local.unread_secrets(|path| path.starts_with("ctl.")));
    errors.extend(problems(local, document));
    let needed = [
        ("scope", "set the name of the cluster"),
        ("router", "set the addresses to listen on, for example `router: {read_write: '127.0.0.1:5000'}`"),
    ];
    for (path, what) in needed.into_iter().filter(|(path, _)| at(document, path).is_none_or(|value| value == "")) {
        errors.push(required::error_at(local, path, format!("is missing: {what}")));
    }
    let scope = text(document, key!("scope"));
    let access = match at(document, key!("router.members")) {
        Some(_) => check_rest_client(local).map(|ctl| (ctl, None)),
        None if DCS_SECTIONS.iter().all(|section| at(document, section).is_none()) => {
            let problem =
                format!("is missing, and no DCS is configured: list the members' REST APIs, {MEMBERS_EXAMPLE}");
            Err(vec![required::error_at(local, key!("router.members"), problem)])
        }
        None => check_for_ctl(local, None).map(|access| {
            let dcs_scope = access.dcs_scope(scope.as_deref().unwrap_or_default(), super::citus_group(local));
            (access.ctl, Some((access.dcs, dcs_scope)))
        }),
    };
    let access = access.map_err(|more| errors.extend(more)).ok();
    let Some((((ctl, dcs), scope), router)) = access.zip(scope).zip(router(document)).filter(|_| errors.is_empty())
    else {
        return Err(errors);
    };
    let mut warnings = local.warnings().to_vec();
    warnings.extend(crate::keys::in_sections(local, &[&["router", "log", "ctl"][..], &DCS_SECTIONS].concat()));
    let log = log::log(document, &mut warnings);
    Ok(RouterSettings { scope, dcs, ctl, router, log, warnings })
}

impl RouterSettings {
    /// Whether the cluster or its DCS differs from `earlier` in more than a reload can change.
    pub fn needs_restart_after(&self, earlier: &Self) -> bool {
        let fixed = |settings: &Self| settings.dcs.as_ref().map(|(dcs, scope)| (dcs::fixed_part(dcs), scope.clone()));
        self.scope != earlier.scope || fixed(self) != fixed(earlier)
    }
}

/// `None` without the section.
pub fn router(document: &Document) -> Option<RouterConfig> {
    at(document, key!("router"))?;
    let seconds = |row: Row| Duration::from_secs_f64(row.real(document).clamp(0.0, MAX_SECONDS));
    let count = |row: Row| row.clamped(document).min(1 << 24) as usize;
    Some(RouterConfig {
        read_write: text(document, key!("router.read_write")),
        read_only: text(document, key!("router.read_only")),
        http_listen: text(document, key!("router.http_listen")),
        members: texts(document, key!("router.members")).unwrap_or_default(),
        data_dir: file(document, key!("router.data_dir")),
        site: text(document, key!("site")).and_then(Site::new),
        max_lag: WalBytes::new(row!("router.max_lag").clamped(document)),
        fallback_to_primary: row!("router.fallback_to_primary").flag(document),
        read_only_affinity: row!("router.read_only_affinity").flag(document),
        hold_timeout: seconds(row!("router.hold_timeout")),
        max_held: count(row!("router.max_held")),
        max_connections: count(row!("router.max_connections")),
        connect_timeout: seconds(row!("router.connect_timeout")),
        check_interval: seconds(row!("router.check_interval")),
        check_timeout: seconds(row!("router.check_timeout")),
        threads: count(row!("router.threads")),
    })
}

/// The errors that span several values. A router that took PostgreSQL's port would keep PostgreSQL from starting.
pub fn problems(local: &LocalConfig, document: &Document) -> Vec<ValidationError> {
    let error = |path: &str, problem: String| required::error_at(local, path, problem);
    let mut errors = Vec::new();
    let is_section = at(document, key!("router")).is_some_and(|section| section.is_object());
    if is_section && at(document, key!("router.read_write")).or(at(document, key!("router.read_only"))).is_none() {
        errors.push(error("router", "has no address: set read_write, read_only or both".to_owned()));
    }
    if let Some(urls) = texts(document, key!("router.members")) {
        let empty = urls.is_empty().then(|| "is empty: list the members' REST APIs".to_owned());
        let invalid = urls.iter().filter(|url| !tamada_net::http::is_url(url) || url.contains(['@', '?', '#']));
        let invalid =
            invalid.take(1).map(|_| "has an entry that is not http://HOST:PORT or https://HOST:PORT".to_owned());
        let problems = empty.into_iter().chain(invalid);
        errors.extend(problems.map(|problem| error(key!("router.members"), format!("{problem}, {MEMBERS_EXAMPLE}"))));
    }
    let address =
        |(path, port): (&'static str, Option<u16>)| Some((path, hosts_and_port(&text(document, path)?, port)?));
    let mut taken: Vec<_> = MEMBER_LISTENERS.into_iter().filter_map(address).collect();
    for (path, (host, port)) in LISTENERS.into_iter().filter_map(|path| address((path, None))) {
        let clash = taken.iter().find(|(_, (hosts, other))| *other == port && overlap(&host, hosts));
        if port == 0 || host.contains(',') {
            errors.push(error(path, "needs one host and a port other than 0, for example 0.0.0.0:5000".to_owned()));
        } else if let Some((other, _)) = clash {
            errors.push(error(path, format!("uses port {port}, as {other} does: choose another port")));
        }
        taken.push((path, (host, port)));
    }
    errors
}

fn overlap(host: &str, hosts: &str) -> bool {
    let is_wildcard = |host: &str| WILDCARD_HOSTS.contains(&host);
    let canonical = |host: &str| host.to_lowercase().replace("localhost", "127.0.0.1");
    let is_same = |other: &str| is_wildcard(other) || canonical(other) == canonical(host);
    is_wildcard(host) || hosts.split(',').map(str::trim).any(is_same)
}

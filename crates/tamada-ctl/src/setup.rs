//! Loads the tool's configuration.
//!
//! It is validated only when a command first needs the DCS or a member, so `version` works without any configuration.

use std::path::Path;
use std::sync::Arc;

use tamada_config::{
    CtlSettings, LocalConfig, ValidationError, check_for_ctl, dcs_from_url, format_errors, load, rows,
};
use tamada_dcs::embedded::security;
use tamada_dcs::{Dcs, DcsError};
use tamada_model::{CtlConfig, DcsConfig, MemberName, RaftConfig};
use tamada_raft::transport::Security;

use crate::cli::{Args, CONFIG_FILE, DCS_URL, INSECURE};
use crate::dcs_kind::DcsKind;
use crate::env::Env;
use crate::failure::Failure;

pub struct Setup {
    local: LocalConfig,
    dcs_url: Option<String>,
    insecure: bool,
    checked: Option<CtlSettings>,
}

impl Setup {
    /// Finds and reads the configuration. Global options override environment variables.
    pub fn load(global: &Args, env: &Env) -> Result<Self, Failure> {
        let environment = env.configuration();
        let named = global.text(CONFIG_FILE).or_else(|| env.get("PATRONICTL_CONFIG_FILE"));
        let local = match named {
            Some(file) if std::fs::metadata(file).is_ok() => load(Some(Path::new(file)), environment),
            Some(file) => return Err(missing(file)),
            None => {
                let default = env.default_config_file();
                load(default.as_deref().filter(|file| std::fs::File::open(file).is_ok()), environment)
            }
        };
        let local = local.map_err(|failure| invalid_config(&failure.errors))?;
        let dcs_url = global.text(DCS_URL).or_else(|| env.get("DCS_URL")).map(str::to_owned);
        if let Some(url) = &dcs_url {
            dcs_from_url(url).map_err(|error| Failure::Command(error.to_string()))?;
        }
        Ok(Self { local, dcs_url, insecure: global.flag(INSECURE), checked: None })
    }

    pub fn scope(&self) -> Option<String> {
        let scope = self.local.document().get("scope")?;
        Some(tamada_model::document::scalar_text(scope)).filter(|scope| !scope.is_empty())
    }

    pub fn citus_group(&self) -> Option<i64> {
        self.local.document().get("citus")?.get("group")?.as_i64()
    }

    /// The credentials and TLS settings for REST requests.
    pub fn ctl(&mut self) -> Result<CtlConfig, Failure> {
        let insecure = self.insecure;
        let mut ctl = self.checked()?.ctl.clone();
        ctl.insecure |= insecure;
        Ok(ctl)
    }

    pub fn local_member(&mut self) -> Option<(MemberName, String)> {
        self.checked().ok()?.member.clone()
    }

    /// A DCS client for one cluster, or for one of its Citus groups.
    pub fn open(&mut self, cluster: &str, group: Option<i64>) -> Result<Arc<dyn Dcs>, Failure> {
        let checked = self.checked()?;
        let mut scope = checked.dcs_scope(cluster);
        if let Some(group) = group {
            scope.base = format!("{}/{group}", scope.base);
        }
        tamada_dcs::open(&checked.dcs, scope).map_err(|error| match error {
            DcsError::Unreachable(why) | DcsError::Refused(why) => Failure::Command(why),
        })
    }

    pub fn dcs_config(&mut self) -> Result<DcsConfig, Failure> {
        Ok(self.checked()?.dcs.clone())
    }

    /// The `raft` section. Fails if another DCS is configured.
    pub fn embedded_store(&mut self) -> Result<(RaftConfig, Security), Failure> {
        let dcs = &self.checked()?.dcs;
        dcs.raft().map(|raft| (raft.clone(), security(raft))).ok_or_else(|| {
            let kind = DcsKind::of(dcs);
            Failure::Command(format!(
                "The configured DCS is {}; `store` manages only the embedded store. Use `{}` instead",
                kind.title(),
                kind.status_command()
            ))
        })
    }

    fn checked(&mut self) -> Result<&CtlSettings, Failure> {
        if self.checked.is_none() {
            self.checked = Some(self.check()?);
        }
        self.checked.as_ref().ok_or_else(|| Failure::command("the configuration was not checked"))
    }

    fn check(&self) -> Result<CtlSettings, Failure> {
        let has_store = rows::DCS_SECTIONS.iter().any(|store| self.local.document().contains_key(*store));
        if !has_store && self.dcs_url.is_none() {
            return Err(Failure::Command(format!(
                "Can not find suitable configuration of distributed configuration store\nAvailable implementations: {}",
                rows::DCS_SECTIONS.join(", ")
            )));
        }
        check_for_ctl(&self.local, self.dcs_url.as_deref()).map_err(|errors| invalid_config(&errors))
    }
}

fn missing(file: &str) -> Failure {
    Failure::Command(format!(
        "Provided config file {file} not existing or no read rights. Check the -c/--config-file parameter"
    ))
}

fn invalid_config(errors: &[ValidationError]) -> Failure {
    Failure::Command(format_errors(errors))
}

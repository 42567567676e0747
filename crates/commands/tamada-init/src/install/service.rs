//! Enables, starts and stops the packaged systemd units.

use std::path::Path;
use std::process::Command;

use super::HostError;
use crate::render::{MEMBER_FILE, WITNESS_FILE};

#[derive(Clone, Copy)]
pub enum Service {
    Agent,
    Witness,
    Router,
    Pooler,
}

impl Service {
    pub fn unit(self) -> &'static str {
        match self {
            Self::Agent => "tamada",
            Self::Witness => "tamada-witness",
            Self::Router => "tamada-router",
            Self::Pooler => "tamada-pgbouncer",
        }
    }

    pub fn user(self) -> &'static str {
        match self {
            Self::Agent => "postgres",
            Self::Witness | Self::Router | Self::Pooler => "tamada",
        }
    }

    /// Checks, before any file is written, that systemd runs and has the unit.
    pub fn check_available(self) -> Result<(), HostError> {
        let is_known = has_systemd() && systemctl(&["cat", self.unit()]).is_ok();
        if is_known { Ok(()) } else { Err(HostError::NoUnit(self.unit())) }
    }

    /// Whether the service is enabled, and runs or waits for the other hosts.
    pub fn is_started(self) -> bool {
        properties(self.unit(), "UnitFileState").trim() == "enabled"
            && ["running", "start", "start-post", "reload"].contains(&properties(self.unit(), "SubState").trim())
    }

    /// `action` is `restart` or `reload-or-restart`. It does not wait for a voter, which needs a majority to be ready.
    pub fn enable_and(self, action: &str) -> Result<(), HostError> {
        let unit = self.unit();
        let arguments = match self {
            Self::Agent | Self::Witness => vec![action, "--no-block", unit],
            Self::Router | Self::Pooler => vec![action, unit],
        };
        let done = systemctl(&["enable", unit]).and_then(|()| systemctl(&arguments));
        done.map_err(|reason| HostError::NotStarted { unit, reason })
    }
}

/// Also stops the service. The error is what systemctl printed.
pub fn disable(unit: &str) -> Result<(), String> {
    systemctl(&["disable", "--now", unit])
}

/// A host of the cluster, which has one service and one configuration file.
#[derive(Clone, Copy)]
pub enum HostKind {
    Member,
    Witness,
}

impl HostKind {
    pub fn service(self) -> Service {
        match self {
            Self::Member => Service::Agent,
            Self::Witness => Service::Witness,
        }
    }

    pub fn file(self) -> &'static str {
        match self {
            Self::Member => MEMBER_FILE,
            Self::Witness => WITNESS_FILE,
        }
    }

    /// Without `--no-block`, systemctl would wait until the other voters run too.
    fn arguments(self) -> Vec<&'static str> {
        let unit = self.service().unit();
        match self {
            Self::Member => vec!["enable", "--now", "--no-block", unit],
            Self::Witness => vec!["enable", "--now", unit],
        }
    }

    pub fn start_command(self) -> String {
        format!("sudo systemctl {}", self.arguments().join(" "))
    }

    pub fn start(self) -> Result<(), HostError> {
        systemctl(&self.arguments()).map_err(|reason| HostError::NotStarted { unit: self.service().unit(), reason })
    }
}

pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// One line for each of the comma-separated `names`, or nothing if systemd does not answer.
pub fn properties(unit: &str, names: &str) -> String {
    let output = Command::new("systemctl").args(["show", "--value", "--property", names, "--", unit]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// The error is what systemctl printed.
fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("systemctl").arg("--no-ask-password").args(arguments).output();
    let output = output.map_err(|error| format!("cannot run systemctl: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}

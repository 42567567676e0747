//! Enables and starts the packaged systemd unit.

use std::path::Path;
use std::process::Command;

use super::HostError;

#[derive(Clone, Copy)]
pub enum Service {
    Agent,
    Witness,
}

impl Service {
    pub fn unit(self) -> &'static str {
        match self {
            Self::Agent => "tamada",
            Self::Witness => "tamada-witness",
        }
    }

    /// Without `--no-block`, systemctl would wait until the other voters run too.
    fn arguments(self) -> Vec<&'static str> {
        match self {
            Self::Agent => vec!["enable", "--now", "--no-block", self.unit()],
            Self::Witness => vec!["enable", "--now", self.unit()],
        }
    }

    pub fn start_command(self) -> String {
        format!("sudo systemctl {}", self.arguments().join(" "))
    }

    /// Checks, before any file is written, that systemd runs and has the unit.
    pub fn check_available(self) -> Result<(), HostError> {
        let is_known = Path::new("/run/systemd/system").is_dir() && systemctl(&["cat", self.unit()]).is_ok();
        if is_known { Ok(()) } else { Err(HostError::NoUnit(self.unit())) }
    }

    /// `action` is `restart` or `reload-or-restart`. Either would otherwise wait until a majority of the voters runs.
    pub fn enable_and(self, action: &str) -> Result<(), HostError> {
        let unit = self.unit();
        let done = systemctl(&["enable", unit]).and_then(|()| systemctl(&[action, "--no-block", unit]));
        done.map_err(|reason| HostError::NotStarted { unit, reason })
    }

    pub fn start(self) -> Result<(), HostError> {
        systemctl(&self.arguments()).map_err(|reason| HostError::NotStarted { unit: self.unit(), reason })
    }
}

/// The error is what systemctl printed.
fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("systemctl").arg("--no-ask-password").args(arguments).output();
    let output = output.map_err(|error| format!("cannot run systemctl: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}

//! The distribution's own `pgbouncer.service`, which Debian starts on port 6432 when the package is installed.

use std::fs;
use std::process::Command;

use tamada_config::pooler::USUAL_PORT;

use super::{ApplicationError, pooler};
use crate::install::service::{self, has_systemd};

const UNIT: &str = "pgbouncer";
const SETTINGS: &str = "/etc/pgbouncer/pgbouncer.ini";

/// That service, if nobody has configured it. It then has no database and no user, so it serves no client.
pub struct Unconfigured;

impl Unconfigured {
    /// `None` if the service does not have this port, and will not take it at the next boot.
    pub fn on_port(port: u16) -> Result<Option<Self>, ApplicationError> {
        let property = |name| service::properties(UNIT, name).trim().to_owned();
        let has_port = fs::read_to_string(SETTINGS).is_ok_and(|text| pooler::port(&text).unwrap_or(USUAL_PORT) == port);
        if !(has_port
            && has_systemd()
            && (property("UnitFileState") == "enabled" || property("ActiveState") == "active"))
        {
            return Ok(None);
        }
        // Other distributions do not enable the service, so there an operator has.
        let verified =
            Command::new("dpkg").args(["--verify", UNIT]).output().ok().filter(|output| output.status.success());
        let changes = verified.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        match changes.is_some_and(|changes| is_as_packaged(&changes, &property("FragmentPath,DropInPaths"))) {
            true => Ok(Some(Self)),
            false => Err(ApplicationError::ConfiguredPgBouncer(port)),
        }
    }

    /// Returns the line for the report.
    pub fn disable(self) -> Result<String, ApplicationError> {
        service::disable(UNIT).map_err(|reason| ApplicationError::NotStopped { unit: UNIT, reason })?;
        Ok(format!(
            "Stopped and disabled the distribution's {UNIT}.service, which was not configured and had this port."
        ))
    }
}

/// `changes` is from `dpkg --verify`, which also lists the documents that a small installation leaves out.
fn is_as_packaged(changes: &str, unit_files: &str) -> bool {
    // A drop-in in `service.d` is for every service.
    let is_own = |path: &str| !path.contains("/service.d/") && !path.contains("/lib/systemd/");
    !changes.contains(" /etc/") && !unit_files.split_whitespace().any(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_of_its_settings_or_its_unit_counts_as_configured() {
        let unit = "/lib/systemd/system/pgbouncer.service\n";
        assert!(is_as_packaged("missing     /usr/share/doc/pgbouncer/NEWS.md.gz", unit));
        assert!(is_as_packaged("", &format!("{unit}/run/systemd/system/service.d/container.conf")));
        assert!(!is_as_packaged("??5?????? c /etc/pgbouncer/userlist.txt", unit));
        assert!(!is_as_packaged("", "/etc/systemd/system/pgbouncer.service"));
        assert!(!is_as_packaged("", &format!("{unit}/etc/systemd/system/pgbouncer.service.d/override.conf")));
    }
}

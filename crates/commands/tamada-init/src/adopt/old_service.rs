//! The service that has run the server so far.
//!
//! It must work until the takeover, also after a reboot, and never afterwards. The agent is not root, so the
//! installation makes the unit depend on a file that the agent can remove.

use std::path::{Path, PathBuf};
use std::process::Command;

use tamada_process::control_group::ControlGroups;

use super::server::Server;
use super::{AdoptError, program};
use crate::files::{Batch, PUBLIC, PUBLIC_DIRECTORY};
use crate::install::UNIT_DIR;

const DROP_IN: &str = "tamada-adoption.conf";

/// The unit whose main process is the postmaster. A server that was started by hand is in the control group of
/// another unit, such as sshd's.
pub fn unit(server: &Server) -> Option<String> {
    let pid = server.postmaster.pid.to_string();
    let groups = ControlGroups::of(&pid).ok()?;
    let name = groups.service()?;
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c));
    let main = systemctl(&["show", "--property=MainPID", "--value", "--", name]).ok()?;
    (is_plain && main.trim() == pid).then(|| name.to_owned())
}

/// Debian's tools and its unit generator do not start a cluster if this file says `disabled`.
pub fn start_conf(server: &Server) -> Option<PathBuf> {
    Some(server.facts.config_file.with_file_name("start.conf")).filter(|file| file.exists())
}

pub fn plan_drop_ins(unit: &str, pending: &Path, batch: &mut Batch) {
    let pending = pending.display();
    let old = format!(
        "[Unit]
# Tamada removes this file when it takes over the server.
AssertPathExists={pending}
RequiresMountsFor={pending}

[Service]
# systemd runs ExecStop also after the server has exited, when it could stop the one that Tamada has started.
ExecStop=
KillMode=mixed
KillSignal=SIGINT
"
    );
    let agent = format!(
        "[Service]
# The agent is ready only when it has taken over the server.
ExecStartPost=-+/bin/sh -c '! systemctl --quiet is-enabled {unit} || systemctl disable {unit}'
"
    );
    for (unit, text) in [(unit, old), ("tamada.service", agent)] {
        let directory = Path::new(UNIT_DIR).join(format!("{unit}.d"));
        batch.directory(&directory, PUBLIC_DIRECTORY);
        batch.file(directory.join(DROP_IN), format!("# Written by `tamada init install`.\n{text}"), PUBLIC);
    }
}

/// The old unit is running, so systemd does not read its drop-in by itself.
pub fn load_drop_ins() -> Result<(), AdoptError> {
    let is_planned = Path::new(UNIT_DIR).join("tamada.service.d").join(DROP_IN).exists();
    if is_planned { systemctl(&["daemon-reload"]).map(drop) } else { Ok(()) }
}

fn systemctl(arguments: &[&str]) -> Result<String, AdoptError> {
    program::output(Command::new("systemctl").arg("--no-ask-password").args(arguments), "")
}

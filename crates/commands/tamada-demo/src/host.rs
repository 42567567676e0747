//! What the demo needs from this machine: PostgreSQL's programs, a user to run them, and ports.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use tamada_os::privilege::Account;

use crate::DemoError;

pub fn bin_dir(given: Option<&Path>) -> Result<PathBuf, DemoError> {
    match given {
        Some(given) => {
            let found = given.canonicalize().ok().filter(|directory| directory.join("initdb").is_file());
            found.ok_or_else(|| DemoError::WrongBinDir(given.to_owned()))
        }
        None => tamada_process::installed::newest_bin_dir().ok_or(DemoError::NoPostgres),
    }
}

/// The user that the members run as, if it is not the current one. PostgreSQL refuses to run as root, so root's demo
/// runs as `postgres`.
pub fn owner() -> Result<Option<Account>, DemoError> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    Account::find("postgres").map(Some).ok_or(DemoError::NoUser)
}

/// Picks loopback ports, and holds them until it is dropped so that none is picked twice.
#[derive(Default)]
pub struct PortPicker(Vec<TcpListener>);

impl PortPicker {
    /// The first free port from `preferred` on.
    fn pick(&mut self, preferred: u16) -> Result<u16, DemoError> {
        let mut port = preferred;
        loop {
            match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                Ok(listener) => {
                    self.0.push(listener);
                    return Ok(port);
                }
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && port < preferred + 100 => port += 1,
                Err(error) => return Err(DemoError::io(format!("cannot listen on 127.0.0.1:{port}"))(error)),
            }
        }
    }

    pub fn pick_from<const N: usize>(&mut self, preferred: u16) -> Result<[u16; N], DemoError> {
        let mut ports = [0; N];
        for port in &mut ports {
            *port = self.pick(preferred)?;
        }
        Ok(ports)
    }
}

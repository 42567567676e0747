//! Moves the guard out of the agent's systemd unit, because `systemctl kill` and `systemctl freeze` act on every process
//! of a unit.
//!
//! Only root may move a process to another control group. The guard therefore connects to the socket that
//! `TAMADA_GUARD_SOCKET` names. For each connection systemd starts a unit that runs `tamada guard-unit`, which moves the
//! peer into its own control group and exits. The guard does not wait for this, and fences the same without it.

use std::ffi::OsStr;
use std::io;
use std::os::fd::IntoRawFd as _;
use std::path::PathBuf;
use std::process::ExitCode;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use tamada_process::control_group::ControlGroups;

pub const COMMAND: &str = "guard-unit";
pub(super) const SOCKET_VARIABLE: &str = "TAMADA_GUARD_SOCKET";

/// Asks for the move, if the service is set up for it. Returns what the agent should log about a failure.
pub(super) fn request() -> Option<String> {
    let path = std::env::var_os(SOCKET_VARIABLE).filter(|path| !path.is_empty())?;
    let error = connect_for_life(&path).err()?;
    Some(format!("it stays in the agent's systemd unit ({}: {error})", path.display()))
}

/// The connection stays open, which shows the other end that the peer's pid has not been reused.
fn connect_for_life(path: &OsStr) -> io::Result<()> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::NONBLOCK, None)?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    let _ = socket.into_raw_fd();
    Ok(())
}

/// `tamada guard-unit`, with the guard's connection as standard input.
pub fn run() -> ExitCode {
    match adopt_peer() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot move the guard into this unit: {error}");
            ExitCode::FAILURE
        }
    }
}

fn adopt_peer() -> io::Result<()> {
    let socket = rustix::stdio::stdin();
    let pid = rustix::net::sockopt::socket_peercred(socket)?.pid.as_raw_nonzero();
    let files = process_lists(&ControlGroups::of("self")?);
    let files: Vec<_> = files.into_iter().filter(|file| file.exists()).collect();
    if files.is_empty() {
        return Err(io::Error::other("this unit's control group is not under /sys/fs/cgroup"));
    }
    let mut connection = [PollFd::new(&socket, PollFlags::RDHUP)];
    if poll(&mut connection, Some(&Timespec::default()))? > 0 {
        // The guard has exited, or has been replaced.
        return Ok(());
    }
    files.iter().try_for_each(|file| std::fs::write(file, pid.to_string()))
}

/// Where the `cgroup.procs` of the hierarchies by which systemd tracks units can be.
fn process_lists(groups: &ControlGroups) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (controllers, group) in groups.hierarchies() {
        let mounts: &[&str] = match controllers {
            "" => &["", "/unified"],
            "name=systemd" => &["/systemd"],
            _ => continue,
        };
        files.extend(mounts.iter().map(|mount| PathBuf::from(format!("/sys/fs/cgroup{mount}{group}/cgroup.procs"))));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unified_and_legacy_hierarchies_are_found() {
        let expected = ["/systemd/a:b.service", "/a:b.service", "/unified/a:b.service"];
        assert_eq!(
            process_lists(&ControlGroups("4:memory:/x\n1:name=systemd:/a:b.service\n0::/a:b.service\n".into())),
            expected.map(|group| PathBuf::from(format!("/sys/fs/cgroup{group}/cgroup.procs")))
        );
    }
}

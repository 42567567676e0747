//! Notifies systemd (`sd_notify`): one datagram to the socket named in `NOTIFY_SOCKET`, if that variable is set.
//!
//! A failure is only logged, because the service manager has its own timeouts.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

use tamada_os::{clock, locked};

pub fn notify_ready() {
    notify("READY=1");
}

/// To be followed by [`notify_ready`] when the new configuration is in force.
pub fn notify_reloading() {
    notify(&reloading(clock::monotonic_micros()));
}

pub fn notify_stopping() {
    notify("STOPPING=1");
}

/// Sets the line that `systemctl status` shows; an empty text removes it.
pub fn notify_status(status: &str) {
    static SHOWN: Mutex<String> = Mutex::new(String::new());
    if let Some(socket) = socket() {
        send_status(&socket, &mut locked(&SHOWN), status);
    }
}

/// Sends only a change. A failure is not logged, because the next HA cycle tries again.
fn send_status(socket: &OsStr, shown: &mut String, status: &str) {
    // A newline would begin another assignment.
    if shown != status && send(socket, &format!("STATUS={}", status.replace(char::is_control, " "))).is_ok() {
        status.clone_into(shown);
    }
}

fn socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
}

/// systemd sets the variable if the unit has `WatchdogSec`.
pub fn notify_alive() {
    if std::env::var_os("WATCHDOG_USEC").is_some() {
        notify("WATCHDOG=1");
    }
}

fn reloading(monotonic_micros: i64) -> String {
    format!("RELOADING=1\nMONOTONIC_USEC={monotonic_micros}")
}

fn notify(state: &str) {
    let Some(socket) = socket() else {
        return;
    };
    if let Err(error) = send(&socket, state) {
        tracing::warn!("could not send {state:?} to the service manager: {error}");
    }
}

/// Never blocks: a full socket is an error.
fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(state.as_bytes(), &address(socket)?)?;
    Ok(())
}

/// A path, or `@name` in the abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(socket),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn assert_receives(manager: &UnixDatagram, socket: &OsStr) {
        manager.set_read_timeout(Some(Duration::from_secs(10))).expect("a limit above zero");
        for message in ["READY=1", &reloading(42), "STOPPING=1"] {
            send(socket, message).expect("the socket is bound");
            let mut received = [0; 64];
            let length = manager.recv(&mut received).expect("was just sent");
            assert_eq!(&received[..length], message.as_bytes());
        }
    }

    #[test]
    fn a_path_socket_receives_notifications() {
        let path = std::env::temp_dir().join(format!("tamada-notify-{}", std::process::id()));
        let manager = UnixDatagram::bind(&path).expect("the path is free");
        assert_receives(&manager, path.as_os_str());
        std::fs::remove_file(&path).expect("the file exists");
        assert!(send(path.as_os_str(), "READY=1").is_err());
    }

    #[test]
    fn an_abstract_socket_receives_notifications() {
        let name = format!("tamada-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("short enough");
        let manager = UnixDatagram::bind_addr(&address).expect("the name is free");
        assert_receives(&manager, OsStr::new(&format!("@{name}")));
    }

    #[test]
    fn reloading_carries_the_time() {
        assert_eq!(reloading(1_500_000), "RELOADING=1\nMONOTONIC_USEC=1500000");
        assert!(clock::monotonic_micros() > 0);
    }

    #[test]
    fn a_status_is_sent_once_and_again_after_a_failure() {
        let name = format!("tamada-status-{}", std::process::id());
        let (socket, mut shown) = (OsString::from(format!("@{name}")), String::new());
        send_status(&socket, &mut shown, "waiting");
        let manager = UnixDatagram::bind_addr(&address(&socket).expect("short enough")).expect("the name is free");
        for status in ["waiting", "waiting", "a\nREADY=1", ""] {
            send_status(&socket, &mut shown, status);
        }
        manager.set_nonblocking(true).expect("an open socket");
        let mut buffer = [0; 64];
        let receive =
            || manager.recv(&mut buffer).ok().map(|length| String::from_utf8_lossy(&buffer[..length]).into_owned());
        assert_eq!(Vec::from_iter(std::iter::from_fn(receive)), ["STATUS=waiting", "STATUS=a READY=1", "STATUS="]);
    }
}

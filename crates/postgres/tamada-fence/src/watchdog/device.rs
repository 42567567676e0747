//! The kernel's watchdog device (<https://docs.kernel.org/watchdog/watchdog-api.html>), and the named pipe that
//! replaces it with `driver: testing`.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::ioctl::{self, Getter, Updater, opcode};
use tamada_model::{WatchdogConfig, WatchdogDriver};

/// Any write resets the timer. `MAGIC_CHARACTER` disarms the device if it is the last write before the close.
const KEEPALIVE: &[u8] = b"1";
const MAGIC_CHARACTER: &[u8] = b"V";

/// `linux/watchdog.h`
const CAN_SET_TIMEOUT: u32 = 0x0080;
const MAGIC_CLOSE: u32 = 0x0100;
const GET_SUPPORT: ioctl::Opcode = opcode::read::<WatchdogInfo>(b'W', 0);
const SET_TIMEOUT: ioctl::Opcode = opcode::read_write::<libc::c_int>(b'W', 6);
const GET_TIMEOUT: ioctl::Opcode = opcode::read::<libc::c_int>(b'W', 7);

/// `struct watchdog_info`
#[repr(C)]
struct WatchdogInfo {
    options: u32,
    firmware_version: u32,
    identity: [u8; 32],
}

/// The timer starts when the device is opened. When it expires, the host is reset.
pub struct Device {
    file: File,
    path: PathBuf,
    kind: Kind,
    disarm: Disarm,
}

/// What stops the device's timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disarm {
    /// Only a close that follows the magic character.
    MagicClose,
    /// Any close, including the kernel's when the agent dies.
    AnyClose,
    Never,
}

impl Disarm {
    fn of(options: u32, nowayout: bool) -> Self {
        match (nowayout, options & MAGIC_CLOSE != 0) {
            (true, _) => Self::Never,
            (false, true) => Self::MagicClose,
            (false, false) => Self::AnyClose,
        }
    }
}

enum Kind {
    Linux(WatchdogInfo),
    /// Holds the timeout that was set last, in seconds.
    Pipe(u32),
}

impl Device {
    /// Checks that the device is writable without opening it, which would start the timer.
    pub fn check_access(config: &WatchdogConfig) -> Result<(), String> {
        rustix::fs::access(&config.device, rustix::fs::Access::WRITE_OK)
            .map_err(|error| describe(&config.device, error.into()))
    }

    pub fn open(config: &WatchdogConfig) -> Result<Self, String> {
        let path = config.device.clone();
        let opened = || {
            // Opening a pipe without a reader would block.
            let file = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(&path)?;
            let (kind, disarm) = match config.driver {
                WatchdogDriver::Testing => (Kind::Pipe(0), Disarm::MagicClose),
                WatchdogDriver::Default => {
                    let support = support(&file)?;
                    let disarm = Disarm::of(support.options, is_nowayout(&file)?);
                    (Kind::Linux(support), disarm)
                }
            };
            Ok((file, kind, disarm))
        };
        let (file, kind, disarm) = opened().map_err(|error| describe(&path, error))?;
        Ok(Self { file, path, kind, disarm })
    }

    pub fn can_set_timeout(&self) -> bool {
        match &self.kind {
            Kind::Linux(support) => support.options & CAN_SET_TIMEOUT != 0,
            Kind::Pipe(_) => true,
        }
    }

    pub fn disarm(&self) -> Disarm {
        self.disarm
    }

    pub fn can_be_stopped(&self) -> bool {
        self.disarm != Disarm::Never
    }

    /// The driver may round the timeout.
    pub fn set_timeout(&mut self, seconds: u32) -> io::Result<()> {
        match &mut self.kind {
            Kind::Linux(_) => {
                let mut seconds = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
                // SAFETY: the kernel reads and writes one int.
                unsafe { ioctl::ioctl(&self.file, Updater::<SET_TIMEOUT, libc::c_int>::new(&mut seconds)) }?;
            }
            Kind::Pipe(timeout) => {
                self.file.write_all(format!("Ctimeout={seconds}\n").as_bytes())?;
                *timeout = seconds;
            }
        }
        Ok(())
    }

    pub fn timeout(&self) -> io::Result<u32> {
        match &self.kind {
            Kind::Linux(_) => {
                // SAFETY: the kernel writes one int.
                let seconds = unsafe { ioctl::ioctl(&self.file, Getter::<GET_TIMEOUT, libc::c_int>::new()) }?;
                Ok(u32::try_from(seconds).unwrap_or(0))
            }
            Kind::Pipe(timeout) => Ok(*timeout),
        }
    }

    pub fn keep_alive(&mut self) -> io::Result<()> {
        self.file.write_all(KEEPALIVE)
    }

    /// Writes the magic character and closes the device. A driver without magic close ignores the character.
    pub fn stop(mut self) -> io::Result<()> {
        self.file.write_all(MAGIC_CHARACTER)
    }
}

fn support(file: &File) -> io::Result<WatchdogInfo> {
    // SAFETY: the structure has the kernel's layout, and every bit pattern is valid.
    Ok(unsafe { ioctl::ioctl(file, Getter::<GET_SUPPORT, WatchdogInfo>::new()) }?)
}

/// Whether the driver forbids disarming (`nowayout`). Only sysfs shows that, and only with `CONFIG_WATCHDOG_SYSFS`.
fn is_nowayout(file: &File) -> io::Result<bool> {
    let device = file.metadata()?.rdev();
    let entry = match (rustix::fs::major(device), rustix::fs::minor(device)) {
        // `/dev/watchdog`, the legacy name of the first device.
        (10, 130) => "/sys/class/watchdog/watchdog0".to_owned(),
        (major, minor) => format!("/sys/dev/char/{major}:{minor}"),
    };
    Ok(std::fs::read_to_string(format!("{entry}/nowayout")).is_ok_and(|text| text.trim() == "1"))
}

fn describe(path: &Path, error: io::Error) -> String {
    format!("{}: {error}", path.display())
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Kind::Pipe(_) => f.write_str("Watchdog pipe")?,
            Kind::Linux(support) => {
                let identity = String::from_utf8_lossy(&support.identity);
                match identity.trim_end_matches('\0') {
                    "" => f.write_str("Linux watchdog device")?,
                    identity => f.write_str(identity)?,
                }
                if support.firmware_version != 0 {
                    write!(f, " (firmware {})", support.firmware_version)?;
                }
            }
        }
        if self.path != WatchdogConfig::default().device {
            write!(f, " at {}", self.path.display())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_without_magic_close_is_disarmed_by_any_close_unless_nowayout_is_set() {
        assert_eq!(Disarm::of(CAN_SET_TIMEOUT, false), Disarm::AnyClose);
        assert_eq!(Disarm::of(CAN_SET_TIMEOUT | MAGIC_CLOSE, false), Disarm::MagicClose);
        assert_eq!((Disarm::of(0, true), Disarm::of(MAGIC_CLOSE, true)), (Disarm::Never, Disarm::Never));
    }
}

//! The control groups of a process, from `/proc/<pid>/cgroup`.

use std::fmt::Display;
use std::{fs, io};

/// The file's text: one line `id:controllers:path` for each hierarchy.
#[derive(Default)]
pub struct ControlGroups(pub String);

impl ControlGroups {
    /// `process` is a pid, or `self`.
    pub fn of(process: impl Display) -> io::Result<Self> {
        fs::read_to_string(format!("/proc/{process}/cgroup")).map(Self)
    }

    /// Each hierarchy's controllers, and the group's path in it. The unified hierarchy names no controllers.
    pub fn hierarchies(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
    }

    /// The systemd service whose own group the process is in.
    pub fn service(&self) -> Option<&str> {
        self.hierarchies().filter_map(|(_, path)| path.rsplit('/').next()).find(|name| name.ends_with(".service"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_is_the_innermost_control_group() {
        let groups = |text: &str| ControlGroups(text.to_owned());
        let nested = groups("2:cpu:/\n0::/system.slice/a.slice/patroni@15.service\n");
        assert_eq!(nested.service(), Some("patroni@15.service"));
        assert_eq!(groups("0::/user.slice/user@1000.service/terminal.scope\n").service(), None);
    }
}

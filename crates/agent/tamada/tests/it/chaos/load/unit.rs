//! The settings with which the packaged unit protects the agent, and the commands that apply them without systemd.

use std::process::Command;

use crate::init::hosts::AGENT_UNIT;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setting {
    LockedMemory,
    Priority,
    OomScore,
}

impl Setting {
    pub const ALL: [Self; 3] = [Self::LockedMemory, Self::Priority, Self::OomScore];

    pub fn line(self) -> &'static str {
        let key = match self {
            Self::LockedMemory => "LimitMEMLOCK=",
            Self::Priority => "LimitRTPRIO=",
            Self::OomScore => "OOMScoreAdjust=",
        };
        AGENT_UNIT.lines().find(|line| line.starts_with(key)).unwrap_or_else(|| panic!("the unit lacks {key}"))
    }

    /// The command executes its further arguments.
    pub fn command(self) -> Vec<String> {
        let value = self.line().split_once('=').expect("the key ends in it").1.replace("infinity", "unlimited");
        let command = match self {
            Self::LockedMemory => format!("prlimit --memlock={value} --"),
            Self::Priority => format!("prlimit --rtprio={value} --"),
            Self::OomScore => format!("choom -n {value} --"),
        };
        command.split(' ').map(str::to_owned).collect()
    }

    /// Root needs `CAP_SYS_RESOURCE` to raise a limit. Without it, this capability lets the agent do the same.
    pub fn capability(self) -> Option<&'static str> {
        let name = match self {
            Self::LockedMemory => "+ipc_lock",
            Self::Priority => "+sys_nice",
            Self::OomScore => return None,
        };
        let setpriv = ["setpriv", "--inh-caps", name, "--ambient-caps", name].map(str::to_owned);
        (!self.works(&self.command()) && self.works(&setpriv)).then_some(name)
    }

    pub fn is_granted(self) -> bool {
        self.works(&self.command()) || self.capability().is_some()
    }

    /// A control group may forbid real-time priority.
    fn works(self, command: &[String]) -> bool {
        let probe: &[&str] = if self == Self::Priority { &["chrt", "--rr", "1", "true"] } else { &["true"] };
        let output = Command::new(&command[0]).args(&command[1..]).args(probe).output();
        output.expect("util-linux is installed").status.success()
    }
}

//! The members' roles and states, as `tamadactl list` shows them.

use std::collections::BTreeMap;
use std::fmt;
use std::process::Stdio;

use serde_json::Value;
use tokio::process::Command;

use crate::configuration::MEMBERS;
use crate::directory::Directory;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberState {
    role: String,
    state: String,
    timeline: Option<u64>,
}

impl MemberState {
    pub fn is_leader(&self) -> bool {
        self.role == "Leader" && self.state == "running"
    }

    pub fn is_synchronous(&self) -> bool {
        self.role == "Quorum Standby" && self.state == "streaming"
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.role, self.state)?;
        self.timeline.map_or(Ok(()), |timeline| write!(f, ", timeline {timeline}"))
    }
}

/// The output of `tamadactl list`, or `None` if it failed.
pub async fn list(directory: &Directory, format: &str) -> Option<String> {
    let mut command = Command::new(directory.program());
    command.args(["ctl", "-c"]).arg(directory.config(MEMBERS[0])).args(["list", "-f", format]);
    let output = command.env_clear().stdin(Stdio::null()).process_group(0).kill_on_drop(true).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The members by name. `None` if the cluster cannot be read.
pub async fn states(directory: &Directory) -> Option<BTreeMap<String, MemberState>> {
    let rows: Vec<Value> = serde_json::from_str(&list(directory, "json").await?).ok()?;
    let member = |row: &Value| {
        let text = |column: &str| row[column].as_str().unwrap_or_default().to_owned();
        (text("Member"), MemberState { role: text("Role"), state: text("State"), timeline: row["TL"].as_u64() })
    };
    Some(rows.iter().map(member).collect())
}

pub async fn leader(directory: &Directory) -> Option<String> {
    states(directory).await?.into_iter().find(|(_, state)| state.is_leader()).map(|(name, _)| name)
}

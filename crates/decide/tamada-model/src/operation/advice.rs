//! Keeps a hint from advising a command that would be refused, without saying so.

use super::Action;
use crate::Cluster;

impl Cluster {
    /// The sentence to append to a hint that ends with this action's command. It is empty if the action may begin.
    pub fn caveat(&self, action: Action, is_paused: bool) -> String {
        let needs_leader = matches!(action, Action::Switchover | Action::Reinit | Action::RollingRestart);
        let obstacle = match self.operation_blocker(action) {
            Some(blocker) => blocker.to_string(),
            None if is_paused && action == Action::RemoveMember => "the cluster is paused; resume it first".into(),
            None if is_paused && action == Action::RollingRestart => {
                "the cluster is paused; resume it, or restart the members by name".into()
            }
            None if needs_leader && self.is_unlocked() => "the cluster has no leader".into(),
            None => return String::new(),
        };
        format!(". That is refused while {obstacle}")
    }
}

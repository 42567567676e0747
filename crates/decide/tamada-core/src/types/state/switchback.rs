//! What the leader remembers about the automatic switchback to the preferred leader.

use std::time::Duration;

use tamada_model::{MemberName, Mono};

#[derive(Clone, PartialEq, Debug)]
pub struct Switchback {
    pub target: MemberName,
    /// Since when the target could have taken over or, if it is this member, has been the primary.
    pub healthy_since: Option<Mono>,
    pub attempt: Attempt,
    /// Why the last check of the target has postponed the switchback.
    pub refusal: Option<String>,
}

/// This leader's attempt to switch back.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Attempt {
    None,
    /// This leader records it in `/status`, and has not written the request yet.
    Reserved,
    Requested(Mono),
}

impl Switchback {
    pub fn has_been_healthy_for(&self, time: Duration, now: Mono) -> bool {
        self.healthy_since.is_some_and(|since| now.since(since) >= time)
    }
}

//! Decides whether this host should have the address, from the trigger's answers. There is no I/O here.

use std::time::Duration;

use tamada_model::Mono;

use crate::settings::OnUnreachable;

/// What is known about the trigger.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    /// Whether the last answer was the trigger value. `None` before the first answer.
    pub is_match: Option<bool>,
    /// When the last read that was answered was sent.
    pub read_at: Option<Mono>,
    /// When the first of the reads since the last answer failed.
    pub failing_since: Option<Mono>,
    /// With `follow-local`: whether the local member is the leader. `None` until it was requested in this outage.
    pub is_local_leader: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Decision {
    /// The address stays as it is, so that a restart on the leader does not interrupt its clients.
    #[default]
    NoAnswerYet,
    Match,
    NoMatch,
    Unreachable,
    LocalLeader,
    LocalNotLeader,
}

/// A decision, and the time of the read that it rests on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    pub decision: Decision,
    pub read_at: Option<Mono>,
}

impl Decision {
    /// `None` leaves the address as it is.
    pub fn must_be_up(self) -> Option<bool> {
        match self {
            Self::NoAnswerYet => None,
            Self::Match | Self::LocalLeader => Some(true),
            Self::NoMatch | Self::Unreachable | Self::LocalNotLeader => Some(false),
        }
    }

    /// `None` if the decision follows from the trigger's last answer, which is in the log.
    pub fn reason_in_outage(self) -> Option<&'static str> {
        match self {
            Self::NoAnswerYet | Self::Match | Self::NoMatch => None,
            Self::Unreachable => Some("the trigger cannot be read, and dcs-grace has passed"),
            Self::LocalLeader => Some("the DCS is unreachable, and local-url reports the leader"),
            Self::LocalNotLeader => Some("the DCS is unreachable, and local-url does not report the leader"),
        }
    }
}

impl Facts {
    pub fn decide(&self, policy: &OnUnreachable, grace: Duration, now: Mono) -> Decision {
        let last_answer = match self.is_match {
            None => Decision::NoAnswerYet,
            Some(true) => Decision::Match,
            Some(false) => Decision::NoMatch,
        };
        if self.grace_left(grace, now) != Some(Duration::ZERO) {
            return last_answer;
        }
        match (policy, self.is_local_leader) {
            (OnUnreachable::Release, _) => Decision::Unreachable,
            (OnUnreachable::Hold, _) | (OnUnreachable::FollowLocal(_), None) => last_answer,
            (OnUnreachable::FollowLocal(_), Some(true)) => Decision::LocalLeader,
            (OnUnreachable::FollowLocal(_), Some(false)) => Decision::LocalNotLeader,
        }
    }

    /// `None` while the trigger answers.
    pub fn grace_left(&self, grace: Duration, now: Mono) -> Option<Duration> {
        self.failing_since.map(|since| grace.saturating_sub(now.since(since)))
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::*;
    use super::*;
    use crate::settings::Url;

    #[test]
    fn the_last_answer_counts_until_the_grace_period_ends() {
        let local = OnUnreachable::FollowLocal(Url::parse("http://h/leader", false, None).unwrap());
        let (release, hold) = (OnUnreachable::Release, OnUnreachable::Hold);
        // The policy, the last answer, for how many ms reads have failed, the local member's answer.
        let table = [
            (&release, None, None, None, NoAnswerYet),
            (&release, Some(true), None, None, Match),
            (&release, Some(false), None, None, NoMatch),
            (&release, None, Some(999), None, NoAnswerYet),
            (&release, Some(true), Some(999), None, Match),
            (&release, Some(true), Some(1000), None, Unreachable),
            (&release, None, Some(1000), None, Unreachable),
            (&hold, Some(true), Some(9000), None, Match),
            (&hold, Some(false), Some(9000), None, NoMatch),
            (&hold, None, Some(9000), None, NoAnswerYet),
            (&local, Some(true), Some(999), Some(false), Match),
            (&local, Some(true), Some(1000), None, Match),
            (&local, Some(true), Some(1000), Some(false), LocalNotLeader),
            (&local, None, Some(1000), Some(true), LocalLeader),
        ];
        let at = |ms| Mono::new(Duration::from_millis(ms));
        for (policy, is_match, failing_for, is_local_leader, expected) in table {
            let failing_since = failing_for.map(|ms| at(10_000 - ms));
            let facts = Facts { is_match, read_at: None, failing_since, is_local_leader };
            assert_eq!(facts.decide(policy, Duration::from_secs(1), at(10_000)), expected, "{policy:?} {facts:?}");
        }
    }
}

//! The body of `POST /citus`, with which a worker's leader notifies the coordinator's. The format is Patroni's.

use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::citus::{COORDINATOR, Group};
use tamada_model::{Document, MemberName};
use tokio::sync::oneshot;

/// Caps the times in an event, which are the worker's `ttl` and `retry_timeout`.
const MAX_SECONDS: f64 = 3600.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    BeforeDemote,
    /// Only Patroni sends this.
    BeforePromote,
    AfterPromote,
}

impl Kind {
    fn text(self) -> &'static str {
        match self {
            Kind::BeforeDemote => "before_demote",
            Kind::BeforePromote => "before_promote",
            Kind::AfterPromote => "after_promote",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: Kind,
    pub group: Group,
    pub leader: MemberName,
    /// How long a pause may last.
    pub timeout: Duration,
    /// How long running transactions may delay a pause.
    pub cooldown: Duration,
}

/// An event whose sender waits for the outcome.
pub struct Received {
    pub event: Event,
    pub reply: oneshot::Sender<Result<(), Ignored>>,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0} must be {1}")]
pub struct InvalidField(&'static str, &'static str);

/// Why an event had no effect.
#[derive(Debug, thiserror::Error)]
pub enum Ignored {
    #[error("it is not the running primary of the coordinator")]
    NotCoordinator,
    #[error("it does not know {0} as the leader of group {1}")]
    NotLeader(MemberName, Group),
    #[error("it is busy with other groups")]
    Busy,
    #[error("a leader has changed, or a later event has replaced this one")]
    Superseded,
    #[error("it cannot change pg_dist_node: {0}")]
    Failed(String),
}

impl Event {
    pub fn parse(body: &Document) -> Result<Self, InvalidField> {
        let text = |name: &str| body.get(name).and_then(Value::as_str);
        let seconds = |name: &'static str| {
            let seconds = body.get(name).and_then(Value::as_f64).filter(|seconds| *seconds > 0.0);
            let seconds = seconds.ok_or(InvalidField(name, "a positive number of seconds"));
            seconds.map(|seconds| Duration::from_secs_f64(seconds.min(MAX_SECONDS)))
        };
        let kinds = [Kind::BeforeDemote, Kind::BeforePromote, Kind::AfterPromote];
        let kind = kinds.into_iter().find(|kind| text("type") == Some(kind.text()));
        let group = body.get("group").and_then(Value::as_u64).and_then(|group| Group::try_from(group).ok());
        Ok(Self {
            kind: kind.ok_or(InvalidField("type", "before_demote, before_promote or after_promote"))?,
            group: group
                .filter(|group| *group != COORDINATOR)
                .ok_or(InvalidField("group", "the number of a worker group"))?,
            leader: MemberName::new(text("leader").ok_or(InvalidField("leader", "the name of a member"))?),
            timeout: seconds("timeout")?,
            cooldown: seconds("cooldown")?,
        })
    }

    /// The times are whole seconds, because Patroni passes `cooldown` on to an integer argument.
    pub fn body(&self) -> Value {
        let [timeout, cooldown] = [self.timeout, self.cooldown].map(|time| time.as_millis().div_ceil(1000) as u64);
        let (kind, leader) = (self.kind.text(), self.leader.as_str());
        json!({"type": kind, "group": self.group, "leader": leader, "timeout": timeout, "cooldown": cooldown})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patronis_body_round_trips_and_a_bad_field_is_named() {
        let body = json!({"type": "before_demote", "group": 1, "leader": "a", "timeout": 30, "cooldown": 10});
        let fields = body.as_object().unwrap();
        assert_eq!(Event::parse(fields).unwrap().body(), body);
        for name in fields.keys() {
            for bad in [json!(null), json!(0), json!(-1), json!([])] {
                let mut fields = fields.clone();
                fields[name] = bad;
                assert_eq!(Event::parse(&fields).unwrap_err().0, name);
            }
        }
    }
}

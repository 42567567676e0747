//! Tells apart agents that have the same member name.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::formats::spellings::utc_text;
use crate::{Cluster, MemberName, Wall, rough_duration};

/// One agent process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AgentId {
    /// Identifies a data directory during one boot of its host. No file holds it, so a clone of the host has another.
    pub instance: u64,
    /// Random; 0 in the last record of an agent that exits.
    pub process: u64,
}

impl AgentId {
    pub fn exited(self) -> Self {
        Self { process: 0, ..self }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (instance, process) = text.split_once('-')?;
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(Self { instance: number(instance)?, process: number(process)? })
    }
}

impl fmt::Display for AgentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.instance, self.process)
    }
}

/// An agent that was refused its name, because another agent has it. It records that in the `duplicates` key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Duplicate {
    pub name: MemberName,
    pub agent: AgentId,
    pub host: String,
    pub api_url: String,
    /// The `api_url` of the agent that has the name.
    pub owner_api_url: String,
    #[serde(serialize_with = "utc_text")]
    pub seen_at: Wall,
}

impl Duplicate {
    /// An agent that has exited cannot withdraw its record, so a record is reported for this long.
    pub const REPORTED_FOR: Duration = Duration::from_secs(10 * 60);
    pub const HINT: &str = "give one of the two agents another `name`, or stop it for good; the refused one takes the \
                            name as soon as the other is down";

    pub fn age(&self, now: Wall) -> Duration {
        Duration::try_from_secs_f64(now.seconds_from(self.seen_at)).unwrap_or_default()
    }

    pub fn is_recent(&self, now: Wall) -> bool {
        self.age(now) < Self::REPORTED_FOR
    }

    pub fn describe(&self, now: Wall) -> String {
        let Self { name, host, api_url, owner_api_url, .. } = self;
        format!(
            "two agents have the same name {name}: the one at {api_url} (host {host}) was refused {} ago, when the one at \
             {owner_api_url} was the member",
            rough_duration(self.age(now))
        )
    }
}

impl Cluster {
    /// The agents that were refused lately, and have not joined under another name since.
    pub fn duplicate_names(&self, now: Wall) -> impl Iterator<Item = &Duplicate> {
        let has_joined = |refused: &Duplicate| {
            self.members.iter().filter(|(name, _)| **name != refused.name).any(|(_, member)| {
                member.agent.is_some_and(|agent| agent.instance == refused.agent.instance)
                    || member.api_url.as_ref() == Some(&refused.api_url)
            })
        };
        self.duplicates.iter().filter(move |refused| refused.is_recent(now) && !has_joined(refused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    #[test]
    fn a_duplicate_is_reported_until_it_is_renamed_or_is_forgotten() {
        let at = |seconds: i64| Wall::from_micros(seconds * 1_000_000);
        let agent = |instance| AgentId { instance, process: 1 };
        let (host, api_url, owner_api_url) = ("copy".into(), "http://copy".into(), "http://a".into());
        let refused = Duplicate { name: "a".into(), agent: agent(2), host, api_url, owner_api_url, seen_at: at(100) };
        for (name, instance, url, now, is_reported) in [
            ("a", 1, "http://a", 90, true),
            ("a", 1, "http://a", 699, true),
            ("a", 1, "http://a", 700, false),
            ("a", 1, "http://copy", 100, true),
            ("a", 2, "http://copy", 100, true),
            ("b", 2, "http://b", 100, false),
            ("b", 3, "http://copy", 100, false),
        ] {
            let member = Member { agent: Some(agent(instance)), api_url: Some(url.into()), ..Member::default() };
            let members = [(name.into(), member.into())].into();
            let cluster = Cluster { members, duplicates: vec![refused.clone()], ..Cluster::default() };
            assert_eq!(cluster.duplicate_names(at(now)).count() == 1, is_reported, "{name} {instance} {url} {now}");
        }
    }
}

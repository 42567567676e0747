//! The bodies of `POST /tamada/hba`: a member's `pg_hba.conf`, and its verdict on the rules in the request.

use serde::{Deserialize, Deserializer, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HbaRequest {
    /// The rules to check. `null` is refused.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Option::is_none")]
    pub rules: Option<Vec<String>>,
}

fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    Vec::deserialize(from).map(Some)
}

/// LDAP and RADIUS secrets are masked in all lines.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HbaStatus {
    /// The setting that is used instead of `postgresql.pg_hba` of the dynamic configuration.
    pub overridden_by: Option<Override>,
    /// The configured rules, or else those in the file. `None` without either.
    pub rules: Option<Vec<String>>,
    /// Whether PostgreSQL runs.
    pub running: bool,
    /// Whether PostgreSQL has loaded the configured rules.
    pub loaded: bool,
    /// Why it has not.
    pub problem: Option<String>,
    /// `None` if the request has no rules.
    pub verdict: Option<Verdict>,
    /// For the rules in the request, or else the member's own.
    #[serde(default)]
    pub router_bypasses: Vec<RouterBypass>,
    /// An agent that does not know the address `{subnets}` accepts it, because PostgreSQL takes it for a host name.
    #[serde(default)]
    pub knows_subnets: bool,
}

/// An address rule that the member's router lets clients past.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RouterBypass {
    pub rule: String,
    /// Otherwise the rule admits only some addresses.
    pub rejects: bool,
    /// The rule that admits the router, which may be the same.
    pub admitted_by: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Override {
    pub key: String,
    /// The place in the member's own configuration, if the key is there.
    pub location: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "result", content = "reason", rename_all = "snake_case")]
pub enum Verdict {
    Accepted,
    /// With PostgreSQL's message.
    Invalid(String),
    /// With the login that would fail.
    LocksOut(String),
    /// No login would fail, but PostgreSQL could not be asked, for example on a member without data.
    Unchecked(String),
}

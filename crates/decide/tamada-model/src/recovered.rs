//! What `/history` says about a promotion that ended a recovery from the archive. Patroni's format has no item for it,
//! so it is the end of the reason.

use std::fmt;

/// It follows the time, so that older releases show it too.
const SHORT: &str = ", before a gap in the archive";
const UNKNOWN: &str = "unknown";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryKind {
    /// `tamadactl pitr`.
    PointInTime,
    /// A new cluster was bootstrapped from a backup.
    Bootstrap,
}

impl RecoveryKind {
    fn text(self) -> &'static str {
        match self {
            Self::PointInTime => "recovered",
            Self::Bootstrap => "restored from a backup",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    pub kind: RecoveryKind,
    /// The time of the last commit that came back, in UTC. `None` if the replayed WAL had none.
    pub last_commit: Option<String>,
    /// The replay had no target, and the archive has later WAL than it could read.
    pub is_short: bool,
}

impl Recovered {
    pub fn appended_to(&self, reason: &str) -> String {
        format!("{reason}; {self}")
    }

    /// PostgreSQL's own reason, and what was appended to it.
    pub fn split(reason: &str) -> (&str, Option<Self>) {
        // Reads the stored history. Patroni's format has only the reason for these facts.
        let parts = reason.rsplit_once("; ").and_then(|(own, rest)| Some((own, Self::parse(rest)?)));
        parts.map_or((reason, None), |(own, recovered)| (own, Some(recovered)))
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (text, is_short) = text.strip_suffix(SHORT).map_or((text, false), |text| (text, true));
        // Reads the stored history.
        let (kind, time) = text.split_once(", last commit ")?;
        let kind = [RecoveryKind::PointInTime, RecoveryKind::Bootstrap].into_iter().find(|it| it.text() == kind)?;
        Some(Self { kind, last_commit: (time != UNKNOWN).then(|| time.to_owned()), is_short })
    }

    /// A clause for the operator.
    pub fn describe(&self) -> String {
        match &self.last_commit {
            Some(time) => format!("the last commit that came back is from {time}"),
            None => "no commit was found in the replayed WAL".to_owned(),
        }
    }
}

/// This text is stored.
impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = if self.is_short { SHORT } else { "" };
        write!(f, "{}, last commit {}{short}", self.kind.text(), self.last_commit.as_deref().unwrap_or(UNKNOWN))
    }
}

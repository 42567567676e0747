//! The one scale of `why`, `doctor`, the events and the dashboard. Scripts and alerts rely on the spellings.

/// The worst comes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// A steady, healthy state, or a check that has passed.
    Ok,
    /// A finding that the operator has accepted with `doctor --ignore`.
    Ignored,
    /// A finding that is worth knowing, and often intended.
    Note,
    /// A step that ends by itself, or an event that needs no action.
    Info,
    /// The check could not be made. On the dashboard, also a feature that is not in use.
    Unknown,
    /// If this lasts, an operator must act.
    Warning,
    /// Clients cannot write, or data is at risk, now or unless an operator acts.
    Critical,
    /// The agent exits.
    Fatal,
}

impl Severity {
    /// An event has no other, because released agents and the receivers of notifications know only these.
    pub const OF_EVENTS: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    pub fn text(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Ignored => "ignored",
            Self::Note => "note",
            Self::Info => "info",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Critical => "critical",
            Self::Fatal => "fatal",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Severity::{self, *};
    use crate::Code;
    use crate::event_kind::KINDS;

    #[test]
    fn the_order_and_the_spellings_are_the_released_ones() {
        let all = [Ok, Ignored, Note, Info, Unknown, Warning, Critical, Fatal];
        assert!(all.is_sorted());
        assert_eq!(all.map(Severity::text).join(" "), "ok ignored note info unknown warning critical fatal");
    }

    #[test]
    fn why_and_the_events_keep_to_their_parts_of_the_scale() {
        assert!(Code::ALL.iter().all(|code| [Ok, Info, Warning, Fatal].contains(&code.severity())));
        assert!(KINDS.iter().all(|kind| Severity::OF_EVENTS.contains(&kind.usual_severity())));
    }
}

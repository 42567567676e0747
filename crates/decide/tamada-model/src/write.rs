//! How a write to the DCS has ended, for the rules that have no I/O.

/// The result of a DCS write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    Done,
    /// The write's precondition did not hold.
    Conflict,
    /// The write may or may not have been applied.
    Indeterminate(String),
    /// The write was certainly not applied; nothing is known about the key.
    Failed(String),
}

//! The rows of the `notify` section.

use super::{Kind, Row, local, table};

pub(super) const ROWS: &[Row] = table![
    /// Where the cluster's events are sent.
    local("notify", Kind::Section),
    /// An `http` or `https` URL, to which each event is posted as JSON.
    local("notify.webhook", Kind::Secret),
    /// A shell command that gets each event's text on standard input, and its fields in the environment.
    local("notify.command", Kind::Secret),
];

//! The rows of the `secrets` section.

use super::{Kind, Row, local, table};

pub(super) const ROWS: &[Row] = table![
    /// The keys with which `tamadactl password rotate` encrypts passwords in the DCS.
    local("secrets", Kind::Section),
    /// At least 32 random characters, the same on all members.
    local("secrets.key", Kind::Secret),
    /// Replaces `key` for the REST API's password and the webhook, so that a witness can know those alone.
    local("secrets.restapi_key", Kind::Secret),
];

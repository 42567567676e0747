//! The steps of a major upgrade on this member.

#[allow(dead_code, reason = "until the jobs call it")]
pub(crate) mod manifest;

//! How a member's host differs from what the databases use: the body of `/tamada/equivalence`, which is also a part of
//! the diagnostics.

use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Comparison {
    pub differences: Vec<Difference>,
    /// No check has succeeded yet, or the last two have failed, so the list may lack differences.
    pub is_pending: bool,
    /// Why the last check was incomplete. The differences that it could not repeat are still listed.
    pub incomplete: Option<String>,
    /// The last result, as the member's key is about to have it. Only for callers that may write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<tamada_model::Equivalence>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// A code of `doctor`.
    pub code: String,
    /// The library, extension, locale or collation provider that `text` names.
    #[serde(default)]
    pub name: String,
    /// It follows the member's name, and names no database.
    pub text: String,
    /// The first few databases, collations or settings that are affected. Only for callers that may write.
    pub affected: Vec<String>,
    pub affected_count: usize,
    /// The library is installed, but works only if the server preloads it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_preload: bool,
    /// The parameter with which sessions load the library at their login. Only for callers that may write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_by: Option<String>,
    /// Whether a database does not work with it; on a primary, a database in use. `None` from an older agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_fatal: Option<bool>,
}

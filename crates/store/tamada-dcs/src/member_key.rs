//! Writes the member key, which is also an agent's claim to its name.
//!
//! Every write is a compare-and-swap, so of several agents with one name exactly one gets the key.

use tamada_model::{AgentId, Member};
use tamada_os::clock::Deadline;
use tamada_wire::keys::{member_json, member_key, parse_member};

use crate::WriteResult;
use crate::backend::KvBackend;

/// Writes the member key, unless it is unchanged or belongs to another agent. Also returns whether it was skipped.
pub async fn publish_member<T: KvBackend>(backend: &T, record: &Member, deadline: Deadline) -> (WriteResult, bool) {
    replace_member(backend, record, record.agent, deadline).await
}

/// Like [`publish_member`], but also replaces a key of the agent `previous`.
pub async fn replace_member<T: KvBackend>(
    backend: &T,
    record: &Member,
    previous: Option<AgentId>,
    deadline: Deadline,
) -> (WriteResult, bool) {
    let (local, value) = (backend.local(), member_json(record));
    let (mut unchanged, mut expected) = (local.published(&value), local.published_item());
    loop {
        match backend.touch(record, &value, unchanged.clone(), expected.as_ref(), deadline).await.done() {
            // The cache is left alone, because the watch may have cleared it meanwhile.
            Ok(published) if unchanged.as_ref() == Some(&published) => {
                return (WriteResult::Done(published.version), true);
            }
            Ok(published) => {
                local.set_published(value, published.clone());
                return (WriteResult::Done(published.version), false);
            }
            Err(WriteResult::Conflict) => local.forget_published(),
            Err(result) => {
                local.forget_published();
                return (result, false);
            }
        }
        unchanged = None;
        expected = match backend.get(&member_key(local.me()), deadline).await {
            Ok(Some(found)) if ![record.agent, previous].contains(&parse_member(&found.value).agent) => {
                return (WriteResult::Conflict, false);
            }
            Ok(found) => found,
            // An attempt without a reply may have preceded the one that failed its check.
            Err(error) => return (WriteResult::Indeterminate(error.to_string()), false),
        };
    }
}

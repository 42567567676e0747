//! Finds out that this witness was replaced, or removed with `tamadactl member remove`. After `store remove`, which leaves no record,
//! it runs on and can be added again.

use std::path::Path;
use std::time::Duration;

use tamada_model::Removal;
use tamada_raft::{Client, Consistency, Keys, Range};
use tamada_wire::keys::{ROSTER, parse_roster};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Resolves when the witness should exit, and logs why. It sends no request while the node is a member of the store.
pub async fn removed(client: Client, data_dir: &Path) {
    let mut was_excluded = false;
    loop {
        // A Raft leader that removes itself is excluded before the others have the change, so one check is not enough.
        // A witness that was added again has the record too, and is excluded but not refused while it joins.
        let is_excluded = client.is_refused();
        if is_excluded
            && was_excluded
            && let Some(removal) = own_removal(&client).await
        {
            tracing::warn!("this witness was removed from the cluster at {}, and exits", removal.at.utc());
            super::log_voter_hint(data_dir.display());
            return;
        }
        if is_excluded && client.is_own_certificate_revoked().await {
            tracing::warn!(
                "this witness was removed from the cluster or replaced, so the DCS refuses its certificate; it exits"
            );
            super::log_voter_hint(data_dir.display());
            return;
        }
        was_excluded = is_excluded;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// A witness need not know the name of the cluster, so it looks at every roster in the store.
async fn own_removal(client: &Client) -> Option<Removal> {
    // A full or hung disk also excludes a node. It may be a voter with a record, if it was added again with its data.
    let own = client.status(TIMEOUT).await.ok().filter(|own| own.cluster != 0 && own.disk_problem.is_none())?;
    let all = Range::of(Keys::prefix(b"/"));
    let keys = client.read(vec![all], Consistency::Linearizable, TIMEOUT).await.ok()?.ranges.pop()?.ok()?.kvs;
    let rosters = keys.iter().filter(|key| key.key.ends_with(ROSTER.as_bytes()));
    let mut removals = rosters.flat_map(|key| parse_roster(&key.value).removed.into_values());
    removals.find(|removal| removal.node_id == Some(own.node))
}

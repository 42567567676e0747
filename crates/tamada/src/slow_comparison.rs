//! Completes a divergence check that takes longer than an HA cycle can wait, as it does on an overloaded host or over
//! a link between continents.
//!
//! A check that has timed out is repeated in the background. A later HA cycle whose own check times out uses that
//! result, provided that neither side has changed since.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tamada_core::CompareWith;
use tamada_model::{
    Cluster, Divergence, HistoryEntry, Live, Lsn, MemberName, PostgresFacts, Process, Role, Timeline, Upstream,
};
use tamada_net::clock::Deadline;
use tamada_postgres::Postgres;
use tokio::task::AbortHandle;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Counted from the start of the check. It covers what the DCS does not show: the source of a standby cluster.
const MAX_AGE: Duration = Duration::from_secs(40);

/// What a result depends on.
#[derive(PartialEq)]
struct Basis {
    leader: Option<MemberName>,
    leader_state: Option<(Option<Role>, Option<Timeline>)>,
    last_promotion: Option<HistoryEntry>,
    postmaster: Process,
    newest_timeline: Option<Timeline>,
    local_wal: Option<WalEnd>,
}

#[derive(PartialEq)]
enum WalEnd {
    At(Lsn),
    /// The standby streams the leader's timeline, so more WAL changes nothing.
    FollowsLeader,
}

impl Basis {
    fn new(cluster: &Cluster, facts: &PostgresFacts) -> Self {
        let leader = cluster.leader_member();
        let wal_end = |live: &Live| {
            let streamed = live.standby().and_then(|standby| standby.receiver.as_ref()?.timeline);
            let follows = streamed.is_some() && streamed == leader.and_then(|leader| leader.timeline);
            if follows { WalEnd::FollowsLeader } else { WalEnd::At(live.wal_position()) }
        };
        Self {
            leader: cluster.leader_name().cloned(),
            leader_state: leader.map(|leader| (leader.role, leader.timeline)),
            last_promotion: cluster.history.as_ref().and_then(|history| history.value.last().cloned()),
            postmaster: facts.process.clone(),
            newest_timeline: facts.data.present().and_then(|data| data.newest_timeline),
            local_wal: facts.probe.live().map(wal_end),
        }
    }
}

#[derive(Default)]
pub struct SlowComparisons {
    basis: Option<Basis>,
    checks: Checks,
}

impl SlowComparisons {
    pub fn observe(&mut self, cluster: &Cluster, facts: &PostgresFacts) {
        let basis = Some(Basis::new(cluster, facts));
        if self.basis != basis {
            *self = Self { basis, checks: Checks::default() };
        }
    }

    /// For a job, which may change the data, and for leaving an upstream, which may have sent WAL during the check.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    pub fn checks(&self) -> Checks {
        self.checks.clone()
    }
}

/// The background checks of one [`Basis`]. They are cancelled with the last handle.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<BTreeMap<CompareWith, Check>>>);

struct Check {
    upstream: Upstream,
    expiry: Deadline,
    result: Arc<OnceLock<Divergence>>,
    task: AbortHandle,
}

impl Drop for Check {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Checks {
    pub async fn compare(
        &self,
        postgres: &Postgres,
        target: CompareWith,
        upstream: &Upstream,
        timeout: Duration,
    ) -> Divergence {
        let deadline = Deadline::after(timeout);
        let found = postgres.divergence(upstream, timeout).await;
        let mut checks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = checks.remove(&target).filter(|check| check.upstream == *upstream && !check.expiry.has_passed());
        if matches!(found, Divergence::Compared(_)) || !deadline.has_passed() {
            return found;
        }
        let check = earlier.unwrap_or_else(|| Check::start(postgres.clone(), upstream.clone()));
        let result = check.result.get().cloned();
        // An error is reported once. A comparison is kept, because a rewind needs it in more than one HA cycle.
        if !matches!(result, Some(Divergence::ReadError(_))) {
            checks.insert(target, check);
        }
        result.unwrap_or(found)
    }
}

impl Check {
    fn start(postgres: Postgres, upstream: Upstream) -> Self {
        let result = Arc::new(OnceLock::new());
        let (slot, other) = (result.clone(), upstream.clone());
        let task = tokio::spawn(async move { slot.set(postgres.divergence(&other, TIMEOUT).await) });
        Self { upstream, expiry: Deadline::after(MAX_AGE), result, task: task.abort_handle() }
    }
}

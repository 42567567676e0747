//! Completes a divergence check that takes longer than an HA cycle can wait, as it does on an overloaded host or over
//! a link between continents.
//!
//! After a check has timed out, the next ones run in the background, one at a time. An HA cycle waits for the running
//! one as long as it can, and then uses the previous result, provided that neither side has changed since.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_core::CompareWith;
use tamada_model::{
    Cluster, Divergence, HistoryEntry, Live, Lsn, Member, MemberName, PostgresFacts, Process, Role, Timeline,
    TimelineFingerprint, Upstream,
};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Counted from the start of the check. It covers what the DCS does not show: the source of a standby cluster.
const MAX_AGE: Duration = Duration::from_secs(40);

/// What a result depends on.
#[derive(PartialEq)]
struct Basis {
    leader: Option<MemberName>,
    leader_state: Option<(Option<Role>, Option<Timeline>, Option<TimelineFingerprint>)>,
    last_promotion: Option<HistoryEntry>,
    postmaster: Process,
    newest_timeline: Option<Timeline>,
    local_wal: Option<WalEnd>,
}

#[derive(Clone, Copy, PartialEq)]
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
            leader_state: leader.map(|leader| (leader.role, leader.timeline, leader.fingerprint)),
            last_promotion: cluster.history.as_ref().and_then(|history| history.value.last().cloned()),
            postmaster: facts.process.clone(),
            newest_timeline: facts.data.present().and_then(|data| data.newest_timeline),
            local_wal: facts.probe.live().map(wal_end),
        }
    }
}

fn streams_from(live: &Live, member: &Member) -> bool {
    let receiver = live.standby().and_then(|standby| standby.receiver.as_ref()).filter(|_| live.is_streaming());
    receiver.zip(member.address()).is_some_and(|(receiver, (host, port))| {
        let has = |option: String| receiver.conninfo.split(' ').any(|found| found == option);
        has(format!("host={host}")) && has(format!("port={port}"))
    })
}

#[derive(Default)]
pub struct SlowComparisons {
    basis: Option<Basis>,
    checks: Checks,
}

impl SlowComparisons {
    pub fn observe(&mut self, cluster: &Cluster, facts: &PostgresFacts) {
        let basis = Basis::new(cluster, facts);
        // WAL from the leader is part of its history. Without this rule, a standby that is still on an earlier timeline
        // would lose its result, and so its upstream, whenever it has received some.
        if let (Some(before), Some(live), Some(leader)) = (&mut self.basis, facts.probe.live(), cluster.leader_member())
            && streams_from(live, leader)
        {
            before.local_wal = basis.local_wal;
        }
        if self.basis.as_ref() != Some(&basis) {
            *self = Self { basis: Some(basis), checks: Checks::default() };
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
    /// At first the timeout, which names the side that was slow.
    result: Divergence,
    expiry: Deadline,
    /// At most one task, which returns the next result and its expiry.
    running: JoinSet<(Divergence, Deadline)>,
}

impl Checks {
    /// `compare` runs one check within the time that it is given.
    pub async fn compare<F: Future<Output = Divergence> + Send + 'static>(
        &self,
        target: CompareWith,
        upstream: &Upstream,
        timeout: Duration,
        compare: impl Fn(Duration) -> F,
    ) -> Divergence {
        let checks = || locked(&self.0);
        let deadline = Deadline::after(timeout);
        let earlier = checks().remove(&target).map(Check::with_finished_result);
        let check = match earlier.filter(|check| check.upstream == *upstream && check.expiry > deadline) {
            Some(mut check) => {
                check.start_unless_running(compare(TIMEOUT));
                if let Some(Some(Ok(next))) = deadline.limit(check.running.join_next()).await {
                    (check.result, check.expiry) = next;
                }
                check
            }
            None => {
                let result = compare(timeout).await;
                if matches!(result, Divergence::Compared(_)) || !deadline.has_passed() {
                    return result;
                }
                let (upstream, expiry) = (upstream.clone(), Deadline::after(MAX_AGE));
                let mut check = Check { upstream, result, expiry, running: JoinSet::new() };
                check.start_unless_running(compare(TIMEOUT));
                check
            }
        };
        let result = check.result.clone();
        checks().insert(target, check);
        result
    }
}

impl Check {
    fn with_finished_result(mut self) -> Self {
        if let Some(Ok(next)) = self.running.try_join_next() {
            (self.result, self.expiry) = next;
        }
        self
    }

    fn start_unless_running(&mut self, comparison: impl Future<Output = Divergence> + Send + 'static) {
        if self.running.is_empty() {
            let expiry = Deadline::after(MAX_AGE);
            self.running.spawn(async move { (comparison.await, expiry) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tamada_model::{Probe, ReadError, RecoveryStatus, Wall};
    use tamada_wire::fixture;
    use tokio::sync::Semaphore;

    use super::*;

    fn keeps_checks(change: impl FnOnce(&mut Cluster, &mut PostgresFacts)) -> bool {
        let (mut cluster, mut slow) = (fixture::three_members(), SlowComparisons::default());
        let mut facts = Arc::unwrap_or_clone(fixture::standby().postgres.unwrap());
        slow.observe(&cluster, &facts);
        let before = slow.checks();
        change(&mut cluster, &mut facts);
        slow.observe(&cluster, &facts);
        Arc::ptr_eq(&before.0, &slow.checks().0)
    }

    #[test]
    fn a_change_on_either_side_drops_the_checks() {
        assert!(keeps_checks(|_, _| {}));
        assert!(!keeps_checks(|cluster, _| cluster.leader = None));
        assert!(!keeps_checks(|_, facts| facts.probe = Probe::Rejecting));
        assert!(!keeps_checks(|_, facts| facts.process = Process::Running { pid: 7, started: Wall::from_micros(0) }));
        let changes: [fn(&mut Member); 3] = [
            |leader| leader.role = Some(Role::Replica),
            |leader| leader.timeline = Timeline::new(6),
            |leader| leader.fingerprint = leader.timeline.map(|timeline| TimelineFingerprint { timeline, checksum: 1 }),
        ];
        for change in changes {
            assert!(!keeps_checks(|cluster, _| {
                let mut leader = Member::clone(cluster.leader_member().unwrap());
                change(&mut leader);
                cluster.members.insert("a".into(), Arc::new(leader));
            }));
        }
    }

    #[test]
    fn new_wal_of_an_earlier_timeline_keeps_the_checks_only_if_the_leader_sent_it() {
        let after_wal = |status: &str, conninfo: &str| {
            keeps_checks(|_, facts| {
                let Probe::Live(live) = &mut facts.probe else { panic!("not live") };
                let RecoveryStatus::Standby(standby) = &mut live.recovery else { panic!("not a standby") };
                standby.received = Some(Lsn::new(1 << 30));
                let receiver = standby.receiver.as_mut().unwrap();
                (receiver.status, receiver.conninfo) = (status.into(), conninfo.into());
                receiver.timeline = Timeline::new(4);
            })
        };
        assert!(after_wal("streaming", "user=u host=10.0.0.1 port=5432"));
        assert!(!after_wal("waiting", "user=u host=10.0.0.1 port=5432"));
        assert!(!after_wal("streaming", "user=u host=10.0.0.11 port=5432"));
        assert!(!after_wal("streaming", "user=u host=10.0.0.1 port=5433"));
    }

    #[tokio::test]
    async fn slow_checks_run_one_at_a_time_and_a_result_lasts_until_the_next_or_its_expiry() {
        let (checks, may_end, started) =
            (Checks::default(), Arc::new(Semaphore::new(0)), Arc::new(AtomicUsize::new(0)));
        let result_of = |check: usize| Divergence::ReadError(ReadError::Leader(check.to_string()));
        let compare = |timeout: Duration| {
            let (may_end, started) = (may_end.clone(), started.clone());
            async move {
                let number = started.fetch_add(1, Ordering::Relaxed);
                Deadline::after(timeout).limit(async { may_end.acquire().await.unwrap().forget() }).await;
                result_of(number)
            }
        };
        let upstream = Upstream::None;
        let cycle = || checks.compare(CompareWith::Leader, &upstream, Duration::from_millis(10), compare);
        for number in 0..3 {
            for _ in 0..3 {
                assert_eq!(cycle().await, result_of(number));
            }
            assert_eq!(started.load(Ordering::Relaxed), number + 2);
            may_end.add_permits(1);
            tokio::task::yield_now().await;
        }
        assert_eq!(cycle().await, result_of(3));
        checks.0.lock().unwrap().values_mut().for_each(|check| check.expiry = Deadline::after(Duration::ZERO));
        assert_ne!(cycle().await, result_of(3));
    }
}

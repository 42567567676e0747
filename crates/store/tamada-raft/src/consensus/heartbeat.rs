//! Heartbeats, election timers and pre-vote. They replace openraft's own, which misbehave in the cases below.
//!
//! 1. **A node campaigns only after it wins a pre-vote** (`pre_vote`). Otherwise an isolated node would raise its term
//!    repeatedly, and depose a healthy leader when the network heals.
//! 2. **A leader's message resets the election timer when it arrives** ([`Ticker::on_leader_message`]), not when
//!    openraft processes it. Otherwise a follower that waited a second for fsync would campaign while the leader's next
//!    message is in its queue.
//! 3. **The timer advances in ticks, and each tick counts for a bounded time.** Otherwise a process that was suspended
//!    or starved of CPU would time out before it reads the messages that arrived meanwhile.
//! 4. **A leader that waits for fsync sends heartbeats outside openraft** ([`TickerNetwork::send_heartbeat`]), because
//!    openraft sends nothing during that time. With slow disks everywhere, each leader would be replaced in turn. This
//!    stops after `DISK_TIMEOUT`, so a leader with a dead disk is replaced.
//! 5. **The leader also sends heartbeats to a follower that has not acknowledged the last entries**, because openraft
//!    sends it nothing else while they are in flight. A candidate sends them while it waits for the fsync of its vote.
//!    A node that waits for its own disk does not advance its timer, since a campaign would wait for that disk too.
//! 6. **A leader without a quorum stops its heartbeats, and marks its other messages** ([`Quorum`]). Followers process
//!    these messages but do not reset their timers. Suppose that of five nodes only x reaches the others, including the
//!    leader. Every election needs x, which would deny every pre-vote while the leader's heartbeats reach it. Once the
//!    leader has connections to a majority again, it asks them to acknowledge it, and so needs no election.
//! 7. **A leader whose write has stalled offers to resign** ([`Heartbeat::resigns`]). Each follower then
//!    tries a write of its own, and starts an election if that ends quickly while the leader still waits. On shared
//!    storage that stalls for all voters, a new leader would do no better.
//! 8. **A witness leads only while no other voter can** (`handover`).
//!
//! The election timeout grows with each failed election. Wake-ups are most of an idle node's CPU time, so a follower
//! starts to tick only when a heartbeat is overdue. An idle leader sends most heartbeats outside openraft (see `idle`).
//!
//! [`Ticker::run`] runs alongside openraft. The RPC handler calls [`Ticker::on_leader_message`],
//! [`Ticker::on_heartbeat`] and [`Ticker::on_vote_request`], and answers a [`PreVote`] with [`Ticker::answer_pre_vote`].

mod handover;
mod pre_vote;

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::{LeaderId, LogId, LogIdOptionExt, RaftMetrics, ServerState, Vote};
use tamada_os::locked;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::idle::{Activity, HeartbeatRoutes, Route};
use super::log::LogStore;
use super::{Membership, NodeAddr, Proposer, Raft};
use crate::clock;
use crate::disk::{Disk, STALL};

pub use pre_vote::PreVote;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);
/// The time from a leader's message to a follower's first tick. It is well below the election timeout, so that a
/// process that was suspended reads its messages before the timer can expire.
const FIRST_TICK: Duration = Duration::from_millis(225);
/// The interval of the further ticks.
const TICK: Duration = Duration::from_millis(75);
/// A tick may be this late. Time beyond that means that this process was not running, and is not counted.
const TICK_DELAY_MAX: Duration = Duration::from_millis(25);
/// A leader stops its heartbeats after this long without an acknowledgement from a majority. openraft would continue
/// forever, and the followers in the same minority would believe that the cluster is healthy.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk hangs when a write has taken this long. Its node is then replaced as the leader even by followers with slow
/// disks, and takes no part in the cluster.
pub(crate) const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// An election and a renewal take up to eight writes in a row. With slower ones, waiting for the leader is no worse.
const QUICK_WRITE: Duration = Duration::from_millis(100);
/// Replaces the rest of the election timeout after a resignation.
const RESIGNATION_JITTER: Duration = Duration::from_millis(100);
/// Three heartbeats. After this long without a message from the leader, requests look for another route.
pub(crate) const LEADER_OVERDUE: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// A voter denies pre-votes for this long after a message from the leader.
const LEADER_LEASE: Duration = Duration::from_millis(300);

/// The minimum election timeout. It exceeds `LEADER_LEASE`. A random jitter is added so that two nodes rarely campaign
/// at once.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(390);
const ELECTION_JITTER: Duration = Duration::from_millis(120);
/// Each failed election doubles the election timeout, at most this many times. With an fsync of half a second, an
/// election takes two seconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 2;

/// A heartbeat outside openraft.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// openraft's name for the sender's term and node ID.
    pub vote: Vote<u64>,
    /// The sender's disk is stalled. Releases up to 0.2.0 ignore this, and wait until the heartbeats stop.
    pub resigns: bool,
}

/// Whether a leader has a quorum, by its own report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quorum {
    Held,
    Lost,
}

/// This node's [`Quorum`] while it is the leader, shared with the tasks that send its messages.
#[derive(Clone, Default)]
pub(crate) struct LeaderQuorum {
    lost: Arc<AtomicBool>,
}

/// Drives heartbeats and elections. Clones share the state.
#[derive(Clone)]
pub(crate) struct Ticker {
    raft: Raft,
    me: u64,
    disk: Disk,
    /// Unlike openraft's metrics, it includes an entry that is still being written.
    log: LogStore,
    proposer: Proposer,
    quorum: LeaderQuorum,
    timer: Arc<Mutex<ElectionTimer>>,
    leader_message: Arc<Notify>,
    /// The newest vote of an elected leader in any message.
    newest_leader: Arc<watch::Sender<Option<Vote<u64>>>>,
    /// When a working leader's message last arrived; `None` after its resignation.
    leader_heard_at: Arc<Mutex<Option<Duration>>>,
}

/// How the [`Ticker`] reaches other voters.
pub(crate) trait TickerNetwork {
    /// Returns whether the voter grants the pre-vote, or `None` if it does not answer.
    fn request_pre_vote(
        &self,
        voter: u64,
        addr: &NodeAddr,
        pre_vote: PreVote,
    ) -> impl Future<Output = Option<bool>> + Send;
    /// Expects no reply.
    fn send_heartbeat(&self, voter: u64, addr: &NodeAddr, heartbeat: Heartbeat);
    /// Whether there is a connection on which no answer is overdue. Without a connection, it starts to open one.
    fn reaches(&self, voter: u64, addr: &NodeAddr) -> bool;
    /// Whether the node runs no database.
    fn is_witness(&self, node: u64) -> bool;
}

/// What a leader keeps from one heartbeat to the next.
struct Heartbeats {
    routes: HeartbeatRoutes,
    /// Replaces the next interval.
    postponed_by: Option<Duration>,
    /// Marked as seen at each heartbeat through openraft.
    metrics: watch::Receiver<RaftMetrics<u64, NodeAddr>>,
}

/// Counts the time since the last message from a leader. On a leader that no majority has acknowledged yet, it counts
/// the time since the election.
struct ElectionTimer {
    elapsed: Duration,
    /// The elections that any node has started in that time.
    elections: u32,
    timeout: Duration,
    /// A node has asked for a pre-vote that only its older log kept it from getting.
    has_newest_log: bool,
}

enum Role {
    Leader,
    /// Has requested votes and is waiting for the result.
    Candidate(Membership),
    Follower(Membership),
    SoleVoter,
    Learner,
}

impl ElectionTimer {
    fn after(elections: u32) -> Self {
        let drawn = ELECTION_TIMEOUT_MIN + ELECTION_JITTER.mul_f32(fastrand::f32());
        let timeout = drawn * 2u32.pow(elections.min(BACKOFF_DOUBLINGS_MAX));
        Self { elapsed: Duration::ZERO, elections, timeout, has_newest_log: false }
    }

    /// Runs as if the leader had been silent for long enough that this node grants pre-votes.
    fn after_resignation() -> Self {
        let elapsed = LEADER_LEASE + Duration::from_millis(1);
        Self { elapsed, timeout: elapsed + RESIGNATION_JITTER.mul_f32(fastrand::f32()), ..Self::after(0) }
    }

    fn has_expired(&self) -> bool {
        self.elapsed >= self.timeout
    }

    fn until_next_tick(&self) -> Duration {
        if self.elapsed.is_zero() && self.elections == 0 {
            FIRST_TICK
        } else if self.has_expired() {
            TICK
        } else {
            TICK.min(self.timeout - self.elapsed)
        }
    }
}

impl LeaderQuorum {
    pub(crate) fn get(&self) -> Quorum {
        if self.lost.load(Ordering::Relaxed) { Quorum::Lost } else { Quorum::Held }
    }

    fn set(&self, quorum: Quorum) {
        self.lost.store(quorum == Quorum::Lost, Ordering::Relaxed);
    }
}

impl Ticker {
    pub(crate) fn new(
        raft: Raft,
        me: u64,
        disk: Disk,
        log: LogStore,
        proposer: Proposer,
        quorum: LeaderQuorum,
    ) -> Self {
        let timer = Arc::new(Mutex::new(ElectionTimer::after(0)));
        let (leader_message, newest_leader, leader_heard_at) = Default::default();
        Self { raft, me, disk, log, proposer, quorum, timer, leader_message, newest_leader, leader_heard_at }
    }

    /// Resets the election timer when a leader's message arrives. Ignores a deposed leader and a leader without a
    /// quorum.
    pub(crate) fn on_leader_message(&self, vote: &Vote<u64>, quorum: Quorum) {
        if quorum == Quorum::Lost || !self.is_current(vote) {
            return;
        }
        *self.locked() = ElectionTimer::after(0);
        *locked(&self.leader_heard_at) = Some(clock::boottime());
        self.leader_message.notify_one();
        if vote.committed {
            self.newest_leader.send_if_modified(|newest| newest.replace(*vote) != Some(*vote));
        }
    }

    pub(crate) fn on_heartbeat(&self, Heartbeat { vote, resigns }: &Heartbeat) {
        if !resigns {
            return self.on_leader_message(vote, Quorum::Held);
        }
        if !self.is_current(vote) || locked(&self.leader_heard_at).is_none() {
            return;
        }
        let recent = self.disk.last_write().filter(|write| clock::boottime() < write.start + LEADER_OVERDUE);
        if recent.is_some_and(|write| write.end < write.start + QUICK_WRITE) {
            *locked(&self.leader_heard_at) = None;
            *self.locked() = ElectionTimer::after_resignation();
            self.leader_message.notify_one();
        } else {
            self.disk.probe();
            self.on_leader_message(vote, Quorum::Held);
        }
    }

    /// Whether this node knows of no later vote.
    fn is_current(&self, vote: &Vote<u64>) -> bool {
        *vote >= self.raft.server_metrics().borrow().vote
            && self.newest_leader.borrow().is_none_or(|newest| *vote >= newest)
    }

    pub(crate) fn newest_leader(&self) -> watch::Receiver<Option<Vote<u64>>> {
        self.newest_leader.subscribe()
    }

    /// Unlike the election timer, this counts all time, also while this process was suspended or waited for its disk.
    pub(crate) fn leader_is_overdue(&self) -> bool {
        locked(&self.leader_heard_at).is_none_or(|at| clock::boottime().saturating_sub(at) >= LEADER_OVERDUE)
    }

    /// Whether this node's own leader, or the node as the leader, has a quorum now, and this is a later one.
    pub(crate) fn would_depose(&self, leader: LeaderId<u64>) -> bool {
        let own = self.log.vote();
        let acknowledged = self.raft.data_metrics().borrow().millis_since_quorum_ack.map(Duration::from_millis);
        let leads = acknowledged.is_some_and(|ago| ago < DISK_TIMEOUT) && self.disk.busy_for() < STALL;
        let follows = !self.leader_is_overdue() && *self.newest_leader.borrow() == own;
        (leads || follows) && own.is_some_and(|own| own.leader_id < leader)
    }

    pub(crate) fn since_leader_contact(&self) -> Duration {
        self.locked().elapsed
    }

    /// Gives the candidate time to win, unless it lacks entries that this node has. That happens when a leader's write
    /// ends just after its resignation. The candidate's term still deposes it, so the next election must follow soon.
    pub(crate) fn on_vote_request(&self, candidates_last: Option<LogId<u64>>) {
        if candidates_last >= self.log.last() {
            return self.back_off();
        }
        let mut timer = self.locked();
        if timer.elections == 0 {
            timer.timeout = timer.timeout.min(ElectionTimer::after_resignation().timeout);
        }
    }

    fn back_off(&self) {
        let mut timer = self.locked();
        *timer = ElectionTimer::after(timer.elections + 1);
    }

    /// Ticks until openraft stops.
    pub(crate) async fn run(self, network: impl TickerNetwork) {
        tokio::select! {
            () = self.keep_ticking(&network) => {}
            () = self.relieve_witnesses(&network) => {}
        }
    }

    async fn keep_ticking(&self, network: &impl TickerNetwork) {
        let mut last = clock::boottime();
        let mut heartbeats =
            Heartbeats { routes: HeartbeatRoutes::default(), postponed_by: None, metrics: self.raft.metrics() };
        while heartbeats.metrics.borrow().running_state.is_ok() {
            let pause = heartbeats.postponed_by.take().unwrap_or_else(|| self.until_next_tick());
            let is_due = tokio::select! {
                biased;
                () = self.leader_message.notified() => false,
                () = sleep(pause) => true,
            };
            let now = clock::boottime();
            let step = now.saturating_sub(last).min(pause + TICK_DELAY_MAX);
            last = now;
            if is_due {
                self.tick(step, &mut heartbeats, network).await;
            }
        }
    }

    fn until_next_tick(&self) -> Duration {
        if self.raft.server_metrics().borrow().state == ServerState::Leader {
            HEARTBEAT_INTERVAL
        } else if self.waits_for_disk() {
            // The timer is paused, possibly just before it expires.
            TICK
        } else {
            self.locked().until_next_tick()
        }
    }

    async fn tick(&self, tick: Duration, heartbeats: &mut Heartbeats, network: &impl TickerNetwork) {
        self.forget_silent_leader();
        match self.role() {
            Role::Leader => {
                let quorum = self.check_quorum(tick);
                self.quorum.set(quorum);
                match quorum {
                    _ if self.is_removed() => {}
                    Quorum::Held => self.heartbeat(heartbeats, network).await,
                    Quorum::Lost if self.reaches_majority(network) => self.trigger_heartbeat().await,
                    Quorum::Lost => {}
                }
            }
            Role::Learner => drop(self.advance_timer(tick)),
            Role::SoleVoter => {
                if self.advance_timer(tick) || self.locked().elections == 0 {
                    self.campaign().await;
                }
            }
            Role::Candidate(_) if self.waits_for_disk() => self.send_heartbeats(network),
            Role::Follower(_) if self.waits_for_disk() => {}
            Role::Candidate(membership) | Role::Follower(membership) => {
                if self.advance_timer(tick)
                    && !self.yields(&membership, network)
                    && self.wins_pre_vote(&membership, network).await
                {
                    tracing::info!("DCS: no Raft leader; this node starts an election");
                    self.campaign().await;
                }
            }
        }
    }

    /// A leader of another history can have a term that openraft never learns of. Its heartbeat must not outrank the
    /// other leaders for ever.
    fn forget_silent_leader(&self) {
        if self.leader_is_overdue() && self.disk.busy_for().is_zero() {
            let own = self.log.vote();
            self.newest_leader.send_if_modified(|newest| newest.take_if(|newest| Some(*newest) > own).is_some());
        }
    }

    async fn heartbeat(
        &self,
        Heartbeats { routes, postponed_by, metrics }: &mut Heartbeats,
        network: &impl TickerNetwork,
    ) {
        let openraft_runs = metrics.has_changed().unwrap_or(false);
        let activity =
            Activity::of(&metrics.borrow(), openraft_runs, !self.disk.busy_for().is_zero(), self.log.committed_at());
        match routes.next(clock::boottime(), activity) {
            Route::Later(pause) => *postponed_by = Some(pause),
            Route::Direct => {
                let metrics = metrics.borrow();
                for (node, addr) in metrics.membership_config.nodes().filter(|(node, _)| **node != self.me) {
                    network.send_heartbeat(*node, addr, Heartbeat { vote: metrics.vote, resigns: false });
                }
            }
            Route::ThroughOpenraft => {
                metrics.mark_unchanged();
                self.trigger_heartbeat().await;
                self.send_heartbeats(network);
            }
        }
    }

    async fn trigger_heartbeat(&self) {
        // While the disk hangs, the triggers would pile up in openraft's queue.
        if self.disk.busy_for() < DISK_TIMEOUT {
            // This fails only if openraft has stopped.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }

    fn reaches_majority(&self, network: &impl TickerNetwork) -> bool {
        let membership = self.raft.server_metrics().borrow().membership_config.membership().clone();
        let reached = self.other_voters(&membership).filter(|(voter, addr)| network.reaches(*voter, addr));
        is_majority(membership.get_joint_config(), &reached.map(|(voter, _)| voter).chain([self.me]).collect())
    }

    fn other_voters<'m>(&self, membership: &'m Membership) -> impl Iterator<Item = (u64, &'m NodeAddr)> {
        let others = membership.voter_ids().filter(|voter| *voter != self.me);
        others.filter_map(|voter| Some((voter, membership.get_node(&voter)?)))
    }

    /// Whether this node's removal is committed. As the leader it serves no requests, so its heartbeats would only
    /// delay the election of a successor.
    fn is_removed(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let config = &metrics.membership_config;
        config.membership().get_node(&self.me).is_none() && metrics.last_applied >= *config.log_id()
    }

    /// Determines, on the leader, whether it still has a quorum.
    fn check_quorum(&self, step: Duration) -> Quorum {
        let is_answered = self.raft.data_metrics().borrow().millis_since_quorum_ack.is_some();
        let mut timer = self.locked();
        let elapsed = if is_answered { Duration::ZERO } else { timer.elapsed + step };
        *timer = ElectionTimer { elapsed, ..ElectionTimer::after(0) };
        drop(timer);
        if self.since_quorum_ack() > QUORUM_TIMEOUT { Quorum::Lost } else { Quorum::Held }
    }

    /// The time since a majority last acknowledged this leader, or since its election.
    fn since_quorum_ack(&self) -> Duration {
        let millis = self.raft.data_metrics().borrow().millis_since_quorum_ack;
        millis.map_or_else(|| self.locked().elapsed, Duration::from_millis)
    }

    fn role(&self) -> Role {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        match metrics.state {
            ServerState::Leader => Role::Leader,
            _ if !membership.voter_ids().any(|voter| voter == self.me) => Role::Learner,
            _ if membership.voter_ids().count() == 1 => Role::SoleVoter,
            ServerState::Candidate => Role::Candidate(membership.clone()),
            ServerState::Learner | ServerState::Follower | ServerState::Shutdown => Role::Follower(membership.clone()),
        }
    }

    pub(crate) fn waits_for_disk(&self) -> bool {
        self.disk.busy_for() >= TICK
    }

    /// Returns whether the election timeout has expired.
    fn advance_timer(&self, step: Duration) -> bool {
        let mut timer = self.locked();
        timer.elapsed += step;
        timer.has_expired()
    }

    /// Sends heartbeats to the voters that openraft may be sending nothing to. Sends none once the local disk has hung
    /// for `DISK_TIMEOUT`.
    fn send_heartbeats(&self, network: &impl TickerNetwork) {
        if self.disk.busy_for() >= DISK_TIMEOUT {
            return;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let confirmed = |voter: &u64| metrics.replication.as_ref().and_then(|of| *of.get(voter)?).index();
        // A write that has only just begun may also outlast the next heartbeat.
        let is_writing = !self.disk.busy_for().is_zero();
        let resigns = metrics.state == ServerState::Leader && self.disk.busy_for() >= STALL;
        let is_waiting = |voter: &u64| is_writing || confirmed(voter) < metrics.last_log_index;
        for (voter, addr) in self.other_voters(membership).filter(|(voter, _)| is_waiting(voter)) {
            network.send_heartbeat(voter, addr, Heartbeat { vote: metrics.vote, resigns });
        }
    }

    async fn campaign(&self) {
        self.back_off();
        // This fails only if openraft has stopped.
        let _ = self.raft.trigger().elect().await;
    }

    fn locked(&self) -> MutexGuard<'_, ElectionTimer> {
        locked(&self.timer)
    }
}

/// During joint consensus, a majority of both the old and the new voters is required. A node that has not joined yet
/// knows no voters, and so no majority.
pub(crate) fn is_majority(joint_config: &[BTreeSet<u64>], nodes: &BTreeSet<u64>) -> bool {
    !joint_config.is_empty() && joint_config.iter().all(|voters| voters.intersection(nodes).count() * 2 > voters.len())
}

//! When a leader shows that it is there, and when somebody else should lead.
//!
//! The library would do both, but not as we need it. Told as stories, and what we do instead:
//!
//! 1. A node is cut off. It hears no leader, votes for itself in term after term, and comes back with a term higher than
//!    anybody's. Whoever hears of it steps down, the healthy leader first: the network was mended, and the store stops.
//! 2. Therefore nobody campaigns before it has asked the others, without a vote: *would* you elect me? They would not while
//!    they hear a leader themselves, nor if they know more than the candidate.
//!
//! 1. A follower's disk takes a second to sync. Its consensus waits for the disk, and the leader's messages wait in line.
//! 2. When the disk is done, the timer is looked at first: a second of silence. It campaigns against a leader whose word
//!    is the next in the line.
//! 3. Therefore a leader is heard when its message *arrives* ([`Pulse::heard`]), before it gets in line.
//!
//! 1. Somebody else takes the processor for a second, or the host is suspended. When we run again, the timers have run
//!    out, and what came meanwhile is not read yet.
//! 2. Therefore silence is counted in steps, and each counts for little, however long it took.
//!
//! 1. A leader's disk takes half a second to sync. The library's leader says nothing meanwhile.
//! 2. The others elect a new one. Its disk is as slow as the old one's, and so it goes on.
//! 3. Therefore a leader that waits for its disk shows past the consensus that it is there ([`Means::show`]); but not for
//!    ever: a disk that does not come back is a reason for another leader.
//!
//! 1. A follower's disk takes half a second. As long as the leader's entries are on their way to it, the library sends it
//!    nothing else; and who waits for votes that are being written sends nothing at all.
//! 2. Therefore the leader shows itself to whoever has not confirmed its last entries, a candidate to all while its disk
//!    writes; and who waits for its own disk counts no silence: whatever it wanted would have to wait in the same line.
//!
//! 1. Of five nodes, the leader hears only one, which hears all; the others hear only that one. Nothing can be decided.
//! 2. Without the one in the middle nobody is elected. It hears a leader, and so it neither stands nor helps.
//! 3. Therefore a leader that has not been answered by a majority for long does not show itself any more; and what it
//!    sends all the same, because somebody wants to write or to read, says so ([`Backing`]). It is obeyed, but it does not
//!    count as a leader who is there.
//!
//! And a follower is the more patient the more elections have come to nothing.
//!
//! How it is used: [`Pulse::beat`] runs beside the consensus; whoever takes the others' messages in calls
//! [`Pulse::heard`] and [`Pulse::heard_candidate`], and answers a [`Canvass`] with [`Pulse::would_elect`].

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::{LogId, LogIdOptionExt, ServerState, Vote};
use tokio::time::sleep;

use super::config::LEADER_LEASE;
use super::{Membership, NodeAddr, Raft};
use crate::clock;
use crate::disk::Disk;

/// How often we look, and a leader shows that it is there.
const TICK: Duration = Duration::from_millis(75);
/// A step may be late by a third. What is beyond that we have slept through.
const TICK_MAX: Duration = Duration::from_millis(100);
/// A leader that has heard no majority for so long does not show itself any more: the library's would for ever, and those
/// who are cut off together with it would believe that all is well.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// So long a leader is waited for that waits for its disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// A follower looks for a new leader after at least so long without one: longer than the others turn candidates away. And
/// after at most this spread more, so that two seldom stand at once.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(350);
const ELECTION_JITTER: Duration = Duration::from_millis(200);
/// Each election that came to nothing doubles the patience, so often at most: with disks that take half a second each, an
/// election takes two seconds.
const BACKOFF_DOUBLINGS_MAX: u32 = 2;

/// Would you elect me, with a log up to here?
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PreVote {
    pub last: Option<LogId<u64>>,
}

/// Whether a leader is answered by a majority, as it says itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Quorum {
    Held,
    Lost,
}

/// The backing of this node while it leads, for those who send its messages. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct LeaderQuorum {
    lost: Arc<AtomicBool>,
}

/// Clones are the same.
#[derive(Clone)]
pub(crate) struct Ticker {
    raft: Raft,
    me: u64,
    disk: Disk,
    quorum: LeaderQuorum,
    timer: Arc<Mutex<ElectionTimer>>,
}

/// How a pulse reaches the other voters.
pub(crate) trait TickerNetwork {
    /// Puts the question to another voter, and returns whether it would; false if it does not answer soon.
    fn request_pre_vote(&self, voter: u64, addr: NodeAddr, pre_vote: PreVote) -> impl Future<Output = bool> + Send;
    /// Shows it that the leader who was elected by this vote is there. Does not wait.
    fn send_heartbeat(&self, voter: u64, addr: &NodeAddr, vote: Vote<u64>);
}

/// The silence since a leader was heard; for a leader that nobody has answered yet, since it leads.
struct ElectionTimer {
    elapsed: Duration,
    /// Elections that were begun meanwhile, by us or by others.
    elections: u32,
    /// How long it may last.
    timeout: Duration,
}

/// What there is to do for us.
enum Role {
    Leader,
    /// Has asked for votes, and does not know yet.
    Candidate(Membership),
    Follower(Membership),
    /// The only voter.
    SoleVoter,
    /// No voter.
    Learner,
}

impl ElectionTimer {
    fn after(elections: u32) -> Self {
        let drawn = ELECTION_TIMEOUT_MIN + ELECTION_JITTER.mul_f32(fastrand::f32());
        Self { elapsed: Duration::ZERO, elections, timeout: drawn * 2u32.pow(elections.min(BACKOFF_DOUBLINGS_MAX)) }
    }

    fn has_expired(&self) -> bool {
        self.elapsed >= self.timeout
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
    pub(crate) fn new(raft: Raft, me: u64, disk: Disk, quorum: LeaderQuorum) -> Self {
        Self { raft, me, disk, quorum, timer: Arc::new(Mutex::new(ElectionTimer::after(0))) }
    }

    /// A message of the leader that was elected by this vote has arrived. One that has a successor does not count, nor one
    /// that cannot decide anything.
    pub(crate) fn on_leader_message(&self, vote: &Vote<u64>, quorum: Quorum) {
        if quorum == Quorum::Held && *vote >= self.raft.server_metrics().borrow().vote {
            *self.locked() = ElectionTimer::after(0);
        }
    }

    /// How long no leader has been heard.
    pub(crate) fn since_leader_contact(&self) -> Duration {
        self.locked().elapsed
    }

    /// Somebody asks for our vote: it is given time to win.
    pub(crate) fn on_vote_request(&self) {
        let mut timer = self.locked();
        *timer = ElectionTimer::after(timer.elections + 1);
    }

    /// Whether we would elect whoever asks.
    pub(crate) fn grants_pre_vote(&self, pre_vote: &PreVote) -> bool {
        let leader_is_gone = match self.role() {
            // A majority is heard when its disks answer, and that may take as long as they do.
            Role::Leader => self.since_quorum_ack() > DISK_TIMEOUT,
            Role::Candidate(_) | Role::Follower(_) | Role::SoleVoter | Role::Learner => {
                self.since_leader_contact() > LEADER_LEASE
            }
        };
        leader_is_gone && pre_vote.last >= self.raft.data_metrics().borrow().last_log
    }

    /// Beats for as long as the consensus runs.
    pub(crate) async fn run(self, network: impl TickerNetwork) {
        let mut last = clock::now();
        while self.raft.metrics().borrow().running_state.is_ok() {
            sleep(TICK).await;
            let now = clock::now();
            let step = now.saturating_sub(last).min(TICK_MAX);
            last = now;
            self.tick(step, &network).await;
        }
    }

    async fn tick(&self, tick: Duration, network: &impl TickerNetwork) {
        match self.role() {
            Role::Leader => {
                let quorum = self.check_quorum(tick);
                self.quorum.set(quorum);
                if quorum == Quorum::Held {
                    // An error says that the consensus has stopped.
                    let _ = self.raft.trigger().heartbeat().await;
                    self.send_heartbeats(network);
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
                    && self.wins_pre_vote(&membership, network).await
                    && self.locked().has_expired()
                {
                    self.campaign().await;
                }
            }
        }
    }

    /// Of a leader.
    fn check_quorum(&self, step: Duration) -> Quorum {
        let is_answered = self.raft.data_metrics().borrow().millis_since_quorum_ack.is_some();
        let mut timer = self.locked();
        let elapsed = if is_answered { Duration::ZERO } else { timer.elapsed + step };
        *timer = ElectionTimer { elapsed, ..ElectionTimer::after(0) };
        drop(timer);
        if self.since_quorum_ack() > QUORUM_TIMEOUT { Quorum::Lost } else { Quorum::Held }
    }

    /// Since a majority last confirmed that we lead, or since we lead.
    fn since_quorum_ack(&self) -> Duration {
        let millis = self.raft.data_metrics().borrow().millis_since_quorum_ack;
        millis.map_or_else(|| self.locked().elapsed, Duration::from_millis)
    }

    fn role(&self) -> Role {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        match metrics.state {
            ServerState::Leader => Role::Leader,
            _ if !voters.contains(&self.me) => Role::Learner,
            _ if voters.len() == 1 => Role::SoleVoter,
            ServerState::Candidate => Role::Candidate(membership.clone()),
            ServerState::Learner | ServerState::Follower | ServerState::Shutdown => Role::Follower(membership.clone()),
        }
    }

    fn waits_for_disk(&self) -> bool {
        self.disk.busy_for() >= TICK
    }

    /// True: long enough.
    fn advance_timer(&self, step: Duration) -> bool {
        let mut timer = self.locked();
        timer.elapsed += step;
        timer.has_expired()
    }

    /// To the other voters that the library may be silent to. Nobody should wait for a disk that does not come back.
    fn send_heartbeats(&self, network: &impl TickerNetwork) {
        if self.disk.busy_for() >= DISK_TIMEOUT {
            return;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let confirmed = |voter: &u64| metrics.replication.as_ref().and_then(|of| *of.get(voter)?).index();
        let is_waiting = |voter: &u64| self.waits_for_disk() || confirmed(voter) < metrics.last_log_index;
        for voter in membership.voter_ids().filter(|voter| *voter != self.me && is_waiting(voter)) {
            if let Some(addr) = membership.get_node(&voter) {
                network.send_heartbeat(voter, addr, metrics.vote);
            }
        }
    }

    async fn wins_pre_vote(&self, membership: &Membership, network: &impl TickerNetwork) -> bool {
        let pre_vote = PreVote { last: self.raft.data_metrics().borrow().last_log };
        let others: BTreeSet<u64> = membership.voter_ids().filter(|voter| *voter != self.me).collect();
        let addrs = others.into_iter().filter_map(|voter| Some((voter, membership.get_node(&voter)?.clone())));
        let mut requests: FuturesUnordered<_> = addrs
            .map(|(voter, addr)| async move { (voter, network.request_pre_vote(voter, addr, pre_vote).await) })
            .collect();
        let mut granted_by = BTreeSet::from([self.me]);
        while let Some((voter, granted)) = requests.next().await {
            if granted {
                granted_by.insert(voter);
            }
            if is_majority(membership, &granted_by) {
                return true;
            }
        }
        false
    }

    async fn campaign(&self) {
        tracing::info!("no leader of the store is heard: this node stands for election");
        self.on_vote_request();
        // An error says that the consensus has stopped.
        let _ = self.raft.trigger().elect().await;
    }

    fn locked(&self) -> MutexGuard<'_, ElectionTimer> {
        self.timer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// While the voters change, of the old ones and of the new ones.
fn is_majority(membership: &Membership, granted_by: &BTreeSet<u64>) -> bool {
    membership.get_joint_config().iter().all(|voters| voters.intersection(granted_by).count() * 2 > voters.len())
}

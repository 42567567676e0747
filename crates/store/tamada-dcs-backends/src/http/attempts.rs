//! Divides a call's deadline among its attempts.
//!
//! With n nodes there are n + 1 shares: one for each node and a spare, so that even a single node is retried over a new
//! connection. An attempt that fails early leaves its time to the others. After all nodes have failed, attempts
//! continue with pauses until the deadline, because the server may only be restarting.

use std::time::Duration;

use tamada_net::Detail;
use tamada_os::clock::Deadline;

/// The pause after the first round of failures. It doubles with each round.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

pub struct Attempts {
    deadline: Deadline,
    nodes: usize,
    done: usize,
    /// The last pause between rounds, without its jitter.
    pause: Duration,
    next_round: Deadline,
    maybe_done: bool,
    /// The latest different errors, up to two for each node. The deadline may cut the last round short, and its
    /// timeouts must not hide what the nodes answered before.
    errors: Vec<Detail>,
}

impl Attempts {
    pub fn new(deadline: Deadline) -> Self {
        Self {
            deadline,
            nodes: 1,
            done: 0,
            pause: Duration::ZERO,
            next_round: Deadline::after(Duration::ZERO),
            maybe_done: false,
            errors: Vec::new(),
        }
    }

    /// The deadline of the next attempt; `None` if no time is left.
    pub fn next(&mut self, nodes: usize) -> Option<Deadline> {
        self.nodes = nodes.max(1);
        if self.deadline.has_passed() {
            return None;
        }
        let shares = (self.nodes + 1).saturating_sub(self.done).max(1);
        Some(Deadline::after(self.deadline.left() / u32::try_from(shares).unwrap_or(u32::MAX)))
    }

    pub fn failed(&mut self, reason: Detail, maybe_done: bool) {
        self.done += 1;
        self.maybe_done |= maybe_done;
        self.errors.retain(|other| *other != reason);
        if self.errors.len() >= 2 * self.nodes {
            self.errors.remove(0);
        }
        self.errors.push(reason);
    }

    /// For a server that has sent `Retry-After`. The other servers of this round are tried meanwhile.
    pub fn delay_next_round(&mut self, delay: Duration) {
        self.next_round = self.next_round.max(Deadline::after(delay.min(self.deadline.left())));
    }

    /// How long to wait before the next attempt: some time after each full round of failures, so that an unreachable
    /// DCS causes no busy loop.
    pub fn next_pause(&mut self) -> Duration {
        if !self.done.is_multiple_of(self.nodes) {
            return Duration::ZERO;
        }
        self.pause = (self.pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        let jitter = Duration::from_millis(fastrand::u64(0..100));
        (self.pause + jitter).max(self.next_round.left()).min(self.deadline.left())
    }

    pub fn maybe_done(&self) -> bool {
        self.maybe_done
    }

    /// Why the call has failed. `server` is the name of the DCS.
    pub fn reason(&self, server: &str) -> Detail {
        match self.errors.is_empty() {
            true => format!("the timeout expired before a request was sent to {server}").into(),
            false => Detail::join(&self.errors),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unused_time_goes_to_the_remaining_attempts() {
        let mut attempts = Attempts::new(Deadline::after(Duration::from_secs(8)));
        let share = |attempts: &mut Attempts| attempts.next(3).unwrap().left().as_millis();
        assert_eq!(share(&mut attempts), 2000);
        tokio::time::advance(Duration::from_secs(2)).await;
        attempts.failed("a".into(), true);
        assert_eq!(share(&mut attempts), 2000);
        attempts.failed("b".into(), false);
        assert_eq!(share(&mut attempts), 3000);
        tokio::time::advance(Duration::from_secs(6)).await;
        attempts.failed("c".into(), false);
        assert!(attempts.next(3).is_none());
        assert!(attempts.maybe_done());
        assert_eq!(attempts.reason("etcd").text, "a; b; c");
    }

    #[test]
    fn a_round_that_the_deadline_cuts_short_hides_no_answer() {
        let mut attempts = Attempts::new(Deadline::after(Duration::from_secs(8)));
        attempts.next(2);
        for reason in ["a: reset", "b: refused", "a: another cluster", "b: refused", "a: timed out", "b: timed out"] {
            attempts.failed(reason.into(), false);
        }
        assert_eq!(attempts.reason("etcd").text, "a: another cluster; b: refused; a: timed out; b: timed out");
    }
}

//! openraft's tokio runtime, with its RPC timeouts overridden.
//!
//! openraft uses one setting both for how long a voter rejects candidates after a message from the leader, and for how
//! long a candidate waits for votes. The first should be short, because it delays an election. The second must be long,
//! because a vote counts only after fsync. This runtime therefore lengthens openraft's timeouts, which leaves those of
//! `node::network` in effect.
//!
//! The same setting fixes the interval of openraft's tick, which this runtime also lengthens, to save idle CPU time.

use std::future::Future;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};

use crate::check_timer::next_check;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Runtime;

/// Longer than any timeout in `node::network`.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

/// With its heartbeats and elections off, openraft needs the tick only to make a leader that was removed from the
/// cluster step down.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    /// Only the tick uses this.
    fn sleep_until(_: Self::Instant) -> Self::Sleep {
        next_check(TICK_INTERVAL)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(_: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(RPC_TIMEOUT, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}

//! Repeats a failed read until one is answered.
//!
//! The attempts overlap. One whose packets were dropped must not delay the recovery, and one that is only slow must
//! have time for a handshake and a login.

use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tamada_dcs::DcsError;
use tokio::time::sleep;

/// For one attempt on all endpoints. With [`STAGGER`], it bounds the number of attempts in flight.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The next attempt starts after this time, even if the previous one has not ended.
const STAGGER: Duration = Duration::from_secs(1);
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(200);
/// A rejected login costs etcd a password hash, so it is not repeated quickly.
pub const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// `read` gets the timeout. `failed` gets each further error, and the one before it.
pub async fn until_answered<T, F: Future<Output = Result<T, DcsError>>>(
    mut previous: DcsError,
    read: impl Fn(Duration) -> F,
    failed: impl Fn(&DcsError, &DcsError),
) -> T {
    let pause_after = |error: &DcsError| match error {
        DcsError::Unreachable(_) => UNREACHABLE_PAUSE,
        DcsError::Refused(_) => REFUSED_PAUSE,
    };
    let mut reads = FuturesUnordered::new();
    let mut next = pin!(sleep(pause_after(&previous)));
    loop {
        tokio::select! {
            () = &mut next => {
                reads.push(read(TIMEOUT));
                next.set(sleep(STAGGER));
            }
            Some(result) = reads.next() => match result {
                Ok(answer) => return answer,
                Err(error) => {
                    failed(&error, &previous);
                    if reads.is_empty() {
                        next.set(sleep(pause_after(&error)));
                    }
                    previous = error;
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    fn timed_out() -> DcsError {
        DcsError::unreachable("timed out")
    }

    /// A read that is sent during the outage gets no response.
    #[tokio::test(start_paused = true)]
    async fn a_read_is_sent_within_a_second_of_the_end_of_an_outage() {
        for latency in [10, 1900].map(Duration::from_millis) {
            for outage in (0..6000).step_by(150).map(Duration::from_millis) {
                let end = Instant::now() + outage;
                let read = move |timeout: Duration| async move {
                    let is_answered = Instant::now() >= end && latency < timeout;
                    sleep(if is_answered { latency } else { timeout }).await;
                    is_answered.then_some(()).ok_or_else(timed_out)
                };
                let limit = outage + Duration::from_secs(1) + latency;
                let answer = tokio::time::timeout(limit, until_answered(timed_out(), read, |_, _| {})).await;
                assert!(answer.is_ok(), "outage {outage:?}, latency {latency:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_login_is_repeated_once_a_second() {
        let (refused, count) = (|| DcsError::refused("wrong password"), Cell::new(0));
        let read = |_| std::future::ready(Err::<(), _>(refused()));
        let retries = until_answered(refused(), read, |_, _| count.set(count.get() + 1));
        assert!(tokio::time::timeout(Duration::from_millis(5500), retries).await.is_err());
        assert_eq!(count.get(), 5);
    }
}

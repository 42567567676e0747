//! Sends one request, with retries on other endpoints, under one deadline.
//!
//! Each attempt gets a share of the remaining time, so that a dead, frozen or partitioned server cannot use up the
//! deadline. An attempt whose share has passed stays in flight beside the next one, because its server may only be
//! slow.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tamada_net::Detail;
use tamada_os::clock::Deadline;

use crate::http::client::{AttemptError, Outstanding, Route, TIMED_OUT};
use crate::http::{Answer, Attempts, Client, Error, Repeat, Request, Response, Verdict};

/// Keeps `Retry-After: 0` from causing a busy loop.
const SHORTEST_DELAY: Duration = Duration::from_millis(50);

/// What the result of an attempt means for the call.
enum Outcome {
    Accepted(Response),
    Impossible(AttemptError),
    /// With the time for which the server has asked to be left alone.
    NextEndpoint(Detail, Option<Duration>),
    RetryAfter(Detail, Duration),
}

impl Client {
    /// Sends the request until `classify` accepts a response or the deadline passes.
    pub async fn send(
        &self,
        request: &Request,
        deadline: Deadline,
        classify: impl Fn(&Response) -> Verdict,
    ) -> Result<Answer, Error> {
        let outstanding = &Outstanding::default();
        let must_not_repeat = || request.repeat == Repeat::Never && outstanding.maybe_applied(request);
        let mut attempts = Attempts::new(deadline);
        let mut in_flight = FuturesUnordered::new();
        for number in 0_usize.. {
            let Some(share) = attempts.next(self.endpoints().count()) else { break };
            let route = self.current().map_err(|error| outstanding.error(request, error))?;
            let target = route.clone();
            in_flight.push(async move { (number, self.attempt(&target, request, share, outstanding).await) });
            // First wait for this attempt, then for the pause after its failure. An earlier one may answer at any time.
            let (mut until, mut has_failed) = (share, false);
            loop {
                let Some((finished, result)) = next_before(&mut in_flight, until).await else {
                    if has_failed {
                        break;
                    }
                    if must_not_repeat() && !deadline.has_passed() {
                        until = deadline;
                        continue;
                    }
                    if request.repeat == Repeat::Never {
                        in_flight.clear();
                    }
                    self.attempt_failed(&mut attempts, &route, format!("{}: {TIMED_OUT}", route.endpoint).into());
                    break;
                };
                let pause = match outcome(result, &classify, outstanding) {
                    Outcome::Accepted(response) => {
                        self.has_answered(&response.endpoint);
                        return Ok(Answer { response, maybe_applied_earlier: outstanding.maybe_applied(request) });
                    }
                    Outcome::Impossible(error) => return Err(outstanding.error(request, error)),
                    Outcome::NextEndpoint(..) | Outcome::RetryAfter(..) if finished != number => continue,
                    Outcome::NextEndpoint(reason, retry_after) => {
                        self.attempt_failed(&mut attempts, &route, reason);
                        attempts.delay_next_round(retry_after.unwrap_or_default());
                        attempts.next_pause()
                    }
                    Outcome::RetryAfter(reason, delay) => {
                        attempts.failed(reason, false);
                        delay.max(SHORTEST_DELAY).min(deadline.left())
                    }
                };
                if must_not_repeat() {
                    return Err(Error::Unknown(attempts.reason(self.name())));
                }
                (until, has_failed) = (Deadline::after(pause), true);
            }
        }
        Err(outstanding.error(request, AttemptError::Failed(attempts.reason(self.name()))))
    }

    fn attempt_failed(&self, attempts: &mut Attempts, route: &Route, reason: Detail) {
        self.give_up_on(route, &reason.text);
        attempts.failed(reason, false);
    }
}

/// The next attempt that ends; `None` once `until` has passed.
async fn next_before<F: Future>(in_flight: &mut FuturesUnordered<F>, until: Deadline) -> Option<F::Output> {
    let next = async {
        match in_flight.next().await {
            Some(output) => output,
            None => std::future::pending().await,
        }
    };
    until.limit(next).await
}

fn outcome(
    result: Result<Response, AttemptError>,
    classify: impl Fn(&Response) -> Verdict,
    outstanding: &Outstanding,
) -> Outcome {
    let response = match result {
        Ok(response) => response,
        Err(AttemptError::Failed(reason)) => return Outcome::NextEndpoint(reason, None),
        Err(error @ AttemptError::Impossible(_)) => return Outcome::Impossible(error),
    };
    let verdict = classify(&response);
    if !matches!(verdict, Verdict::NextEndpoint { maybe_applied: true, .. }) {
        outstanding.settled();
    }
    match verdict {
        Verdict::Accept => Outcome::Accepted(response),
        Verdict::NextEndpoint { reason, .. } => {
            Outcome::NextEndpoint(format!("{}: {reason}", response.endpoint).into(), response.retry_after())
        }
        Verdict::RetryAfter { reason, delay } => {
            Outcome::RetryAfter(format!("{}: {reason}", response.endpoint).into(), delay)
        }
    }
}

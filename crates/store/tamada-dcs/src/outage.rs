//! Logs a failure of the DCS once, instead of once for each operation and HA cycle.
//!
//! An outage begins with a failed operation and ends when an operation that failed succeeds. Other successes do not end
//! it: a DCS that is full, or has no quorum, still serves some reads.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock::mono;
use tamada_os::locked;
use tracing::{debug, error, info};

use crate::DcsError;

/// An outage that lasts is logged again at this interval, with its latest cause.
const REMINDER: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct OutageLog(Mutex<Option<Outage>>);

struct Outage {
    began: Mono,
    logged: Mono,
    last_failure: Mono,
    /// A refusal needs an operator, so it is logged even during an outage that began with a timeout.
    was_refused: bool,
    failed: BTreeSet<&'static str>,
    succeeded: BTreeSet<&'static str>,
}

impl OutageLog {
    pub fn failed(&self, operation: &'static str, error: &DcsError) {
        match self.record_failure(operation, error, mono()) {
            true => error!("{operation}: {error}"),
            false => debug!("{operation}: {error}"),
        }
    }

    pub fn succeeded(&self, operation: &'static str, dcs: &str) {
        if let Some(began) = self.record_success(operation, mono()) {
            info!("requests to {dcs} succeed again, after {:.1} s", mono().since(began).as_secs_f64());
        }
    }

    /// Returns whether the failure is to be logged.
    fn record_failure(&self, operation: &'static str, error: &DcsError, now: Mono) -> bool {
        let was_refused = matches!(error, DcsError::Refused(_));
        let mut current = locked(&self.0);
        // An operation that worked during the outage now fails for another cause.
        let Some(outage) = current.as_mut().filter(|outage| !outage.succeeded.contains(operation)) else {
            let (failed, succeeded) = ([operation].into(), BTreeSet::new());
            *current = Some(Outage { began: now, logged: now, last_failure: now, was_refused, failed, succeeded });
            return true;
        };
        outage.failed.insert(operation);
        outage.last_failure = now;
        let is_due = (was_refused && !outage.was_refused) || now.since(outage.logged) >= REMINDER;
        outage.was_refused |= was_refused;
        if is_due {
            outage.logged = now;
        }
        is_due
    }

    /// Returns the start of the outage that this success ends.
    fn record_success(&self, operation: &'static str, now: Mono) -> Option<Mono> {
        let mut current = locked(&self.0);
        // The operation that failed was not needed again.
        current.take_if(|outage| now.since(outage.last_failure) >= REMINDER);
        current.as_mut()?.succeeded.insert(operation);
        current.take_if(|outage| outage.failed.contains(operation)).map(|outage| outage.began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono::new(Duration::from_secs(seconds))
    }

    #[test]
    fn an_outage_is_logged_when_it_begins_turns_into_a_refusal_and_lasts() {
        let (log, timeout) = (OutageLog::default(), DcsError::unreachable("timed out"));
        let refusal = DcsError::refused("wrong password");
        assert!(log.record_failure("renew", &timeout, at(1)));
        assert!(!log.record_failure("read", &timeout, at(2)));
        assert!(log.record_failure("read", &refusal, at(3)));
        assert!(!log.record_failure("renew", &refusal, at(302)));
        assert!(log.record_failure("read", &refusal, at(303)));
        assert_eq!(log.record_success("read", at(304)), Some(at(1)));
        assert!(log.record_failure("renew", &timeout, at(304)));
    }

    #[test]
    fn a_failure_that_is_not_repeated_is_forgotten() {
        let log = OutageLog::default();
        assert!(log.record_failure("acquire", &DcsError::unreachable("timed out"), at(1)));
        assert_eq!(log.record_success("acquire", at(864_000)), None);
    }

    #[test]
    fn successful_reads_neither_end_an_outage_of_writes_nor_hide_the_next_one() {
        let (log, full) = (OutageLog::default(), DcsError::refused("no space"));
        assert!(log.record_failure("touch", &full, at(1)));
        assert_eq!(log.record_success("read", at(1)), None);
        assert!(!log.record_failure("touch", &full, at(2)));
        assert!(log.record_failure("read", &DcsError::unreachable("timed out"), at(3)));
    }
}

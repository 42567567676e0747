//! Runs the conformance suite on in-process voters, and tolerates a machine that stalls.
//!
//! During a stall, a lease of 0.5 s can expire before its renewal, or a Raft election can make a write indeterminate.
//! So a check that fails while writes were measurably slow is repeated with a longer ttl.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tamada_dcs::conformance::{Backend, CHECKS, Check, Guarantees};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_os::clock::mono;
use tamada_raft::{Client, Txn};
use tokio::task::JoinHandle;

const ROUNDS: u32 = 6;
/// Two thirds of the voters' election timeout.
const SLOW: Duration = Duration::from_millis(500);

/// The backend of one round. Each round has its own keys and twice the ttl of the previous one.
struct Round<B> {
    bench: Arc<B>,
    number: u32,
}

impl<B: Backend> Backend for Round<B> {
    fn guarantees(&self) -> Guarantees {
        self.bench.guarantees()
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        self.bench.open(&format!("{scope}-{}", self.number), member, ttl)
    }

    fn shortest_ttl(&self) -> Duration {
        self.bench.shortest_ttl() * 2u32.pow(self.number)
    }

    fn expiry_delay(&self) -> Duration {
        self.bench.expiry_delay()
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.bench.delete_lock(&format!("{scope}-{}", self.number)).await })
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        self.bench.end_session(session)
    }
}

/// Measures the highest latency of many small writes, which bounds the delay of a renewal.
struct LatencyProbe {
    millis: Arc<AtomicU64>,
    measuring: JoinHandle<()>,
}

impl LatencyProbe {
    fn measure(client: Client) -> Self {
        let millis = Arc::new(AtomicU64::new(0));
        let slowest = millis.clone();
        let measuring = tokio::spawn(async move {
            loop {
                let started = mono();
                tokio::time::sleep(Duration::from_millis(20)).await;
                client.submit(Txn::default(), Duration::from_secs(20)).await;
                let took = mono().since(started).as_millis();
                slowest.fetch_max(u64::try_from(took).unwrap_or(u64::MAX), Ordering::Relaxed);
            }
        });
        Self { millis, measuring }
    }

    fn slowest(&self) -> Duration {
        Duration::from_millis(self.millis.load(Ordering::Relaxed))
    }
}

impl Drop for LatencyProbe {
    fn drop(&mut self) {
        self.measuring.abort();
    }
}

/// `client` connects to the same voters as the backend, and is used to measure their latency.
pub async fn conforms<B: Backend>(bench: Arc<B>, client: Client) {
    let mut checks = CHECKS.to_vec();
    for number in 0..ROUNDS {
        let round = Arc::new(Round { bench: bench.clone(), number });
        let latency = LatencyProbe::measure(client.clone());
        let broken = run(&checks, round.clone()).await;
        if broken.is_empty() {
            return;
        }
        let (slowest, ttl) = (latency.slowest(), round.shortest_ttl());
        let report: Vec<String> = broken.iter().map(|(check, reason)| format!("{}: {reason}", check.name)).collect();
        let head = format!("{} of {} failed, ttl {ttl:?}, slowest write {slowest:?}", broken.len(), checks.len());
        let report = format!("{head}:\n{}", report.join("\n"));
        assert!(slowest > SLOW.min(ttl / 4), "{report}");
        println!("{report}");
        checks = broken.into_iter().map(|(check, _)| check).collect();
    }
    panic!("the machine was too busy all the time");
}

async fn run<B: Backend>(checks: &[Check], bench: Arc<Round<B>>) -> Vec<(Check, String)> {
    let running: Vec<_> = checks.iter().map(|check| (*check, tokio::spawn(check.run(bench.clone())))).collect();
    let mut broken = Vec::new();
    for (check, running) in running {
        match running.await {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => broken.push((check, reason)),
            Err(panic) => broken.push((check, panic.to_string())),
        }
    }
    broken
}

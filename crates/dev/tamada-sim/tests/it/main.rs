//! Integration tests of the simulator.

mod dcs;
mod extensions;
mod fast_failover;
mod membership;
mod partitions;
mod power_loss;
mod promotions;
mod reverts;
mod seeds;
mod sites;
mod stalled_standbys;
mod stalls;
mod unlogged;

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use tamada_sim::script::Timeouts;

/// As in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The timeouts that `tamada init` writes.
const INIT: Timeouts = Timeouts { ttl: 6.0, loop_wait: 1.0, retry_timeout: 2.0 };

/// Checks all items on all CPUs, and returns the failure messages.
fn check_in_parallel<T: Sync>(items: &[T], check: impl Fn(&T) -> Option<String> + Sync) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let failures = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if let Some(what) = check(item) {
                        failures.lock().expect("no thread panics while it holds the mutex").push(what);
                    }
                }
            });
        }
    });
    failures.into_inner().expect("no thread panicked while it held the mutex")
}

//! The options `-w` and `-W`, with which a command repeats until the operator interrupts it.

use std::time::Duration;

use crate::cli::{Args, WATCH, WATCH_TWO};
use crate::console::Console;
use crate::context::Context;

/// Waits for the next round. Returns false at once if there is none, or if nothing reads the output any more.
pub async fn next_round(console: &Console, args: &Args) -> bool {
    let Some(interval) = interval(args).filter(|_| !console.is_broken()) else { return false };
    tokio::time::sleep(interval).await;
    true
}

/// Whether a failed round is the command's failure. A watch outlasts an outage, because it is started to follow one.
pub fn ends_at_failure(ctx: &Context, args: &Args) -> bool {
    ctx.needs_every_check() || ctx.is_strict() && interval(args).is_none()
}

fn interval(args: &Args) -> Option<Duration> {
    match args.float(WATCH) {
        Some(seconds) if seconds > 0.0 => Duration::try_from_secs_f64(seconds).ok(),
        Some(_) | None => args.flag(WATCH_TWO).then_some(Duration::from_secs(2)),
    }
}

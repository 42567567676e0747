//! Output that survives a closed terminal, and the events that end the demo.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::signal::unix::{SignalKind, signal};

/// Unlike `println!`, this does not panic when the terminal is gone, so the demo can still clean up.
pub fn print(text: impl Display) {
    let _ = writeln!(io::stdout(), "{text}");
}

pub fn print_error(text: impl Display) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Resolves when the demo is to end. From this call on, the signals no longer kill the process.
pub fn stop_request() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            () = output_closed() => {}
        }
    })
}

/// A background job gets no SIGHUP when its terminal is closed.
async fn output_closed() {
    let stdout = io::stdout();
    // With no event requested, `poll` reports only a hang-up or an error.
    while poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&Timespec::default())) != Ok(1) {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

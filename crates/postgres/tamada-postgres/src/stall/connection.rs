//! Checks that the postmaster answers a new connection, while it is not seen waiting for one, or a login is late.
//!
//! The check connects and sends nothing. The postmaster forks a backend, which finds the end of the input and exits
//! without a log line. That needs no password, no connection slot and no lock, so none of them can fail the check.

use std::io;
use std::time::Duration;

use tamada_model::Awaited;
use tamada_pg_client::{Host, connect_tcp};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::wait::{Wait, Witness};

/// While the listen queue is full, a new attempt follows this often. TCP's own retries back off to minutes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// One backend that hangs is no stall of the server, so a second connection follows. More of them would keep waking the
/// postmaster, which counts as progress.
const SECOND_CONNECTION_DELAY: Duration = Duration::from_secs(2);

/// Ends with the answer. A refused connection is an answer too: the server is starting or stopping.
pub(super) async fn check(host: Host, port: u16, postmaster: i32, wait: Wait) {
    wait.begin(Awaited::Connection, Witness::Postmaster(postmaster));
    let second_opinion = async {
        sleep(SECOND_CONNECTION_DELAY).await;
        await_answer(&host, port).await;
    };
    tokio::select! {
        () = await_answer(&host, port) => {}
        () = second_opinion => {}
    }
    wait.end();
}

async fn await_answer(host: &Host, port: u16) {
    while attempt(host, port).await.is_err_and(|error| is_queue_full(&error)) {
        sleep(RETRY_INTERVAL).await;
    }
}

fn is_queue_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

async fn attempt(host: &Host, port: u16) -> io::Result<()> {
    match host {
        Host::Tcp(name) => await_close(timeout(RETRY_INTERVAL, connect_tcp(name, port)).await??).await,
        Host::Socket(directory) => {
            await_close(UnixStream::connect(directory.join(format!(".s.PGSQL.{port}"))).await?).await
        }
    }
}

async fn await_close(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    stream.read(&mut [0]).await.map(drop)
}

//! Copies the bytes of an established session in both directions.
//!
//! A small message costs one `recv` and one `send`, through a buffer that belongs to the thread. A direction that fills
//! this buffer switches to `splice`, until its chunks are small again. Nothing more is read while a chunk waits for a
//! slow receiver, so an idle session holds no buffer and a stalled one holds one chunk.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::FusedFuture as _;
use rustix::pipe::SpliceFlags;
use socket2::SockRef;
use tokio::io::{AsyncRead as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf;

use super::Port;
use super::pipes::{PIPE_SIZE, Pipes};
use super::shared::Shared;
use super::socket::{self, LINGER};
use super::table::Assignment;

const BUFFER_SIZE: usize = 32 * 1024;
/// After this many bytes without a small chunk, the thread's other sessions get their turn.
const BYTES_PER_TURN: usize = 512 * 1024;
/// TLS answers a client that disconnects with an alert of at most this size. Any error message is longer.
const CLOSE_NOTIFY_SIZE: usize = 31;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_SIZE]);
}

/// The side of a direction on which an error occurred.
enum Broken {
    Sender,
    Receiver,
}

/// Sends the server's first `answer` to the client, and relays until the session ends.
pub(super) async fn run(
    client: &mut TcpStream,
    mut server: TcpStream,
    answer: Vec<u8>,
    assignment: &Assignment,
    shared: &Shared,
) {
    let counters = &assignment.target.counters;
    let _open = counters.open.count();
    counters.total.add(1);
    relay(client, &mut server, answer, assignment, shared).await;
    // Until it is closed, the socket would retransmit to a removed server.
    drop(server);
    if assignment.target.is_removed() {
        let _ = tokio::time::timeout(LINGER, socket::discard(client)).await;
    }
}

async fn relay(
    client: &mut TcpStream,
    server: &mut TcpStream,
    answer: Vec<u8>,
    assignment: &Assignment,
    shared: &Shared,
) {
    let Assignment { target, waiting, .. } = assignment;
    let last_response = AtomicUsize::new(0);
    let ((mut from_client, to_client), (mut from_server, to_server)) = (client.split(), server.split());
    let (to_client, to_server) = (to_client.as_ref(), to_server.as_ref());

    let requests = async {
        let count = |bytes| {
            target.counters.bytes_to_server.add(bytes);
            waiting.begin();
        };
        match copy(&mut from_client, to_server, &shared.pipes, count).await {
            Ok(()) => shut_down(to_server, Shutdown::Write),
            Err(Broken::Sender) => shut_down(to_server, Shutdown::Both),
            // The server's last message, which says why, is still on its way to the client.
            Err(Broken::Receiver) => socket::discard(&mut from_client).await,
        }
    };
    let responses = async {
        let count = |bytes| {
            target.counters.bytes_to_client.add(bytes);
            waiting.end();
            last_response.store(bytes, Relaxed);
        };
        count(answer.len());
        send_all(to_client, answer).await?;
        copy(&mut from_server, to_client, &shared.pipes, count).await
    };
    let removal = async {
        target.removed().await;
        // What has arrived can still be read, and is followed by the end of the stream. What has not been delivered to
        // the server is dropped with the socket.
        let _ = SockRef::from(to_server).set_linger(Some(Duration::ZERO));
        shut_down(to_server, Shutdown::Both);
        tokio::time::sleep(LINGER).await;
    };

    let (mut requests, mut responses, mut removal) = (pin!(requests.fuse()), pin!(responses), pin!(removal));
    let end = loop {
        tokio::select! {
            biased;
            // First, so that no request is forwarded to a server that has been removed.
            () = &mut removal => return,
            () = &mut requests => {}
            end = &mut responses => break end,
        }
    };
    if target.is_removed() {
        return shut_down(to_client, Shutdown::Write);
    }
    // A server that sends an error and closes may be shutting down. This is recorded before the client sees the end, so
    // that its next connection waits for the check.
    let server_ended_it = match end {
        Ok(()) => !waiting.is_waiting() && last_response.load(Relaxed) > CLOSE_NOTIFY_SIZE,
        Err(Broken::Sender) => true,
        Err(Broken::Receiver) => false,
    };
    if server_ended_it && target.port == Port::ReadWrite && !requests.is_terminated() {
        shared.suspect(target);
    }
    shut_down(to_client, Shutdown::Write);
    // PostgreSQL never closes only one direction, so the client gets little time to close the other.
    if !requests.is_terminated() {
        let _ = tokio::time::timeout(LINGER, requests).await;
    }
}

fn shut_down(stream: &TcpStream, how: Shutdown) {
    // It fails only if the connection has already ended.
    let _ = SockRef::from(stream).shutdown(how);
}

/// Copies until the sender closes its direction. `count` is called with the size of each chunk that is received.
async fn copy(from: &mut ReadHalf<'_>, to: &TcpStream, pipes: &Pipes, count: impl Fn(usize)) -> Result<(), Broken> {
    let mut bulk_bytes = 0;
    loop {
        let spliced = if bulk_bytes > 0 { splice_chunk(from.as_ref(), to, pipes, &count).await? } else { None };
        let size = match spliced {
            Some(size) => size,
            None => copy_chunk(from, to, &count).await?,
        };
        if size == 0 {
            return Ok(());
        }
        bulk_bytes = if size < BUFFER_SIZE { 0 } else { bulk_bytes + size };
        if bulk_bytes > BYTES_PER_TURN {
            bulk_bytes = size;
            tokio::task::yield_now().await;
        }
    }
}

/// Returns the size of the chunk, which is 0 at the end of the stream.
async fn copy_chunk(from: &mut ReadHalf<'_>, to: &TcpStream, count: &impl Fn(usize)) -> Result<usize, Broken> {
    let receive_and_send = poll_fn(|context| {
        BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            // Unlike `try_read`, this takes a short read to mean that the socket is empty, and saves a system call.
            ready!(Pin::new(&mut *from).poll_read(context, &mut buffer)).map_err(|_| Broken::Sender)?;
            let chunk = buffer.filled();
            if chunk.is_empty() {
                return Poll::Ready(Ok((0, Vec::new())));
            }
            count(chunk.len());
            Poll::Ready(try_send(to, chunk).map(|sent| (chunk.len(), chunk[sent..].to_vec())))
        })
    });
    let (size, unsent) = receive_and_send.await?;
    send_all(to, unsent).await?;
    Ok(size)
}

fn try_send(to: &TcpStream, bytes: &[u8]) -> Result<usize, Broken> {
    match to.try_write(bytes) {
        Ok(sent) => Ok(sent),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        Err(_) => Err(Broken::Receiver),
    }
}

async fn send_all(to: &TcpStream, bytes: Vec<u8>) -> Result<(), Broken> {
    let mut sent = 0;
    while sent < bytes.len() {
        poll_fn(|context| to.poll_write_ready(context)).await.map_err(|_| Broken::Receiver)?;
        sent += try_send(to, &bytes[sent..])?;
    }
    Ok(())
}

/// Returns the size of the chunk, or `None` if [`copy_chunk`] has to take over: no pipe is free, or the stream ends.
async fn splice_chunk(
    from: &TcpStream,
    to: &TcpStream,
    pipes: &Pipes,
    count: &impl Fn(usize),
) -> Result<Option<usize>, Broken> {
    let mut pipe = loop {
        poll_fn(|context| from.poll_read_ready(context)).await.map_err(|_| Broken::Sender)?;
        let Some(mut pipe) = pipes.borrow() else { return Ok(None) };
        pipe.filled = match from.try_io(Interest::READABLE, || splice(from, pipe.writer(), PIPE_SIZE)) {
            Ok(0) => return Ok(None),
            Ok(size) => size,
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(_) => return Err(Broken::Sender),
        };
        break pipe;
    };
    let size = pipe.filled;
    count(size);
    while pipe.filled > 0 {
        poll_fn(|context| to.poll_write_ready(context)).await.map_err(|_| Broken::Receiver)?;
        match to.try_io(Interest::WRITABLE, || splice(pipe.reader(), to, pipe.filled)) {
            Ok(sent) => pipe.filled -= sent,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Err(Broken::Receiver),
        }
    }
    Ok(Some(size))
}

fn splice(from: impl AsFd, to: impl AsFd, limit: usize) -> io::Result<usize> {
    Ok(rustix::pipe::splice(from, None, to, None, limit, SpliceFlags::NONBLOCK)?)
}

//! The pipes that `splice` needs. A connection borrows one only while bytes are in it.

use std::os::fd::OwnedFd;
use std::sync::Mutex;

use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use tamada_os::locked;

/// Together they take 8 MiB of the 64 MiB that Linux allows for all pipes of a user.
pub(super) const MAX_PIPES: usize = 32;
pub(super) const PIPE_SIZE: usize = 256 * 1024;

#[derive(Default)]
pub(super) struct Pipes(Mutex<Pool>);

#[derive(Default)]
struct Pool {
    idle: Vec<(OwnedFd, OwnedFd)>,
    lent: usize,
}

/// A borrowed pipe. If it is dropped with bytes in it, it is closed, so that they never reach another connection.
pub(super) struct Pipe<'a> {
    pipes: &'a Pipes,
    ends: Option<(OwnedFd, OwnedFd)>,
    pub filled: usize,
}

impl Pipes {
    /// `None` if all pipes are in use or none can be created.
    pub fn borrow(&self) -> Option<Pipe<'_>> {
        let mut pool = locked(&self.0);
        let ends = match pool.idle.pop() {
            Some(ends) => ends,
            None if pool.lent < MAX_PIPES => create()?,
            None => return None,
        };
        pool.lent += 1;
        Some(Pipe { pipes: self, ends: Some(ends), filled: 0 })
    }
}

fn create() -> Option<(OwnedFd, OwnedFd)> {
    let ends = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
    // The default size works too, with more system calls.
    let _ = fcntl_setpipe_size(&ends.0, PIPE_SIZE);
    Some(ends)
}

impl Pipe<'_> {
    pub fn reader(&self) -> &OwnedFd {
        &self.ends.as_ref().expect("only drop takes the ends").0
    }

    pub fn writer(&self) -> &OwnedFd {
        &self.ends.as_ref().expect("only drop takes the ends").1
    }
}

impl Drop for Pipe<'_> {
    fn drop(&mut self) {
        let reusable = self.ends.take().filter(|_| self.filled == 0);
        let mut pool = locked(&self.pipes.0);
        pool.lent -= 1;
        pool.idle.extend(reusable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_bounded_and_lends_no_pipe_with_bytes_in_it() {
        let pipes = Pipes::default();
        let mut lent: Vec<_> = (0..MAX_PIPES).map(|_| pipes.borrow().unwrap()).collect();
        assert!(pipes.borrow().is_none());

        let mut abandoned = lent.pop().unwrap();
        abandoned.filled = rustix::io::write(abandoned.writer(), b"secret").unwrap();
        drop(abandoned);
        let next = pipes.borrow().unwrap();
        assert_eq!(rustix::io::read(next.reader(), &mut [0; 8]), Err(rustix::io::Errno::AGAIN));

        drop(lent);
        assert_eq!(locked(&pipes.0).idle.len(), MAX_PIPES - 1);
    }
}

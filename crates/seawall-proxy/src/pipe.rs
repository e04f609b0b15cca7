//! The pipes that `splice(2)` moves data through, borrowed only while they hold data.

use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::worker::Connections;

/// The largest pipe that the kernel allows a user by default.
const CAPACITY_MAX: usize = 1024 * 1024;

/// The size of a new pipe while `open` others exist. A larger pipe needs fewer system calls, but by default a user's
/// pipes may hold only 64 MiB together. Many are open only while receivers are slow, and those gain nothing from size.
fn capacity(open: usize) -> usize {
    match open {
        0..16 => CAPACITY_MAX,
        16..96 => CAPACITY_MAX / 2,
        _ => CAPACITY_MAX / 4,
    }
}

pub(crate) struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    /// Bytes in the pipe.
    len: usize,
    counts: Arc<Connections>,
}

impl Pipe {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Takes at most `max` bytes from the socket.
    pub(crate) fn fill(&mut self, from: &TcpStream, max: usize) -> io::Result<usize> {
        let moved = splice(from, None, &self.write, None, max.min(CAPACITY_MAX), SpliceFlags::NONBLOCK)?;
        self.len += moved;
        Ok(moved)
    }

    /// Writes once, and returns how many bytes the socket took.
    pub(crate) fn poll_drain(&mut self, cx: &mut Context<'_>, to: &TcpStream) -> Poll<io::Result<usize>> {
        loop {
            ready!(to.poll_write_ready(cx))?;
            let write = || Ok(splice(&self.read, None, to, None, self.len, SpliceFlags::NONBLOCK)?);
            match to.try_io(Interest::WRITABLE, write) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result.inspect(|moved| self.len -= moved)),
            }
        }
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.counts.pipes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One worker's empty pipes.
pub(crate) struct Pipes {
    free: RefCell<Vec<Pipe>>,
    counts: Arc<Connections>,
}

impl Pipes {
    pub(crate) fn new(counts: Arc<Connections>) -> Pipes {
        Pipes { free: RefCell::default(), counts }
    }

    /// An empty pipe, unless the limit is reached.
    pub(crate) fn take(&self) -> Option<Pipe> {
        self.free.borrow_mut().pop().or_else(|| self.open())
    }

    fn open(&self) -> Option<Pipe> {
        let counts = &self.counts;
        if counts.pipes.load(Ordering::Relaxed) >= counts.pipes_max.load(Ordering::Relaxed) {
            return None;
        }
        let (read, write) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        let open = counts.pipes.fetch_add(1, Ordering::Relaxed);
        // A pipe that may not grow still works.
        let _ = fcntl_setpipe_size(&write, capacity(open));
        Some(Pipe { read, write, len: 0, counts: counts.clone() })
    }

    /// A pipe that holds data is closed instead, since that data would reach another connection.
    pub(crate) fn put(&self, pipe: Pipe) {
        if pipe.is_empty() {
            self.free.borrow_mut().push(pipe);
        }
    }

    /// Closes the empty pipes, so that other workers can open some.
    pub(crate) fn sweep(&self) {
        self.free.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_128_pipes_stay_within_the_default_allowance_of_a_user() {
        let total: usize = (0..128).map(capacity).sum();
        assert!(total <= 64 * 1024 * 1024, "{total}");
    }
}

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

/// Eight times the default, for fewer system calls. All pipes together stay within the 64 MiB that the kernel
/// allows a user by default.
const CAPACITY: usize = 512 * 1024;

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
        let moved = splice(from, None, &self.write, None, max.min(CAPACITY), SpliceFlags::NONBLOCK)?;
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
        // A pipe that may not grow still works.
        let _ = fcntl_setpipe_size(&write, CAPACITY);
        counts.pipes.fetch_add(1, Ordering::Relaxed);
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

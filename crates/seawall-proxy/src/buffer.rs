//! I/O buffers, borrowed from a per-thread pool only while they hold data.
//!
//! Most connections are waiting at any moment, so a few buffers serve thousands of them and stay in the CPU
//! cache.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpStream;

use crate::message::HEAD_BYTES_MAX;
use crate::stream::Stream;

/// Holds the largest head. Pages that were never written take no memory.
pub(crate) const CAPACITY: usize = HEAD_BYTES_MAX;
/// Free buffers kept per thread: at most 8 MiB.
const POOLED_MAX: usize = 128;

thread_local! {
    static POOL: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A queue of bytes.
#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    /// Bytes before this offset are consumed.
    start: usize,
}

impl Buffer {
    pub(crate) fn data(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= CAPACITY
    }

    /// Removes and returns the first `len` bytes.
    pub(crate) fn consume(&mut self, len: usize) -> &[u8] {
        self.start += len;
        &self.bytes[self.start - len..self.start]
    }

    /// The vector to append to.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        if self.bytes.capacity() == 0 {
            self.bytes = POOL.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(CAPACITY));
        } else if self.start > 0 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        &mut self.bytes
    }

    /// Reads once into a buffer that is not full. Returns 0 at the end of the stream.
    #[inline]
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<usize>> {
        if let Stream::Tcp(socket) = stream {
            return self.poll_recv(cx, socket);
        }
        let result = pin!(stream.read_buf(self.tail())).poll(cx);
        self.release();
        result
    }

    /// The same for a plain socket: it borrows memory only once the socket is readable, and skips libc.
    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>, socket: &TcpStream) -> Poll<io::Result<usize>> {
        loop {
            ready!(socket.poll_read_ready(cx))?;
            let mut received = None;
            let result = socket.try_io(Interest::READABLE, || {
                let bytes = self.tail();
                let (len, _) = recv(socket, spare_capacity(bytes), RecvFlags::empty())?;
                received = Some(len);
                // A short read has emptied the socket. Saying so saves the read that would find that out.
                if len > 0 && bytes.len() < bytes.capacity() {
                    Err(io::ErrorKind::WouldBlock.into())
                } else {
                    Ok(())
                }
            });
            self.release();
            match (received, result) {
                (Some(len), _) => return Poll::Ready(Ok(len)),
                (None, Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (None, _) => {}
            }
        }
    }

    /// Like [`Buffer::poll_read`], for at most `max` bytes.
    pub(crate) fn poll_read_up_to(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
        max: u64,
    ) -> Poll<io::Result<usize>> {
        let mut limited = stream.take(max);
        let result = pin!(limited.read_buf(self.tail())).poll(cx);
        self.release();
        result
    }

    /// Returns the memory to the pool if the buffer is empty.
    pub(crate) fn release(&mut self) {
        if self.is_empty() && self.bytes.capacity() > 0 {
            let mut bytes = std::mem::take(&mut self.bytes);
            self.start = 0;
            bytes.clear();
            POOL.with_borrow_mut(|pool| {
                if pool.len() < POOLED_MAX && bytes.capacity() == CAPACITY {
                    pool.push(bytes);
                }
            });
        }
    }
}

//! A connection's socket, with the read-ahead and write-behind buffers that its event loop uses in a round.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::task::{Poll, ready};

use mio::event::Event;
use mio::net::TcpStream;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

/// Size of the read-ahead and write-behind buffers, the same as Redis's. Larger reads and writes go directly
/// to the kernel.
const BUFFER_LEN: usize = 16 * 1024;
/// Maximum connections per round; the first one's reply waits until the last is served. Equals the number of
/// packets that Linux takes from a network card at a time.
pub(super) const ROUND_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Empty,
    Readable,
    /// The peer closed the connection, or it failed. Buffered data may remain.
    Closed,
}

/// The event loop's side of a socket.
pub(super) struct Socket {
    tcp: TcpStream,
    readiness: Cell<Readiness>,
    is_reset: Cell<bool>,
    /// Read from the kernel, not yet consumed by the connection.
    read_buffer: RefCell<Vec<u8>>,
    /// Written by the connection, not yet sent to the kernel. Never grows beyond its initial capacity.
    write_buffer: RefCell<Vec<u8>>,
}

/// Empty buffers that an event loop lends out for a round, so that idle connections hold none. Holds enough
/// for one round.
#[derive(Default)]
pub(super) struct BufferPool(Vec<Vec<u8>>);

impl BufferPool {
    /// Lends a buffer to `buffer` if it has none. Returns false if it already holds data.
    #[inline]
    fn lend(&mut self, buffer: &mut Vec<u8>) -> bool {
        if buffer.capacity() == 0 {
            *buffer = self.0.pop().unwrap_or_else(|| Vec::with_capacity(BUFFER_LEN));
        }
        buffer.is_empty()
    }

    /// Reclaims an empty buffer. One that still holds data is shrunk to fit instead.
    #[inline]
    fn reclaim(&mut self, buffer: &mut Vec<u8>) {
        if buffer.is_empty() && buffer.capacity() == BUFFER_LEN && self.0.len() < 2 * ROUND_MAX {
            self.0.push(std::mem::take(buffer));
        } else {
            buffer.shrink_to_fit();
        }
    }
}

impl Socket {
    /// Starts as not readable: data that has already arrived also produces an event.
    pub(super) fn new(tcp: TcpStream) -> Socket {
        Socket {
            tcp,
            readiness: Cell::new(Readiness::Empty),
            is_reset: Cell::new(false),
            read_buffer: RefCell::default(),
            write_buffer: RefCell::default(),
        }
    }

    #[inline]
    pub(super) fn on_event(&self, event: &Event) {
        if event.is_read_closed() || event.is_error() {
            self.readiness.set(Readiness::Closed);
            self.is_reset.set(event.is_write_closed());
        } else if event.is_readable() {
            self.readiness.set(Readiness::Readable);
        }
    }

    /// Reads ahead, and buffers writes until [`Socket::end_round`].
    #[inline]
    pub(super) fn begin_round(&self, pool: &mut BufferPool) {
        let read_buffer = &mut *self.read_buffer.borrow_mut();
        if self.readiness.get() == Readiness::Readable && pool.lend(read_buffer) {
            let read = nonblocking(|| {
                recv(&self.tcp, spare_capacity(read_buffer), RecvFlags::empty()).map(|(bytes, _)| bytes)
            });
            self.update_readiness(&read, read_buffer.capacity());
        }
        pool.lend(&mut self.write_buffer.borrow_mut());
    }

    /// Flushes buffered writes. If the socket is full, its next writable event starts another round.
    #[inline]
    pub(super) fn end_round(&self, pool: &mut BufferPool) {
        if let Poll::Ready(Err(_)) = self.flush()
            && self.readiness.get() != Readiness::Closed
        {
            // The connection sees this as a normal close. It fails only if the socket is already closed.
            drop(self.tcp.shutdown(Shutdown::Both));
        }
        pool.reclaim(&mut self.write_buffer.borrow_mut());
        pool.reclaim(&mut self.read_buffer.borrow_mut());
    }

    /// Updates the readiness from the result of a read into `capacity` bytes.
    #[inline]
    fn update_readiness(&self, read: &Poll<io::Result<usize>>, capacity: usize) {
        let is_drained = match read {
            Poll::Pending => true,
            // The next read must report the end or the error again.
            Poll::Ready(Ok(0) | Err(_)) => false,
            // A short read drained the socket, and new data produces another event.
            Poll::Ready(Ok(bytes)) => *bytes < capacity && self.readiness.get() == Readiness::Readable,
        };
        if is_drained {
            self.readiness.set(Readiness::Empty);
        }
    }

    #[inline]
    fn flush(&self) -> Poll<io::Result<()>> {
        let mut write_buffer = self.write_buffer.borrow_mut();
        while !write_buffer.is_empty() {
            let written = ready!(self.send(&write_buffer))?;
            write_buffer.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    /// Sends at least one byte, or is pending or fails.
    #[inline]
    fn send(&self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match nonblocking(|| send(&self.tcp, bytes, SendFlags::NOSIGNAL)) {
            Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => written,
        }
    }
}

/// The connection's side of a socket. Never blocks: the connection is polled again when the socket becomes
/// readable or writable.
pub(super) struct Stream(pub(super) Rc<Socket>);

impl Stream {
    /// Reads the available bytes. 0 means end of stream.
    #[inline]
    pub(super) fn read(&self, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let socket = &*self.0;
        let mut read_buffer = socket.read_buffer.borrow_mut();
        let buffered = read_buffer.len().min(buffer.len());
        let (first, buffer) = buffer.split_at_mut(buffered);
        if buffered > 0 {
            first.copy_from_slice(read_buffer.drain(..buffered).as_slice());
        }
        let mut read = Poll::Pending;
        if socket.readiness.get() != Readiness::Empty && !buffer.is_empty() {
            read =
                nonblocking(|| recv(&socket.tcp, &mut *buffer, RecvFlags::empty()).map(|(bytes, _)| bytes));
            socket.update_readiness(&read, buffer.len());
        }
        match read {
            Poll::Ready(Ok(more)) => Poll::Ready(Ok(buffered + more)),
            _ if buffered > 0 => Poll::Ready(Ok(buffered)),
            read => read,
        }
    }

    /// Whether the event loop has seen the peer reset the connection. Costs no system call.
    #[inline]
    pub(super) fn is_reset(&self) -> bool {
        self.0.is_reset.get()
    }

    /// Whether no input is pending, including input whose event the loop has not seen yet.
    pub(super) fn has_no_input(&self) -> bool {
        self.0.read_buffer.borrow().is_empty()
            && nonblocking(|| recv(&self.0.tcp, &mut [0], RecvFlags::PEEK)).is_pending()
    }

    /// Writes as much as fits, at least one byte. The data is sent by the end of the round, or when the
    /// socket becomes writable.
    #[inline]
    pub(super) fn write(&self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut write_buffer = self.0.write_buffer.borrow_mut();
        if bytes.len() <= write_buffer.capacity() - write_buffer.len() {
            write_buffer.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        drop(write_buffer);
        ready!(self.0.flush())?;
        self.0.send(bytes)
    }

    /// Sends buffered writes now. Closing before this is ready may lose data.
    pub(super) fn flush(&self) -> Poll<io::Result<()>> {
        self.0.flush()
    }

    /// Ends the output, after a [`Stream::flush`].
    pub(super) fn shutdown_write(&self) -> io::Result<()> {
        self.0.tcp.shutdown(Shutdown::Write)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Best effort, like a write outside a round.
        drop(self.flush());
    }
}

/// Runs a non-blocking system call. It bypasses libc: after a system call the CPU mispredicts every return,
/// so each stack frame has a cost.
#[inline]
fn nonblocking<T>(call: impl FnMut() -> rustix::io::Result<T>) -> Poll<io::Result<T>> {
    match rustix::io::retry_on_intr(call) {
        Err(Errno::WOULDBLOCK) => Poll::Pending,
        done => Poll::Ready(done.map_err(io::Error::from)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use proptest::prelude::*;

    use super::*;

    /// A client socket and the server's end of its connection, with a small send buffer.
    fn pair() -> (std::net::TcpStream, Stream) {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (tcp, _) = listener.accept().unwrap();
        tcp.set_nonblocking(true).unwrap();
        tcp.set_nodelay(true).unwrap();
        socket2::SockRef::from(&tcp).set_send_buffer_size(4 * BUFFER_LEN).unwrap();
        (client, Stream(Rc::new(Socket::new(TcpStream::from_std(tcp)))))
    }

    #[test]
    fn read_ahead_survives_the_round_as_pending_input() {
        let ((mut client, stream), mut pool) = (pair(), BufferPool::default());
        client.write_all(b"abc").unwrap();
        while stream.has_no_input() {}
        stream.0.readiness.set(Readiness::Readable);
        stream.0.begin_round(&mut pool);
        stream.0.end_round(&mut pool);
        assert!(!stream.has_no_input());
        assert_eq!(
            (stream.0.read_buffer.borrow().capacity(), stream.0.write_buffer.borrow().capacity()),
            (3, 0)
        );
        let mut buffer = [0; 2];
        assert!(matches!(stream.read(&mut buffer), Poll::Ready(Ok(2))));
        assert!(matches!(stream.read(&mut buffer), Poll::Ready(Ok(1))));
        assert_eq!(&buffer, b"cb");
        assert!(stream.read(&mut buffer).is_pending() && stream.has_no_input());
    }

    #[test]
    fn drop_flushes_writes_buffered_in_a_round() {
        let (mut client, stream) = pair();
        stream.0.begin_round(&mut BufferPool::default());
        assert!(matches!(stream.write(b"bye"), Poll::Ready(Ok(3))));
        drop(stream);
        assert_eq!(io::read_to_string(&mut client).unwrap(), "bye");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn writes_arrive_in_order_despite_a_slow_reader(
            rounds in prop::collection::vec((any::<bool>(), prop::collection::vec(1..2 * BUFFER_LEN, 0..4)), 40),
        ) {
            let ((mut client, stream), mut pool) = (pair(), BufferPool::default());
            let mut written = Vec::new();
            for (is_shared, lengths) in rounds {
                if is_shared {
                    stream.0.begin_round(&mut pool);
                }
                for length in lengths {
                    let bytes: Vec<u8> = (written.len()..).take(length).map(|n| (n % 251) as u8).collect();
                    if let Poll::Ready(accepted) = stream.write(&bytes) {
                        written.extend_from_slice(&bytes[..accepted.unwrap()]);
                    }
                }
                stream.0.end_round(&mut pool);
                prop_assert!(stream.0.write_buffer.borrow().capacity() <= BUFFER_LEN);
            }
            let (mut received, mut buffer) = (Vec::new(), vec![0; 1 << 20]);
            client.set_nonblocking(true).unwrap();
            while stream.flush().is_pending() {
                let bytes = client.read(&mut buffer).unwrap_or_default();
                received.extend_from_slice(&buffer[..bytes]);
            }
            client.set_nonblocking(false).unwrap();
            drop(stream);
            client.read_to_end(&mut received).unwrap();
            prop_assert!(received == written);
        }
    }
}

//! A connection's socket, which its lane reads ahead of it and writes behind it.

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

/// Bytes that are read ahead, and as many that are held back: the size of Redis's buffers. What is longer goes to and from
/// the kernel directly.
const BUFFER: usize = 16 * 1024;
/// Connections of one round: the first one's answer waits until the last one is served. As many as Linux takes packets
/// from a network card at a time.
pub(super) const ROUND_MAX: usize = 64;

/// What the kernel is known to have for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unread {
    Nothing,
    Some,
    /// And nothing will come behind it.
    Last,
}

/// A socket as its lane has it.
pub(super) struct Socket {
    tcp: TcpStream,
    unread: Cell<Unread>,
    /// Taken from the kernel, and not by the connection yet.
    ahead: RefCell<Vec<u8>>,
    /// Taken from the connection, and not by the kernel yet. Never grows beyond the room it was given.
    behind: RefCell<Vec<u8>>,
}

/// Empty buffers that a lane lends for a round, so that silent connections have none. As many as one round needs.
#[derive(Default)]
pub(super) struct Pool(Vec<Vec<u8>>);

impl Pool {
    /// False if there are bytes in that place already.
    #[inline]
    fn lend(&mut self, place: &mut Vec<u8>) -> bool {
        if place.capacity() == 0 {
            *place = self.0.pop().unwrap_or_else(|| Vec::with_capacity(BUFFER));
        }
        place.is_empty()
    }

    /// Bytes that are left stay, in just their own room.
    #[inline]
    fn take_back(&mut self, place: &mut Vec<u8>) {
        if place.is_empty() && place.capacity() == BUFFER && self.0.len() < 2 * ROUND_MAX {
            self.0.push(std::mem::take(place));
        } else {
            place.shrink_to_fit();
        }
    }
}

impl Socket {
    /// Of which the kernel has said nothing yet: what has arrived already is an event too.
    pub(super) fn new(tcp: TcpStream) -> Socket {
        Socket {
            tcp,
            unread: Cell::new(Unread::Nothing),
            ahead: RefCell::default(),
            behind: RefCell::default(),
        }
    }

    /// Notes what the kernel says of it.
    #[inline]
    pub(super) fn hear(&self, event: &Event) {
        if event.is_read_closed() || event.is_error() {
            self.unread.set(Unread::Last);
        } else if event.is_readable() {
            self.unread.set(Unread::Some);
        }
    }

    /// Reads what has arrived, and holds back what is written until [`Socket::end_round`].
    #[inline]
    pub(super) fn begin_round(&self, pool: &mut Pool) {
        let ahead = &mut *self.ahead.borrow_mut();
        if self.unread.get() == Unread::Some && pool.lend(ahead) {
            let read =
                now(|| recv(&self.tcp, spare_capacity(ahead), RecvFlags::empty()).map(|(bytes, _)| bytes));
            self.note(&read, ahead.capacity());
        }
        pool.lend(&mut self.behind.borrow_mut());
    }

    /// Sends what was held back. Where the kernel has no room it tells when it has, and that is another round.
    #[inline]
    pub(super) fn end_round(&self, pool: &mut Pool) {
        if let Poll::Ready(Err(_)) = self.flush()
            && self.unread.get() != Unread::Last
        {
            // The connection hears of it as of any end; this only fails where that has come already.
            drop(self.tcp.shutdown(Shutdown::Both));
        }
        pool.take_back(&mut self.behind.borrow_mut());
        pool.take_back(&mut self.ahead.borrow_mut());
    }

    /// What a read into so much room says of the next one.
    #[inline]
    fn note(&self, read: &Poll<io::Result<usize>>, room: usize) {
        let is_all = match read {
            Poll::Pending => true,
            // Who reads again is told of the end.
            Poll::Ready(Ok(0) | Err(_)) => false,
            // The kernel tells of what comes later, so it need not be asked whether there is more.
            Poll::Ready(Ok(bytes)) => *bytes < room && self.unread.get() == Unread::Some,
        };
        if is_all {
            self.unread.set(Unread::Nothing);
        }
    }

    #[inline]
    fn flush(&self) -> Poll<io::Result<()>> {
        let mut behind = self.behind.borrow_mut();
        while !behind.is_empty() {
            let written = ready!(self.send(&behind))?;
            behind.drain(..written);
        }
        Poll::Ready(Ok(()))
    }

    /// Something is written, or nothing ever will be.
    #[inline]
    fn send(&self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match now(|| send(&self.tcp, bytes, SendFlags::NOSIGNAL)) {
            Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => written,
        }
    }
}

/// A socket as its connection has it. Never waits: whoever serves the connection is polled again when there is more to
/// read, or room to write.
pub(super) struct Stream(pub(super) Rc<Socket>);

impl Stream {
    /// Reads what has arrived; nothing at all is the end.
    #[inline]
    pub(super) fn read(&self, room: &mut [u8]) -> Poll<io::Result<usize>> {
        let socket = &*self.0;
        let mut ahead = socket.ahead.borrow_mut();
        let kept = ahead.len().min(room.len());
        let (first, room) = room.split_at_mut(kept);
        if kept > 0 {
            first.copy_from_slice(ahead.drain(..kept).as_slice());
        }
        let mut read = Poll::Pending;
        if socket.unread.get() != Unread::Nothing && !room.is_empty() {
            read = now(|| recv(&socket.tcp, &mut *room, RecvFlags::empty()).map(|(bytes, _)| bytes));
            socket.note(&read, room.len());
        }
        match read {
            Poll::Ready(Ok(more)) => Poll::Ready(Ok(kept + more)),
            _ if kept > 0 => Poll::Ready(Ok(kept)),
            read => read,
        }
    }

    /// Whether nothing has arrived, also nothing that the lane has not heard of yet.
    pub(super) fn is_silent(&self) -> bool {
        self.0.ahead.borrow().is_empty() && now(|| recv(&self.0.tcp, &mut [0], RecvFlags::PEEK)).is_pending()
    }

    /// Writes as much as there is room for, a byte at least. It is sent by the end of the round, or when the client takes it.
    #[inline]
    pub(super) fn write(&self, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut behind = self.0.behind.borrow_mut();
        if bytes.len() <= behind.capacity() - behind.len() {
            behind.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        drop(behind);
        ready!(self.0.flush())?;
        self.0.send(bytes)
    }

    /// Sends now what is held back. Who closes before this is ready may lose some of what it wrote.
    pub(super) fn flush(&self) -> Poll<io::Result<()>> {
        self.0.flush()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // As far as the kernel takes it, like a write outside of a round.
        drop(self.flush());
    }
}

/// What a call comes to that does not wait. The kernel is called without the C library between: after a system call the
/// processor guesses every return wrong, so each function on the way costs.
#[inline]
fn now<T>(call: impl FnMut() -> rustix::io::Result<T>) -> Poll<io::Result<T>> {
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

    /// A client, and the server's end of its connection with little room in the kernel.
    fn pair() -> (std::net::TcpStream, Stream) {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (tcp, _) = listener.accept().unwrap();
        tcp.set_nonblocking(true).unwrap();
        tcp.set_nodelay(true).unwrap();
        socket2::SockRef::from(&tcp).set_send_buffer_size(4 * BUFFER).unwrap();
        (client, Stream(Rc::new(Socket::new(TcpStream::from_std(tcp)))))
    }

    #[test]
    fn what_was_read_ahead_outlasts_its_round_and_is_no_silence() {
        let ((mut client, stream), mut pool) = (pair(), Pool::default());
        client.write_all(b"abc").unwrap();
        while stream.is_silent() {}
        stream.0.unread.set(Unread::Some);
        stream.0.begin_round(&mut pool);
        stream.0.end_round(&mut pool);
        assert!(!stream.is_silent());
        assert_eq!((stream.0.ahead.borrow().capacity(), stream.0.behind.borrow().capacity()), (3, 0));
        let mut room = [0; 2];
        assert!(matches!(stream.read(&mut room), Poll::Ready(Ok(2))));
        assert!(matches!(stream.read(&mut room), Poll::Ready(Ok(1))));
        assert_eq!(&room, b"cb");
        assert!(stream.read(&mut room).is_pending() && stream.is_silent());
    }

    #[test]
    fn who_ends_within_a_round_has_its_last_words_sent() {
        let (mut client, stream) = pair();
        stream.0.begin_round(&mut Pool::default());
        assert!(matches!(stream.write(b"bye"), Poll::Ready(Ok(3))));
        drop(stream);
        assert_eq!(io::read_to_string(&mut client).unwrap(), "bye");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn what_is_written_arrives_in_order_however_late_it_is_taken(
            rounds in prop::collection::vec((any::<bool>(), prop::collection::vec(1..2 * BUFFER, 0..4)), 40),
        ) {
            let ((mut client, stream), mut pool) = (pair(), Pool::default());
            let mut written = Vec::new();
            for (is_shared, lengths) in rounds {
                if is_shared {
                    stream.0.begin_round(&mut pool);
                }
                for length in lengths {
                    let bytes: Vec<u8> = (written.len()..).take(length).map(|n| (n % 251) as u8).collect();
                    if let Poll::Ready(taken) = stream.write(&bytes) {
                        written.extend_from_slice(&bytes[..taken.unwrap()]);
                    }
                }
                stream.0.end_round(&mut pool);
                prop_assert!(stream.0.behind.borrow().capacity() <= BUFFER);
            }
            let (mut told, mut room) = (Vec::new(), vec![0; 1 << 20]);
            client.set_nonblocking(true).unwrap();
            while stream.flush().is_pending() {
                let bytes = client.read(&mut room).unwrap_or_default();
                told.extend_from_slice(&room[..bytes]);
            }
            client.set_nonblocking(false).unwrap();
            drop(stream);
            client.read_to_end(&mut told).unwrap();
            prop_assert!(told == written);
        }
    }
}

//! Passes connections that were accepted between two servers of one address to the second.
//!
//! Like the listening sockets, the queues belong to the process. A connection belongs to the task that offers it, so it
//! closes if that task's runtime ends first.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::handoff::Socket;
use super::handshake::Remote;
use crate::transport::Stream;

type Slot = Mutex<Option<HeldConnection>>;

/// By bound address, oldest first. The holder's `connections_max` limits each.
static QUEUES: Mutex<BTreeMap<SocketAddr, VecDeque<Weak<Slot>>>> = Mutex::new(BTreeMap::new());
static OFFERED: Notify = Notify::const_new();

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) struct HeldConnection {
    pub(super) socket: Socket,
    pub(super) remote: Remote,
}

impl HeldConnection {
    /// Returns the connection if no server on `addr` has taken it after `time`.
    pub(super) async fn offer(self, addr: SocketAddr, time: Duration) -> Option<HeldConnection> {
        let slot = Arc::new(Mutex::new(Some(self)));
        enqueue(addr, &slot);
        sleep(time).await;
        lock(&slot).take()
    }

    /// Waits for a connection that is offered on `addr`. Cancelling loses none.
    pub(super) async fn take(addr: SocketAddr) -> HeldConnection {
        loop {
            let offered = OFFERED.notified();
            match dequeue(addr) {
                Some(connection) => return connection,
                None => offered.await,
            }
        }
    }

    /// Registers the connection with the caller's runtime. Fails if the client has reset it meanwhile.
    pub(super) fn adopt(mut self) -> io::Result<(Socket, Remote)> {
        let tcp = match &mut self.socket.stream {
            Stream::Plain(tcp) => tcp,
            Stream::Tls(tls) => tls.get_mut().0,
        };
        if let Some(error) = tcp.take_error()? {
            return Err(error);
        }

        // A duplicate, because a TLS stream cannot be taken apart and put together again.
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
        Ok((self.socket, self.remote))
    }
}

fn enqueue(addr: SocketAddr, slot: &Arc<Slot>) {
    let mut queues = lock(&QUEUES);
    let queue = queues.entry(addr).or_default();
    queue.retain(|slot| slot.strong_count() > 0);
    queue.push_back(Arc::downgrade(slot));
    OFFERED.notify_waiters();
}

fn dequeue(addr: SocketAddr) -> Option<HeldConnection> {
    let mut queues = lock(&QUEUES);
    let queue = queues.get_mut(&addr)?;
    std::iter::from_fn(|| queue.pop_front())
        .filter_map(|slot| slot.upgrade())
        .find_map(|slot| lock(&slot).take())
}

//! One UDP socket of one worker, and its sessions: one per client address.
//!
//! The kernel hashes a client to the same socket of a group every time, so workers share nothing. No datagram
//! is queued: one that a socket cannot take is dropped, as a router would drop it.

mod session;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;

use seawall_policy::Mono;
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use self::session::Session;
use super::FlowEnd;
use crate::handler::{Client, Handler};
use crate::listener::Frontend;
use crate::worker::Worker;

const DATAGRAM_BYTES_MAX: usize = 65_535;
/// Over all sockets. Each session takes a local port, of which Linux offers 28,232 by default.
const SESSIONS_MAX: usize = 16_384;
/// How long a closing socket waits for outstanding replies. A successor waits 1 s for the port.
const DRAIN_MAX: Duration = Duration::from_millis(500);
const DRAIN_POLL: Duration = Duration::from_millis(10);

struct Port<H: Handler> {
    worker: Rc<Worker>,
    handler: Rc<H>,
    addr: SocketAddr,
    /// Weak, so that no session keeps the port open.
    socket: Weak<UdpSocket>,
    name: RefCell<Arc<str>>,
    /// Holds each datagram between its receipt and its sending.
    buffer: RefCell<Vec<u8>>,
    sessions: RefCell<HashMap<SocketAddr, Rc<Session<H>>>>,
    /// By [`Session::listed_at`], which only an eviction brings up to date.
    by_age: RefCell<BTreeSet<(Mono, SocketAddr)>>,
}

/// Serves until `settings` becomes `None`, then closes the socket and ends its sessions.
pub(crate) async fn run<H: Handler>(
    worker: Rc<Worker>,
    handler: Rc<H>,
    socket: std::net::UdpSocket,
    mut settings: watch::Receiver<Option<Arc<Frontend>>>,
) -> io::Result<()> {
    let Some(frontend) = settings.borrow_and_update().clone() else { return Ok(()) };
    let (addr, socket) = (socket.local_addr()?, Rc::new(UdpSocket::from_std(socket)?));
    worker.connections.udp_sockets.fetch_add(1, Ordering::Relaxed);
    let port = Rc::new(Port {
        worker,
        handler,
        addr,
        socket: Rc::downgrade(&socket),
        name: RefCell::new(frontend.name.clone()),
        buffer: RefCell::new(vec![0; DATAGRAM_BYTES_MAX]),
        sessions: RefCell::default(),
        by_age: RefCell::default(),
    });
    loop {
        tokio::select! {
            never = port.receive(&socket) => match never {},
            changed = settings.changed() => match changed.ok().and_then(|()| settings.borrow_and_update().clone()) {
                Some(frontend) => *port.name.borrow_mut() = frontend.name.clone(),
                None => break,
            },
        }
    }
    port.drain().await;
    port.worker.connections.udp_sockets.fetch_sub(1, Ordering::Relaxed);
    Ok(())
}

impl<H: Handler> Port<H> {
    async fn receive(self: &Rc<Self>, socket: &UdpSocket) -> std::convert::Infallible {
        poll_fn(|cx| -> Poll<_> {
            loop {
                let mut buffer = self.buffer.borrow_mut();
                let mut datagram = ReadBuf::new(&mut buffer);
                match ready!(socket.poll_recv_from(cx, &mut datagram)) {
                    Ok(peer) => self.forward(peer, datagram.filled()),
                    Err(error) => tracing::debug!(listener = %self.addr, %error, "cannot receive a datagram"),
                }
            }
        })
        .await
    }

    fn forward(self: &Rc<Self>, peer: SocketAddr, datagram: &[u8]) {
        let now = self.worker.clock.now();
        let mut known = self.sessions.borrow().get(&peer).cloned();
        if let Some(session) = known.take_if(|session| session.should_move(now)) {
            self.close(&session, FlowEnd::Unreachable);
        }
        if let Some(session) = known.or_else(|| self.open(peer, now)) {
            session.send(datagram, now);
        }
    }

    fn open(self: &Rc<Self>, peer: SocketAddr, now: Mono) -> Option<Rc<Session<H>>> {
        // Half of the connections at most, so that datagrams with forged sources cannot lock out TCP clients.
        let counts = &self.worker.connections;
        let share = SESSIONS_MAX.min(counts.max.load(Ordering::Relaxed) / 2)
            / counts.udp_sockets.load(Ordering::Relaxed).max(1);
        let is_full = self.sessions.borrow().len() >= share.max(1) || !self.worker.has_room();
        if is_full && self.sessions.borrow().is_empty() {
            if self.worker.may_warn() {
                tracing::warn!(listener = %self.addr, "connections_max is reached, dropping datagrams");
            }
            return None;
        }
        let client = Client::new(peer, self.addr, self.name.borrow().clone());
        let (flow, target) = self.handler.on_flow(&client, None, now)?;
        // Only now, so that a denied client evicts no session.
        if is_full {
            self.evict();
        }
        let session = Session::start(self, peer, flow, &target, now)?;
        self.sessions.borrow_mut().insert(peer, session.clone());
        self.by_age.borrow_mut().insert((now, peer));
        Some(session)
    }

    /// Ends the session that has been idle longest. DNS clients use a new port for each query, so refusing
    /// new sessions instead would cap the rate of queries.
    fn evict(&self) {
        loop {
            let Some((listed_at, peer)) = self.by_age.borrow_mut().pop_first() else { return };
            let Some(session) = self.sessions.borrow().get(&peer).cloned() else { continue };
            let active_at = session.active_at.get();
            if active_at == listed_at {
                self.close(&session, FlowEnd::Evicted);
                return;
            }
            session.listed_at.set(active_at);
            self.by_age.borrow_mut().insert((active_at, peer));
        }
    }

    /// The client's next datagram starts a new session.
    fn close(&self, session: &Session<H>, end: FlowEnd) {
        if session.end(end, self.worker.clock.now()) {
            self.sessions.borrow_mut().remove(&session.peer);
            self.by_age.borrow_mut().remove(&(session.listed_at.get(), session.peer));
        }
    }

    async fn drain(&self) {
        let is_waiting = || {
            let now = self.worker.clock.now();
            let is_recent = |session: &Session<H>| now.since(session.active_at.get()) < DRAIN_MAX;
            self.sessions.borrow().values().any(|session| session.awaits_reply() && is_recent(session))
        };
        let deadline = self.worker.clock.now() + DRAIN_MAX;
        while is_waiting() && self.worker.clock.now() < deadline {
            tokio::time::sleep(DRAIN_POLL).await;
        }
        for session in self.sessions.take().into_values() {
            self.close(&session, FlowEnd::Closed);
        }
    }
}

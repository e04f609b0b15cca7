//! One client's UDP session. It has its own connected socket, which tells the backend's replies apart from
//! those for other clients and receives the ICMP error if the backend's port is closed.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::net::{RecvFlags, recv};
use seawall_policy::Mono;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Port;
use crate::handler::{Failure, FailureKind, Handler, Target};
use crate::l4::{Flow, FlowEnd};
use crate::upstream::endpoint::{Address, failure};

/// The largest datagram that is kept, to send it again if the backend refuses it: one Ethernet frame.
const RESEND_BYTES_MAX: usize = 1_500;
/// A backend that has not refused within this time counts as reached. Some protocols never reply.
const REFUSAL_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Session<H: Handler> {
    pub(super) peer: SocketAddr,
    pub(super) active_at: Cell<Mono>,
    /// What `active_at` was when the session took its place in the order of eviction.
    pub(super) listed_at: Cell<Mono>,
    flow: RefCell<H::Flow>,
    upstream: RefCell<Rc<UdpSocket>>,
    /// The backend's address in the other IP version, until that has been tried.
    fallback: Cell<Option<SocketAddr>>,
    /// The client's last datagram, if it is small and has had no reply.
    unanswered: RefCell<Vec<u8>>,
    awaits_reply: Cell<bool>,
    is_established: Cell<bool>,
    has_ended: Cell<bool>,
    /// An error that a send met, for the session's task to handle.
    refusal: Cell<Option<io::Error>>,
    wake: Notify,
}

/// Other errors concern one datagram. A client must not eject a backend by sending one that is too large.
fn is_refusal(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable)
}

fn connect(address: &Address) -> Result<(Rc<UdpSocket>, Option<SocketAddr>), Failure> {
    let Address::Ip { addr, fallback } = *address else {
        return Err(Failure::new(FailureKind::Connect, false, "UDP needs an IP address"));
    };
    let open = || {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.nonblocking(), None)?;
        socket.connect(&addr.into())?;
        UdpSocket::from_std(socket.into())
    };
    Ok((Rc::new(open().map_err(|error| failure("cannot open a UDP socket", &error))?), fallback))
}

/// Connects to `address`, or else to the backends that `flow` offers.
fn connect_any(
    flow: &mut impl Flow,
    address: &Address,
    now: Mono,
) -> Option<(Rc<UdpSocket>, Option<SocketAddr>)> {
    let mut result = connect(address);
    while let Err(failure) = &result {
        result = connect(&flow.on_failure(failure, now)?.endpoint.address);
    }
    result.ok()
}

impl<H: Handler> Session<H> {
    pub(super) fn start(
        port: &Rc<Port<H>>,
        peer: SocketAddr,
        mut flow: H::Flow,
        target: &Target,
        now: Mono,
    ) -> Option<Rc<Session<H>>> {
        let Some((upstream, fallback)) = connect_any(&mut flow, &target.endpoint.address, now) else {
            flow.on_end(FlowEnd::Unreachable, now);
            return None;
        };
        let session = Rc::new(Session {
            peer,
            active_at: Cell::new(now),
            listed_at: Cell::new(now),
            flow: RefCell::new(flow),
            upstream: RefCell::new(upstream),
            fallback: Cell::new(fallback),
            unanswered: RefCell::default(),
            awaits_reply: Cell::new(false),
            is_established: Cell::new(false),
            has_ended: Cell::new(false),
            refusal: Cell::new(None),
            wake: Notify::new(),
        });
        port.worker.connections.open.fetch_add(1, Ordering::Relaxed);
        let running = Running { port: port.clone(), session: session.clone() };
        port.worker.tasks.local("proxy-udp", running.run());
        Some(session)
    }

    pub(super) fn should_move(&self, now: Mono) -> bool {
        self.flow.borrow().should_move(now)
    }

    pub(super) fn awaits_reply(&self) -> bool {
        self.awaits_reply.get()
    }

    /// Sends a datagram of the client to the backend.
    pub(super) fn send(&self, datagram: &[u8], now: Mono) {
        self.active_at.set(now);
        self.awaits_reply.set(true);
        self.flow.borrow_mut().on_transfer(datagram.len(), 0);
        let mut unanswered = self.unanswered.borrow_mut();
        unanswered.clear();
        if datagram.len() <= RESEND_BYTES_MAX {
            unanswered.extend_from_slice(datagram);
        }
        self.transmit(datagram);
    }

    fn transmit(&self, datagram: &[u8]) {
        // Not through tokio, which takes a new socket for unwritable until the event loop has polled it.
        let sent = SockRef::from(&**self.upstream.borrow()).send(datagram);
        if let Some(error) = sent.err().filter(is_refusal) {
            self.refusal.set(Some(error));
            self.wake.notify_one();
        }
    }

    /// Returns false if the session had already ended.
    pub(super) fn end(&self, end: FlowEnd, now: Mono) -> bool {
        let was_open = !self.has_ended.replace(true);
        if was_open {
            self.flow.borrow_mut().on_end(end, now);
            self.wake.notify_one();
        }
        was_open
    }

    fn establish(&self, now: Mono) {
        if !self.is_established.replace(true) {
            self.flow.borrow_mut().on_established(now);
        }
    }

    async fn run(&self, port: &Rc<Port<H>>) {
        let (clock, idle_timeout) = (&port.worker.clock, self.flow.borrow().idle_timeout());
        let mut reached_at = clock.now() + REFUSAL_WAIT;
        while !self.has_ended.get() {
            let (now, idle_at) = (clock.now(), self.active_at.get() + idle_timeout);
            if let Some(error) = self.refusal.take() {
                self.recover(port, &error).await;
                reached_at = clock.now() + REFUSAL_WAIT;
                continue;
            } else if now >= idle_at {
                return port.close(self, FlowEnd::TimedOut);
            } else if now >= reached_at {
                self.establish(now);
            }
            let wake_at = if self.is_established.get() { idle_at } else { idle_at.min(reached_at) };
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                error = self.relay_replies(port) => self.refusal.set(Some(error)),
                () = sleep(wake_at.since(now)) => {}
            }
        }
    }

    /// Runs until the backend refuses.
    async fn relay_replies(&self, port: &Port<H>) -> io::Error {
        let upstream = self.upstream.borrow().clone();
        let relay_one = || {
            let mut buffer = port.buffer.borrow_mut();
            let (len, _) = recv(&*upstream, &mut buffer[..], RecvFlags::empty())?;
            let (socket, now) = (port.socket.upgrade(), port.worker.clock.now());
            let sent =
                socket.map(|socket| SockRef::from(&*socket).send_to(&buffer[..len], &self.peer.into()));
            self.active_at.set(now);
            self.awaits_reply.set(false);
            self.unanswered.borrow_mut().clear();
            self.establish(now);
            self.flow.borrow_mut().on_transfer(0, sent.and_then(Result::ok).unwrap_or(0));
            Ok(())
        };
        loop {
            let relayed = upstream.async_io(Interest::READABLE | Interest::ERROR, relay_one).await;
            if let Some(error) = relayed.err().filter(is_refusal) {
                return error;
            }
        }
    }

    /// Moves to another backend after a refusal, and sends the refused datagram there.
    async fn recover(&self, port: &Rc<Port<H>>, error: &io::Error) {
        let clock = &port.worker.clock;
        let fallback = self.fallback.take().filter(|_| !self.is_established.get());
        let mut next = fallback.and_then(|addr| connect(&addr.into()).ok());
        if next.is_none() {
            let failure = failure("a datagram was refused", error);
            let target = self.flow.borrow_mut().on_failure(&failure, clock.now());
            if let Some(target) = target {
                if !target.delay.is_zero() {
                    sleep(target.delay).await;
                }
                if self.has_ended.get() {
                    return;
                }
                next = connect_any(&mut *self.flow.borrow_mut(), &target.endpoint.address, clock.now());
            }
        }
        let Some((upstream, fallback)) = next else {
            port.close(self, FlowEnd::Unreachable);
            // A new session has the current pool and a new allowance of retries.
            let unanswered = self.unanswered.take();
            if self.is_established.get() && !unanswered.is_empty() {
                port.forward(self.peer, &unanswered);
            }
            return;
        };
        *self.upstream.borrow_mut() = upstream;
        self.fallback.set(fallback);
        // Any refusal so far came from the previous backend.
        self.refusal.set(None);
        let unanswered = self.unanswered.borrow();
        if !unanswered.is_empty() {
            self.transmit(&unanswered);
        }
    }
}

/// Counts a session for as long as its task lives.
struct Running<H: Handler> {
    port: Rc<Port<H>>,
    session: Rc<Session<H>>,
}

impl<H: Handler> Running<H> {
    async fn run(self) {
        self.session.run(&self.port).await;
    }
}

impl<H: Handler> Drop for Running<H> {
    fn drop(&mut self) {
        self.port.close(&self.session, FlowEnd::Closed);
        self.port.worker.connections.open.fetch_sub(1, Ordering::Relaxed);
    }
}

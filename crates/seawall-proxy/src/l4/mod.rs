//! Layer 4: TCP connections, TLS passthrough and UDP sessions, whose bytes are relayed unchanged.
//!
//! A *flow* is one TCP connection or one UDP session. [`Handler::on_flow`](crate::Handler::on_flow) chooses its
//! backend, and the [`Flow`] that it returns makes every later decision.

mod client_hello;
pub(crate) mod tcp;
pub(crate) mod udp;

use std::task::{Context, Poll};
use std::time::Duration;

use seawall_policy::Mono;

use crate::handler::{Failure, Target};

/// The decisions about one flow. It ends with [`Flow::on_end`].
pub trait Flow: 'static {
    /// The longest time without data in either direction.
    fn idle_timeout(&self) -> Duration;

    /// Until when a TCP connection may wait for a backend slot, or `None` if it has one. Asked before each attempt.
    fn queued_until(&self) -> Option<Mono> {
        None
    }

    /// Ready when a queued connection has a slot. The flow may replace `target`.
    fn poll_slot(&mut self, _cx: &mut Context<'_>, _target: &mut Target, _now: Mono) -> Poll<()> {
        Poll::Ready(())
    }

    /// Ready when an established TCP connection must be cut. It ends with [`FlowEnd::BackendReset`].
    fn poll_shutdown(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }

    /// The backend was not reached. Returns the next one to try, if any.
    fn on_failure(&mut self, failure: &Failure, now: Mono) -> Option<Target>;

    /// The backend accepted the connection. For UDP: it has replied, or has not refused for a while.
    fn on_established(&mut self, now: Mono);

    /// Bytes were relayed: `received` from the client, and `sent` to it.
    fn on_transfer(&mut self, received: usize, sent: usize);

    /// Whether a UDP session should restart at another backend. Asked for each of the client's datagrams.
    fn should_move(&self, now: Mono) -> bool;

    fn on_end(&mut self, end: FlowEnd, now: Mono);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowEnd {
    /// Both sides closed, or the UDP listener did.
    Closed,
    ClientReset,
    BackendReset,
    /// The idle timeout passed.
    TimedOut,
    /// No backend was reached, or a UDP session lost its backend.
    Unreachable,
    /// A UDP session made room for a new one.
    Evicted,
}

/// Why the engine closed a connection before asking where it goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The listener takes PROXY headers, and the peer may not send one.
    UntrustedProxy,
    /// The PROXY header is missing, malformed, too large or too slow.
    BadProxyHeader,
    /// The same for the TLS ClientHello.
    BadClientHello,
}

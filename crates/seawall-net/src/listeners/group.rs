//! Groups of SO_REUSEPORT sockets: one socket per worker thread, and the kernel spreads clients over them.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::Ordering;

use socket2::Socket;

use super::socket::{Protocol, describe_holder};
use super::table::Request;
use super::{Listeners, Purpose, Violation, needs_token};

/// Non-blocking sockets on one address. The caller must serve all of them, since each gets a share of the
/// clients. To stop, drop them: `shutdown` would also stop the copies that a successor uses.
#[derive(Debug)]
pub struct Group<S> {
    /// The local address, with the kernel-assigned port if port 0 was requested.
    pub addr: SocketAddr,
    /// At least as many as requested. A group never shrinks: closing a socket resets its queued connections.
    pub sockets: Vec<S>,
}

/// Why a group could not be bound. Worded like [`BindError`](super::BindError), for keys known only at run time.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {}", self.describe())]
pub struct GroupError {
    name: String,
    addr: SocketAddr,
    reason: Reason,
    source: Option<io::Error>,
}

#[derive(Debug)]
enum Reason {
    Taken { holder: &'static str },
    Exposed,
    NoTokens,
    Refused,
}

impl GroupError {
    pub(super) fn exposure(violation: Violation, name: &str, addr: SocketAddr) -> GroupError {
        let reason = match violation {
            Violation::Unencrypted => Reason::Exposed,
            Violation::NoTokens => Reason::NoTokens,
        };
        GroupError { name: name.to_owned(), addr, reason, source: None }
    }

    fn describe(&self) -> String {
        let addr = self.addr;
        match self.reason {
            Reason::Taken { holder } => {
                format!("{addr} is taken by {holder}; stop it, or choose another address")
            }
            Reason::Exposed => format!(
                "{addr} can be reached by other machines and is not encrypted; use a loopback address, or set exposure.insecure = true"
            ),
            Reason::NoTokens => format!(
                "{addr} can be reached by other machines and would accept writes from anyone; set exposure.token_file"
            ),
            Reason::Refused => format!("cannot listen on {addr}"),
        }
    }
}

impl Listeners {
    /// Returns at least `count` listening sockets on `addr`. `name` is the configuration key, for messages.
    ///
    /// A later call with the same address (and the same name, if the port is 0) returns the same sockets,
    /// until [`Listeners::release_tcp`]. Accepted sockets inherit TCP_NODELAY and keep-alive probes (after
    /// 60 s, every 10 s, 3 times). As in nginx, an IPv6 address serves only IPv6, so `[::]:80` and
    /// `0.0.0.0:80` are separate listeners.
    pub fn tcp_group(
        &self,
        name: &str,
        addr: SocketAddr,
        purpose: Purpose,
        count: usize,
    ) -> Result<Group<TcpListener>, GroupError> {
        self.group(&Request { protocol: Protocol::Tcp, name, addr, purpose, group_size: Some(count) })
    }

    /// Like [`Listeners::tcp_group`], for UDP.
    pub fn udp_group(
        &self,
        name: &str,
        addr: SocketAddr,
        purpose: Purpose,
        count: usize,
    ) -> Result<Group<UdpSocket>, GroupError> {
        self.group(&Request { protocol: Protocol::Udp, name, addr, purpose, group_size: Some(count) })
    }

    fn group<S: From<Socket>>(&self, request: &Request<'_>) -> Result<Group<S>, GroupError> {
        let &Request { name, addr, purpose, .. } = request;
        needs_token(self.exposure().insecure, !self.node().tokens.is_empty(), addr, purpose)
            .map_err(|violation| GroupError::exposure(violation, name, addr))?;
        let claimed = self.0.table.claim(request).map_err(|error| {
            let (reason, source) = match error.kind() {
                io::ErrorKind::AddrInUse => (Reason::Taken { holder: self.holder(request) }, None),
                _ => (Reason::Refused, Some(error)),
            };
            GroupError { name: name.to_owned(), addr, reason, source }
        })?;
        // A change of configuration can put a running process's systems behind TLS. A sealed UDP port has no TLS.
        if purpose == Purpose::Sealed
            && request.protocol == Protocol::Tcp
            && self.node().close_reads_behind_tls
            && self.0.anonymous_reads.swap(false, Ordering::Relaxed)
        {
            tracing::warn!(listener = name, "a listener has TLS, so anonymous reads are now closed");
        }
        Ok(Group { addr: claimed.addr, sockets: claimed.sockets.into_iter().map(S::from).collect() })
    }

    fn holder(&self, request: &Request<'_>) -> &'static str {
        let table = &self.0.table;
        let overlaps = |own: SocketAddr| {
            let is_wildcard = own.ip().is_unspecified() || request.addr.ip().is_unspecified();
            let same_family = own.is_ipv4() == request.addr.is_ipv4();
            own == request.addr || (own.port() == request.addr.port() && same_family && is_wildcard)
        };
        if table.entries().iter().any(|entry| entry.protocol == request.protocol && overlaps(entry.bound)) {
            "another listener of this process"
        } else if request.protocol == Protocol::Tcp && table.is_starting() {
            // The probe blocks, which is acceptable only before the process serves requests.
            describe_holder(request.addr)
        } else {
            "another process"
        }
    }
}

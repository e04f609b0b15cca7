//! Listening sockets: bound once per process, reused across restarts, and never exposed by accident.
//!
//! ## Why the process owns them
//!
//! A system that panics is restarted a second later. If its socket closed with it, connections in that second
//! would be refused and another process could take the port. With the socket kept open, the kernel queues
//! them.
//!
//! ## Non-loopback addresses
//!
//! Binding an address that other machines can reach requires TLS ([`Node::tls`]) or `exposure.insecure = true`.
//! An API on such an address also requires tokens. An API on a loopback address can still have remote callers,
//! behind a proxy: see [`auth`].
//!
//! ## Waiting for a predecessor
//!
//! A process that starts right after SIGTERM was sent to its predecessor can find the ports still open. In
//! the first 3 s after [`Listeners::new`], a bind to an address in use therefore blocks and retries for up to
//! 1 s. Later binds, such as those for a configuration change, fail at once.

mod group;
mod handover;
mod socket;
mod table;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::net::TcpListener;

use crate::access::TokenFile;
use crate::auth;
use crate::node::Node;
pub use group::{Group, GroupError};
use socket::Protocol;
use table::{Request, Table};

/// Bind and authentication settings for ports that other machines can reach.
#[derive(Debug, Clone, Default)]
pub struct Exposure {
    /// Listen on non-loopback addresses without encryption.
    pub insecure: bool,
    /// Tokens in clear, each with every scope. Ports check [`Node::tokens`], which includes these.
    pub tokens: Arc<[String]>,
}

/// The kind of port, which decides whether writes require a token when it is exposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A Seawall API: writes require a token when it is exposed.
    Api,
    /// Proxied traffic: the backends do their own authentication.
    Proxy,
    /// Encrypted and authenticated by a secret: may bind any address.
    Sealed,
}

/// Write authorization for a port.
#[derive(Debug, Clone)]
pub enum WriteAccess {
    /// Any client that can reach the port may write.
    Open,
    /// Writes require one of these tokens.
    Token(Arc<[String]>),
}

impl WriteAccess {
    /// Whether a request with this `Authorization` (or `X-Consul-Token`) value may write.
    #[must_use]
    pub fn allows(&self, authorization: Option<&[u8]>) -> bool {
        let WriteAccess::Token(tokens) = self else { return true };
        let Some(token) = authorization else { return false };
        let (_, token) = auth::parse(token);
        tokens.iter().any(|t| constant_time_eq(t.as_bytes(), token))
    }
}

/// Compares in a time that depends only on the lengths.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |d, (x, y)| d | (x ^ y)) == 0
}

/// A bound, listening socket.
pub struct Bound {
    /// The socket, registered with the calling runtime.
    pub listener: TcpListener,
    /// The local address, with the kernel-assigned port if port 0 was requested.
    pub addr: SocketAddr,
    /// Write authorization for this port.
    pub writes: WriteAccess,
}

/// Why a socket could not be bound. Each message is one line.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Another process is listening on the address.
    #[error("{key}: {addr} is taken by {holder}; stop it, or choose another address with --set {key}=ADDR")]
    Taken {
        /// The configuration key.
        key: &'static str,
        /// The requested address.
        addr: SocketAddr,
        /// A best-effort description of that process.
        holder: &'static str,
    },
    /// The address is reachable from other machines, but `exposure.insecure` is not set.
    #[error(
        "{key}: {addr} can be reached by other machines and is not encrypted; use a loopback address, or set exposure.insecure = true"
    )]
    Exposed {
        /// The configuration key.
        key: &'static str,
        /// The requested address.
        addr: SocketAddr,
    },
    /// The address is reachable from other machines, but no tokens are configured.
    #[error(
        "{key}: {addr} can be reached by other machines and would accept writes from anyone; set exposure.token_file"
    )]
    NoTokens {
        /// The configuration key.
        key: &'static str,
        /// The requested address.
        addr: SocketAddr,
    },
    /// The operating system returned an error.
    #[error("{key}: cannot listen on {addr}")]
    Refused {
        /// The configuration key.
        key: &'static str,
        /// The requested address.
        addr: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// All sockets of this process. Cheap to clone.
#[derive(Clone)]
pub struct Listeners(Arc<Inner>);

struct Inner {
    exposure: Exposure,
    node: Node,
    anonymous_reads: AtomicBool,
    table: Table,
}

impl Listeners {
    /// Creates an empty set of listeners with these settings.
    #[must_use]
    pub fn new(exposure: Exposure) -> Listeners {
        let node = Node::default();
        node.tokens.set_file(TokenFile::in_clear(&exposure.tokens));
        Listeners::for_node(exposure, node)
    }

    /// Like [`Listeners::new`], with TLS and scoped tokens. `node.tokens` must include `exposure.tokens`.
    #[must_use]
    pub fn for_node(exposure: Exposure, node: Node) -> Listeners {
        let anonymous_reads = AtomicBool::new(node.anonymous_reads);
        Listeners(Arc::new(Inner { exposure, node, anonymous_reads, table: Table::new() }))
    }

    /// The process's certificate, tokens and advertised address.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.node
    }

    /// Whether HTTP ports allow reads without a token now. Starts as [`Node::anonymous_reads`], and can only close.
    #[must_use]
    pub fn anonymous_reads(&self) -> bool {
        self.0.anonymous_reads.load(Ordering::Relaxed)
    }

    /// The bind and authentication settings.
    #[must_use]
    pub fn exposure(&self) -> &Exposure {
        &self.0.exposure
    }

    /// Binds the socket for the configuration key `key`, or reuses the one from an earlier incarnation.
    pub fn tcp(&self, key: &'static str, addr: SocketAddr, purpose: Purpose) -> Result<Bound, BindError> {
        let refused = |source| BindError::Refused { key, addr, source };
        let Exposure { insecure, tokens } = &self.0.exposure;
        let node = self.node();
        let writes =
            match needs_token(*insecure || node.tls.is_some(), !node.tokens.is_empty(), addr, purpose) {
                Ok(false) => WriteAccess::Open,
                Ok(true) => WriteAccess::Token(tokens.clone()),
                Err(Violation::Unencrypted) => return Err(BindError::Exposed { key, addr }),
                Err(Violation::NoTokens) => return Err(BindError::NoTokens { key, addr }),
            };
        let request = Request { protocol: Protocol::Tcp, name: key, addr, purpose, group_size: None };
        let mut claimed = self.0.table.claim(&request).map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::Taken { key, addr, holder: socket::describe_holder(addr) },
            _ => refused(source),
        })?;
        let listener = TcpListener::from_std(claimed.sockets.swap_remove(0).into()).map_err(refused)?;
        Ok(Bound { listener, addr: claimed.addr, writes })
    }

    /// The address to which this process has bound the configuration key `key`, if it has.
    #[must_use]
    pub fn bound(&self, key: &str) -> Option<SocketAddr> {
        let entries = self.0.table.entries();
        entries.iter().find(|entry| entry.name == key && entry.claim.is_some()).map(|entry| entry.bound)
    }

    /// Drops the process's copies of the TCP sockets bound to `bound_addr`. The port is free once the caller
    /// has dropped its own.
    pub fn release_tcp(&self, bound_addr: SocketAddr) {
        self.0.table.release(Protocol::Tcp, bound_addr);
    }

    /// Like [`Listeners::release_tcp`], for the sockets of all keys in the configuration section `section`.
    pub fn release_section(&self, section: &str) {
        self.0.table.entries().retain(|entry| entry.name.split('.').next() != Some(section));
    }

    /// Like [`Listeners::release_tcp`], for UDP.
    pub fn release_udp(&self, bound_addr: SocketAddr) {
        self.0.table.release(Protocol::Udp, bound_addr);
    }

    /// Whether `addr` was bound with [`Purpose::Api`].
    pub(crate) fn is_api(&self, addr: SocketAddr) -> bool {
        self.0.table.purpose(Protocol::Tcp, addr) == Some(Purpose::Api)
    }
}

/// Applies the rules for non-loopback addresses without binding. `name` is the configuration key.
///
/// # Errors
/// The message with which a bind would be refused.
pub fn check_exposure(
    exposure_insecure: bool,
    has_tokens: bool,
    name: &str,
    addr: SocketAddr,
    purpose: Purpose,
) -> Result<(), String> {
    match needs_token(exposure_insecure, has_tokens, addr, purpose) {
        Ok(_) => Ok(()),
        Err(violation) => Err(GroupError::exposure(violation, name, addr).to_string()),
    }
}

/// The exposure rule that forbids an address.
enum Violation {
    Unencrypted,
    NoTokens,
}

/// Whether writes through `addr` require a token, if it may be bound at all.
fn needs_token(
    insecure: bool,
    has_tokens: bool,
    addr: SocketAddr,
    purpose: Purpose,
) -> Result<bool, Violation> {
    match purpose {
        _ if addr.ip().is_loopback() => Ok(false),
        Purpose::Sealed => Ok(false),
        _ if !insecure => Err(Violation::Unencrypted),
        Purpose::Proxy => Ok(false),
        Purpose::Api if has_tokens => Ok(true),
        Purpose::Api => Err(Violation::NoTokens),
    }
}

#[doc(hidden)]
#[deprecated = "use `WriteAccess`"]
pub use self::WriteAccess as Writes;

#[cfg(test)]
mod tests {
    use super::*;

    fn local(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[tokio::test]
    async fn restart_reuses_the_same_socket() {
        let listeners = Listeners::new(Exposure::default());
        let first = listeners.tcp("links.listen", local(0), Purpose::Api).unwrap();
        let port = first.addr;
        drop(first);
        assert_eq!(listeners.tcp("links.listen", local(0), Purpose::Api).unwrap().addr, port);
    }

    #[tokio::test]
    async fn port_in_use_error_suggests_a_fix() {
        let holder = std::net::TcpListener::bind(local(0)).unwrap();
        let addr = holder.local_addr().unwrap();
        let e = Listeners::new(Exposure::default()).tcp("links.listen", addr, Purpose::Api).err().unwrap();
        assert_eq!(
            e.to_string(),
            format!(
                "links.listen: {addr} is taken by another process; stop it, or choose another address with --set links.listen=ADDR"
            )
        );
    }

    #[tokio::test]
    async fn exposed_address_requires_insecure_flag_and_token() {
        let anywhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let bind = |exposure, purpose| Listeners::new(exposure).tcp("links.listen", anywhere, purpose);
        let insecure = Exposure { insecure: true, tokens: Arc::default() };
        assert!(matches!(bind(Exposure::default(), Purpose::Api), Err(BindError::Exposed { .. })));
        assert!(matches!(bind(insecure.clone(), Purpose::Api), Err(BindError::NoTokens { .. })));
        assert!(matches!(bind(insecure.clone(), Purpose::Proxy).unwrap().writes, WriteAccess::Open));
        assert!(bind(Exposure::default(), Purpose::Sealed).is_ok());
        let tokens = Exposure { tokens: ["s3cret".to_owned()].into(), ..insecure };
        let writes = bind(tokens, Purpose::Api).unwrap().writes;
        assert!(writes.allows(Some(b"Bearer s3cret")) && writes.allows(Some(b"s3cret")));
        assert!(!writes.allows(Some(b"Bearer s3cre")) && !writes.allows(None));
    }
}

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
//! Binding an address that other machines can reach requires `exposure.insecure = true`, because these ports
//! are not encrypted. An API on such an address requires a token for every write. An API on a loopback
//! address requires one from remote callers behind a proxy: see [`auth`].

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener as StdListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::TcpListener;

use crate::auth;

const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Bind and authentication settings for ports that other machines can reach.
#[derive(Debug, Clone, Default)]
pub struct Exposure {
    /// Listen on non-loopback addresses without encryption.
    pub insecure: bool,
    /// Any of these allows writes through an exposed API.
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
    bound: Mutex<HashMap<Setting, (StdListener, Purpose)>>,
}

/// A configuration key and its value.
type Setting = (&'static str, SocketAddr);

impl Listeners {
    /// Creates an empty set of listeners with these settings.
    #[must_use]
    pub fn new(exposure: Exposure) -> Listeners {
        Listeners(Arc::new(Inner { exposure, bound: Mutex::default() }))
    }

    /// The bind and authentication settings.
    #[must_use]
    pub fn exposure(&self) -> &Exposure {
        &self.0.exposure
    }

    /// Binds the socket for the configuration key `key`, or reuses the one from an earlier incarnation.
    pub fn tcp(&self, key: &'static str, addr: SocketAddr, purpose: Purpose) -> Result<Bound, BindError> {
        let writes = self.write_access(key, addr, purpose)?;
        let io_error = |source| BindError::Refused { key, addr, source };
        let mut bound = self.0.bound.lock().unwrap_or_else(PoisonError::into_inner);
        let std = match bound.get(&(key, addr)) {
            Some((existing, _)) => existing.try_clone().map_err(io_error)?,
            None => {
                let fresh = bind(addr).map_err(|source| match source.kind() {
                    io::ErrorKind::AddrInUse => BindError::Taken { key, addr, holder: describe_holder(addr) },
                    _ => io_error(source),
                })?;
                let handle = fresh.try_clone().map_err(io_error)?;
                bound.insert((key, addr), (fresh, purpose));
                handle
            }
        };
        let addr = std.local_addr().map_err(io_error)?;
        Ok(Bound { listener: TcpListener::from_std(std).map_err(io_error)?, addr, writes })
    }

    /// Whether `addr` was bound with [`Purpose::Api`].
    pub(crate) fn is_api(&self, addr: SocketAddr) -> bool {
        let bound = self.0.bound.lock().unwrap_or_else(PoisonError::into_inner);
        let is_at = |socket: &StdListener| socket.local_addr().is_ok_and(|local| local == addr);
        bound.values().any(|(socket, purpose)| *purpose == Purpose::Api && is_at(socket))
    }

    fn write_access(
        &self,
        key: &'static str,
        addr: SocketAddr,
        purpose: Purpose,
    ) -> Result<WriteAccess, BindError> {
        let exposure = &self.0.exposure;
        if addr.ip().is_loopback() || purpose == Purpose::Sealed {
            return Ok(WriteAccess::Open);
        }
        if !exposure.insecure {
            return Err(BindError::Exposed { key, addr });
        }
        match purpose {
            Purpose::Proxy | Purpose::Sealed => Ok(WriteAccess::Open),
            Purpose::Api if exposure.tokens.is_empty() => Err(BindError::NoTokens { key, addr }),
            Purpose::Api => Ok(WriteAccess::Token(exposure.tokens.clone())),
        }
    }
}

/// Connections that the kernel queues, for example while a system restarts.
const BACKLOG: i32 = 1024;

/// Binds without SO_REUSEPORT: a second process would otherwise silently take half the traffic.
fn bind(addr: SocketAddr) -> io::Result<StdListener> {
    use socket2::{Domain, Socket, Type};
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Probes whether the port is held by another Seawall process, the most common cause of a conflict.
fn describe_holder(addr: SocketAddr) -> &'static str {
    let probe = || -> io::Result<bool> {
        let mut peer = TcpStream::connect_timeout(&addr, PROBE_TIMEOUT)?;
        peer.set_read_timeout(Some(PROBE_TIMEOUT))?;
        peer.write_all(b"GET /-/healthy HTTP/1.0\r\n\r\n")?;
        let mut head = [0; 512];
        let n = peer.read(&mut head)?;
        Ok(String::from_utf8_lossy(&head[..n]).to_ascii_lowercase().contains("server: seawall"))
    };
    if probe().unwrap_or(false) { "another seawall" } else { "another process" }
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
        let holder = StdListener::bind(local(0)).unwrap();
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

//! What DNS servers share: the TCP server, and the UDP addresses of a wildcard.
//!
//! Each server reads its own UDP sockets. One that answers from memory blocks in the receive call and sends in
//! batches, which one whose lookups may wait cannot do.

mod tcp;

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;

use crate::listeners::GroupError;
pub use tcp::{TcpServer, WhenFull};

/// Longest query that is read. A question has at most 259 bytes; the rest is room for EDNS options and padding.
pub const QUERY_BYTES_MAX: usize = 4096;

/// The machine's addresses in the family of `wildcard`, with its port.
///
/// Clients ignore a UDP response from another address than the one they asked, and a wildcard socket sends from
/// whichever address the route prefers. So, as in BIND, each address gets its own socket.
///
/// # Errors
/// The interfaces cannot be listed.
pub fn local_addresses(wildcard: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    let all = if_addrs::get_if_addrs()?;
    let usable = all.iter().filter(|own| !own.is_link_local() && own.ip().is_ipv4() == wildcard.is_ipv4());
    Ok(usable.map(|own| SocketAddr::new(own.ip(), wildcard.port())).collect())
}

/// Whether to try a local address again: a new IPv6 address cannot be bound during duplicate address detection.
#[must_use]
pub fn is_tentative(error: &GroupError) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::AddrNotAvailable)
}

//! Finds out which user of this machine opened a loopback connection.
//!
//! A proxy that adds no header makes a stranger's request look like the administrator's. Its user gives it away: nginx
//! and HAProxy run as their own. TCP has no `SO_PEERCRED`, so this asks the kernel for the client's socket through
//! sock_diag(7), which is one hash look-up. `/proc/net/tcp` would walk all sockets, and can skip some while they change.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::LazyLock;

use http::request::Parts;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;

/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_LEN: u32 = 72;
/// An `nlmsghdr` and an `inet_diag_msg`.
const RESPONSE_LEN: usize = 88;
const TYPE_AT: usize = 4;
const REMOTE_PORT_AT: usize = 22;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// Some sandboxes have no sock_diag. Decided once, so that a later shortage of descriptors refuses callers instead of admitting them.
static IS_SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
    let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .and_then(|listener| owner(listener.local_addr()?, (Ipv4Addr::UNSPECIFIED, 0).into()));
    if let Err(error) = &probe {
        tracing::warn!(%error, "cannot identify local callers: without tokens, every user of this machine is an operator");
    }
    probe.is_ok()
});

/// Call before serving requests.
pub(crate) fn detect_support() {
    LazyLock::force(&IS_SUPPORTED);
}

/// Whether the request came over loopback from a user other than root and this process's. It may then be a proxy's
/// client, who can also forge the forwarding headers.
#[must_use]
pub fn is_other_user(request: &Parts) -> bool {
    request.extensions.get::<LocalConnection>().is_some_and(|connection| !connection.is_from_own_user())
}

/// A connection from this machine. The server adds it to a request's extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalConnection {
    client: SocketAddr,
    server: SocketAddr,
}

impl LocalConnection {
    /// Returns `None` unless `peer` is a loopback address.
    pub(crate) fn new(peer: SocketAddr, listen: SocketAddr) -> Option<LocalConnection> {
        let client_ip = peer.ip().to_canonical();
        let server_ip = if listen.ip().is_unspecified() { client_ip } else { listen.ip().to_canonical() };
        client_ip.is_loopback().then(|| LocalConnection {
            client: SocketAddr::new(client_ip, peer.port()),
            server: SocketAddr::new(server_ip, listen.port()),
        })
    }

    /// Whether root or this process's user opened it. Both can read and change the data directory anyway.
    pub(crate) fn is_from_own_user(&self) -> bool {
        let own = rustix::process::geteuid().as_raw();
        !*IS_SUPPORTED || owner(self.client, self.server).is_ok_and(|uid| uid == 0 || uid == own)
    }
}

/// The user id of the open TCP socket at `local` that is connected to `remote`.
fn owner(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;

    // The kernel queues its response before `send` returns.
    rustix::net::send(&socket, &request(local, remote), SendFlags::empty())?;
    let mut response = [0_u8; RESPONSE_LEN];
    let (len, _) = rustix::net::recv(&socket, &mut response, RecvFlags::empty())?;

    let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| response[at + index]));
    let is_found = len == RESPONSE_LEN && response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    // The look-up falls back to a listener on that port, and reports a closed socket as root's.
    let is_open = response[REMOTE_PORT_AT..].starts_with(&remote.port().to_be_bytes()) && word(INODE_AT) != 0;
    if is_found && is_open { Ok(word(UID_AT)) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let sequence_and_sender = [0_u8; 8];
    let all_states = [0xff_u8; 4];
    let any_interface = [0_u8; 4];
    let no_cookie = [0xff_u8; 8];

    let fields: [&[u8]; 12] = [
        &REQUEST_LEN.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(remote.ip()),
        &any_interface,
        &no_cookie,
    ];
    fields.concat()
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_connection_belongs_to_its_user_only_while_it_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let listen = listener.local_addr().unwrap();
        let client = TcpStream::connect(listen).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();

        let connection = LocalConnection::new(peer, listen).unwrap();
        assert!(connection.is_from_own_user());
        let wildcard = format!("[::]:{}", listen.port()).parse().unwrap();
        assert_eq!(LocalConnection::new(peer, wildcard), Some(connection));

        drop(client);
        assert_eq!(connection.is_from_own_user(), !*IS_SUPPORTED);
        assert_eq!(LocalConnection::new("192.0.2.1:9".parse().unwrap(), listen), None);
    }
}

//! Creates listening sockets and sets their options.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, TcpKeepalive, Type};

/// Connections that the kernel queues, for example while a system restarts.
const BACKLOG: i32 = 1024;
/// The same for each socket of a group. The kernel caps it at `net.core.somaxconn`, by default 4096.
const GROUP_BACKLOG: i32 = 4096;
/// Detects a vanished peer after 90 s of silence.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    pub(super) fn socket_type(self) -> Type {
        match self {
            Protocol::Tcp => Type::STREAM,
            Protocol::Udp => Type::DGRAM,
        }
    }
}

/// Binds without SO_REUSEPORT: a second process would otherwise silently take half the traffic.
pub(super) fn bind_exclusive(protocol: Protocol, addr: SocketAddr, for_group: bool) -> io::Result<Socket> {
    let socket = open(protocol, addr, for_group)?;
    socket.bind(&addr.into())?;
    // With SO_REUSEADDR two processes can both bind. Only `listen` is exclusive, so it too must come before
    // SO_REUSEPORT.
    if protocol == Protocol::Tcp {
        if for_group {
            set_connection_options(&socket)?;
        }
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}

/// Binds one more socket to the address of a group.
pub(super) fn bind_shared(protocol: Protocol, addr: SocketAddr) -> io::Result<Socket> {
    let socket = open(protocol, addr, true)?;
    socket.set_reuse_port(true)?;
    socket.bind(&addr.into())?;
    make_group_member(protocol, &socket)?;
    Ok(socket)
}

/// Sets a group's options on a bound socket, which may be listening already.
pub(super) fn make_group_member(protocol: Protocol, socket: &Socket) -> io::Result<()> {
    socket.set_reuse_port(true)?;
    if protocol == Protocol::Tcp {
        set_connection_options(socket)?;
        socket.listen(GROUP_BACKLOG)?;
    }
    Ok(())
}

/// Accepted sockets inherit these options, which saves five system calls per connection.
fn set_connection_options(listener: &Socket) -> io::Result<()> {
    listener.set_tcp_nodelay(true)?;
    listener.set_tcp_keepalive(&KEEPALIVE)
}

fn open(protocol: Protocol, addr: SocketAddr, for_group: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), protocol.socket_type(), None)?;
    // For TCP this only ignores connections in TIME_WAIT. For UDP it would let another process share the port.
    socket.set_reuse_address(protocol == Protocol::Tcp)?;
    socket.set_nonblocking(true)?;
    if for_group && addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

pub(super) fn local_addr(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or_else(|| io::Error::other("the socket has no IP address"))
}

/// Probes whether a TCP port is held by another Seawall process, the most common cause of a conflict.
pub(super) fn describe_holder(addr: SocketAddr) -> &'static str {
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

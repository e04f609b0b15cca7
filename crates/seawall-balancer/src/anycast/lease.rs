//! The addresses on `lo`: the anycast addresses, and the markers whose presence makes BIRD announce. See rtnetlink(7).

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const NLM_F_REQUEST_ACK: u16 = 0x1 | 0x4;
const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_CREATE: u16 = 0x400;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_LABEL: u16 = 3;
const IFA_CACHEINFO: u16 = 6;
const IFA_F_NODAD: u8 = 0x2;
const RT_SCOPE_UNIVERSE: u8 = 0;
const RT_SCOPE_HOST: u8 = 254;
/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
const HEADER_LEN: usize = 16;

/// What this node tells the routers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Announcement {
    Normal,
    /// A route that loses against any healthy node's.
    LastResort,
    Withdrawn,
}

/// A point-to-point address, whose peer is the next hop of BIRD's routes. RFC 3927 reserves 169.254.255.0/24, so no
/// host assigns it to itself; and no packet is sent to it.
#[derive(Clone, Copy)]
pub(super) struct Marker {
    local: Ipv4Addr,
    pub(super) peer: Ipv4Addr,
}

pub(super) const HEALTHY: Marker = marker(1);
pub(super) const LAST_RESORT: Marker = marker(3);

const fn marker(last: u8) -> Marker {
    Marker { local: Ipv4Addr::new(169, 254, 255, last), peer: Ipv4Addr::new(169, 254, 255, last + 1) }
}

/// Adds the addresses that are missing. They stay when the process ends, since connections may still use them.
pub(super) fn add_addresses(addresses: &[IpAddr]) -> Result<(), String> {
    addresses.iter().try_for_each(|ip| {
        let octets = match ip {
            IpAddr::V4(v4) => v4.octets().to_vec(),
            IpAddr::V6(v6) => v6.octets().to_vec(),
        };
        match request(RTM_NEWADDR, NLM_F_CREATE, RT_SCOPE_UNIVERSE, &octets, &[]) {
            Ok(()) | Err(Errno::EXIST) => Ok(()),
            Err(errno) => Err(describe(&format!("add {ip} to lo"), errno)),
        }
    })
}

/// Makes BIRD send `announcement` for the next `lease`. The order turns each change into one BGP update.
pub(super) fn renew(announcement: Announcement, lease: Duration) -> Result<(), String> {
    match announcement {
        Announcement::Normal => HEALTHY.add(lease).and_then(|()| LAST_RESORT.remove()),
        Announcement::LastResort => LAST_RESORT.add(lease).and_then(|()| HEALTHY.remove()),
        Announcement::Withdrawn => LAST_RESORT.remove().and(HEALTHY.remove()),
    }
    .map_err(|errno| describe("change the announcement's marker address on lo", errno))
}

impl Marker {
    fn add(self, lifetime: Duration) -> Result<(), Errno> {
        let seconds = u32::try_from(lifetime.as_secs()).map_err(|_| Errno::RANGE)?;
        // The preferred and the valid lifetime, and two timestamps that the kernel fills in.
        let lifetimes = [seconds, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        let attributes: [(u16, &[u8]); 3] =
            [(IFA_ADDRESS, &self.peer.octets()), (IFA_LABEL, b"lo:seawall\0"), (IFA_CACHEINFO, &lifetimes)];
        request(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, RT_SCOPE_HOST, &self.local.octets(), &attributes)
    }

    fn remove(self) -> Result<(), Errno> {
        match request(RTM_DELADDR, 0, RT_SCOPE_HOST, &self.local.octets(), &[]) {
            Err(Errno::ADDRNOTAVAIL) => Ok(()),
            result => result,
        }
    }
}

fn describe(operation: &str, errno: Errno) -> String {
    let fix = if errno == Errno::PERM { "; the process needs CAP_NET_ADMIN" } else { "" };
    format!("cannot {operation}: {errno}{fix}")
}

/// Sends one request about the host address `local`, and reads the acknowledgement.
fn request(kind: u16, flags: u16, scope: u8, local: &[u8], attributes: &[(u16, &[u8])]) -> Result<(), Errno> {
    let (family, prefix_len, address_flags) = match local.len() {
        4 => (AddressFamily::INET, 32, 0),
        _ => (AddressFamily::INET6, 128, IFA_F_NODAD),
    };
    let mut message = vec![0; HEADER_LEN];
    message.extend([family.as_raw() as u8, prefix_len, address_flags, scope]);
    message.extend(LOOPBACK.to_ne_bytes());
    for (kind, value) in [(IFA_LOCAL, local)].iter().chain(attributes) {
        message.extend([4 + value.len() as u16, *kind].map(u16::to_ne_bytes).concat());
        message.extend(*value);
        message.resize(message.len().next_multiple_of(4), 0);
    }
    let len = message.len() as u32;
    message[..4].copy_from_slice(&len.to_ne_bytes());
    message[4..8].copy_from_slice(&[kind, flags | NLM_F_REQUEST_ACK].map(u16::to_ne_bytes).concat());

    // No protocol means NETLINK_ROUTE. The kernel has replied when `send` returns.
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    send(&socket, &message, SendFlags::empty())?;
    let mut reply = [0; HEADER_LEN + 4];
    let (len, _) = recv(&socket, &mut reply, RecvFlags::DONTWAIT)?;
    let [.., a, b, c, d] = reply;
    match i32::from_ne_bytes([a, b, c, d]) {
        _ if len < reply.len() => Err(Errno::PROTO),
        0 => Ok(()),
        error => Err(Errno::from_raw_os_error(-error)),
    }
}

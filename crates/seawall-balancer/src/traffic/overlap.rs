//! Detects other processes of the same balancer. After an upgrade or a restart, they finish requests that this process
//! cannot count.
//!
//! Each process binds an abstract Unix socket that is named after the admin address. Like that address, the name
//! belongs to the network namespace, and the kernel frees it however the process ends. Nothing is sent over it.

use std::io;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

/// Processes that can be detected at a time.
const SLOTS: usize = 16;

/// Shows this process to the others until it is dropped.
pub(crate) struct Overlap {
    other_names: Vec<net::SocketAddr>,
    _socket: Option<UnixDatagram>,
}

impl Overlap {
    pub(crate) fn join(admin: SocketAddr) -> Overlap {
        let name = |slot| net::SocketAddr::from_abstract_name(format!("seawall-balancer/{admin}/{slot}"));
        let mut other_names = Vec::from_iter((0..SLOTS).flat_map(name));

        for slot in 0..other_names.len() {
            if let Ok(socket) = UnixDatagram::bind_addr(&other_names[slot]) {
                other_names.remove(slot);
                return Overlap { other_names, _socket: Some(socket) };
            }
        }

        tracing::warn!("cannot bind a Unix socket; a successor will not know of this process's requests");
        Overlap { other_names, _socket: None }
    }

    /// Also true if that cannot be determined.
    pub(crate) fn has_others(&self) -> bool {
        let Ok(probe) = UnixDatagram::unbound() else { return true };
        let is_free = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;

        !self.other_names.iter().all(|name| probe.connect_addr(name).is_err_and(is_free))
    }
}

//! The process's copies of its listening sockets, and which request gets which of them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::socket::{self, Protocol};
use super::{Group, Purpose};

/// How long after its start a process waits for a predecessor to close a port.
const STARTUP_WINDOW: Duration = Duration::from_secs(3);
const BIND_RETRIES_MAX: u32 = 50;
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Request<'a> {
    pub protocol: Protocol,
    /// The configuration key.
    pub name: &'a str,
    pub addr: SocketAddr,
    pub purpose: Purpose,
    /// `None` for a single socket without SO_REUSEPORT.
    pub group_size: Option<usize>,
}

/// The sockets on one address.
#[derive(Clone)]
pub(super) struct Entry {
    pub protocol: Protocol,
    pub name: String,
    /// The configured address, whose port may be 0.
    pub requested: SocketAddr,
    pub bound: SocketAddr,
    /// Never empty.
    pub sockets: Vec<Arc<Socket>>,
    /// `None` while the sockets are inherited and not yet requested.
    pub claim: Option<Claim>,
}

#[derive(Clone, Copy)]
pub(super) struct Claim {
    purpose: Purpose,
    is_group: bool,
}

impl Entry {
    fn bind(request: &Request<'_>) -> io::Result<Entry> {
        let first = socket::bind_exclusive(request.protocol, request.addr, request.group_size.is_some())?;
        Ok(Entry {
            protocol: request.protocol,
            name: request.name.to_owned(),
            requested: request.addr,
            bound: socket::local_addr(&first)?,
            sockets: vec![Arc::new(first)],
            claim: None,
        })
    }

    fn serves(&self, request: &Request<'_>) -> bool {
        let same_name = self.name == request.name;
        let same_addr = self.requested == request.addr && (request.addr.port() != 0 || same_name);
        let is_match = match self.claim {
            None => same_addr || self.bound == request.addr,
            // A group's name contains its position in the configuration, which can change.
            Some(Claim { is_group: true, .. }) => same_addr && request.group_size.is_some(),
            // Two keys with one address are a configuration error.
            Some(Claim { is_group: false, .. }) => same_addr && same_name && request.group_size.is_none(),
        };
        self.protocol == request.protocol && is_match
    }

    /// Returns duplicates of the sockets. On an error no socket is added: the kernel would send it a share of
    /// the traffic that no worker accepts.
    fn claim(&mut self, request: &Request<'_>) -> io::Result<Group<Socket>> {
        let mut sockets = self.sockets.clone();
        match request.group_size {
            Some(size) => {
                sockets.iter().try_for_each(|member| socket::make_group_member(self.protocol, member))?;
                while sockets.len() < size {
                    sockets.push(Arc::new(socket::bind_shared(self.protocol, self.bound)?));
                }
            }
            // The caller accepts on one socket only, so the rest of an inherited group must close.
            None => sockets.truncate(1),
        }
        let duplicates = sockets.iter().map(|socket| socket.try_clone()).collect::<io::Result<_>>()?;
        self.sockets = sockets;
        self.name = request.name.to_owned();
        self.requested = request.addr;
        self.claim = Some(Claim { purpose: request.purpose, is_group: request.group_size.is_some() });
        Ok(Group { addr: self.bound, sockets: duplicates })
    }
}

pub(super) struct Table {
    entries: Mutex<Vec<Entry>>,
    created: Instant,
}

impl Table {
    #[expect(clippy::disallowed_methods, reason = "another process closes its ports in real time")]
    pub(super) fn new() -> Table {
        Table { entries: Mutex::default(), created: Instant::now() }
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_starting(&self) -> bool {
        self.created.elapsed() < STARTUP_WINDOW
    }

    /// Returns at least one socket for `request`, binding those that the process does not have yet.
    pub(super) fn claim(&self, request: &Request<'_>) -> io::Result<Group<Socket>> {
        let may_become_free = || self.is_starting() && self.purpose(request.protocol, request.addr).is_none();
        for _ in 0..BIND_RETRIES_MAX {
            match self.try_claim(request) {
                Err(e) if e.kind() == io::ErrorKind::AddrInUse && may_become_free() => {
                    std::thread::sleep(BIND_RETRY_INTERVAL);
                }
                result => return result,
            }
        }
        self.try_claim(request)
    }

    fn try_claim(&self, request: &Request<'_>) -> io::Result<Group<Socket>> {
        let mut entries = self.entries();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.serves(request)) {
            return entry.claim(request);
        }
        let mut entry = Entry::bind(request)?;
        let claimed = entry.claim(request)?;
        entries.push(entry);
        Ok(claimed)
    }

    pub(super) fn release(&self, protocol: Protocol, bound: SocketAddr) {
        self.entries().retain(|entry| (entry.protocol, entry.bound) != (protocol, bound));
    }

    /// What this process uses `bound` for, if it does.
    pub(super) fn purpose(&self, protocol: Protocol, bound: SocketAddr) -> Option<Purpose> {
        let entries = self.entries();
        let entry = entries.iter().find(|entry| (entry.protocol, entry.bound) == (protocol, bound))?;
        entry.claim.map(|claim| claim.purpose)
    }
}

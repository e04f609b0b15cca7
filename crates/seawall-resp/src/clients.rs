//! The client list behind `CLIENT LIST`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall_policy::Mono;

use crate::encoder::Protocol;

/// Maximum length of a client name, library name or library version. Redis has no limit.
const NAME_MAX: usize = 256;

/// One connection's entry, which other connections can read.
#[derive(Debug)]
pub struct ClientInfo {
    pub id: i64,
    peer: SocketAddr,
    local: SocketAddr,
    connected_at: Mono,
    attributes: Mutex<ClientAttributes>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ClientAttributes {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) protocol: Protocol,
}

impl ClientInfo {
    pub(crate) fn attributes(&self) -> ClientAttributes {
        self.attributes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn update(&self, update: impl FnOnce(&mut ClientAttributes)) {
        update(&mut self.attributes.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Appends one line of `CLIENT LIST`, with those Redis fields that apply here.
    pub(crate) fn write_line(&self, now: Mono, out: &mut String) {
        let ClientAttributes { name, library, library_version, protocol } = self.attributes();
        let ClientInfo { id, peer, local, connected_at, .. } = self;
        let age = now.since(*connected_at).as_secs();
        let resp = protocol.number();
        let _ = writeln!(
            out,
            "id={id} addr={peer} laddr={local} name={name} age={age} flags=N db=0 user=default resp={resp} \
             lib-name={library} lib-ver={library_version}"
        );
    }
}

/// Accepts `text` if it is safe in a `CLIENT LIST` line: printable ASCII without spaces, up to [`NAME_MAX`]
/// bytes.
pub(crate) fn parse_name(text: &[u8]) -> Option<String> {
    let is_valid = text.len() <= NAME_MAX && text.iter().all(|byte| (b'!'..=b'~').contains(byte));
    is_valid.then(|| String::from_utf8_lossy(text).into_owned())
}

/// All connections of a port, for `CLIENT LIST`.
#[derive(Debug, Default)]
pub struct ClientList(Mutex<ClientTable>);

#[derive(Debug, Default)]
struct ClientTable {
    last_id: i64,
    clients: BTreeMap<i64, Arc<ClientInfo>>,
}

impl ClientList {
    fn lock(&self) -> MutexGuard<'_, ClientTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, peer: SocketAddr, local: SocketAddr, connected_at: Mono) -> Arc<ClientInfo> {
        let mut table = self.lock();
        table.last_id += 1;
        let id = table.last_id;
        let client = Arc::new(ClientInfo { id, peer, local, connected_at, attributes: Mutex::default() });
        table.clients.insert(id, client.clone());
        client
    }

    pub fn remove(&self, id: i64) {
        self.lock().clients.remove(&id);
    }

    pub fn count(&self) -> usize {
        self.lock().clients.len()
    }

    /// Formats the clients with these ids, or all clients if `ids` is empty.
    pub(crate) fn lines(&self, ids: &[i64], now: Mono) -> String {
        // Format outside the lock, so that connections can open and close meanwhile.
        let clients: Vec<_> = {
            let table = self.lock();
            match ids {
                [] => table.clients.values().cloned().collect(),
                ids => ids.iter().filter_map(|id| table.clients.get(id).cloned()).collect(),
            }
        };
        let mut out = String::new();
        clients.iter().for_each(|client| client.write_line(now, &mut out));
        out
    }
}

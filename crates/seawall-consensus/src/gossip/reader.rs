//! Turns the copies of other nodes' namespaces into changes.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use chitchat::{Heartbeat, NodeState};

use super::{END_KEY, Gossip};

/// What happened to one other node since the last read.
#[derive(Debug)]
pub struct Update {
    pub id: String,
    pub address: SocketAddr,
    /// The node has shown a sign of life. The first sight of a node is none: it may be another's memory of it.
    pub has_heartbeat: bool,
    /// The copy equals the namespace as it was at some time.
    pub is_complete: bool,
    /// Changed keys, and deleted ones without a value.
    pub entries: Vec<(String, Option<String>)>,
}

/// Remembers what has been read.
#[derive(Default)]
pub struct Reader {
    nodes: HashMap<String, Position>,
}

#[derive(Default)]
struct Position {
    generation: u64,
    heartbeat: Option<Heartbeat>,
    /// The namespace's last collected and newest version.
    versions: (u64, u64),
    /// The version of each key that has been reported.
    keys: HashMap<String, u64>,
}

impl Reader {
    /// One update for every other known node. A node that is no longer listed has been forgotten.
    pub async fn read(&mut self, gossip: &Gossip) -> Vec<Update> {
        let chitchat = gossip.handle.chitchat();
        let chitchat = chitchat.lock().await;
        // Ordered by id and then generation, so the newest generation remains.
        let mut newest = BTreeMap::new();
        for (id, state) in chitchat.node_states() {
            newest.insert(&*id.node_id, state);
        }
        newest.remove(&*chitchat.self_chitchat_id().node_id);
        self.nodes.retain(|id, _| newest.contains_key(id.as_str()));
        newest
            .into_iter()
            .map(|(id, state)| self.nodes.entry(id.to_owned()).or_default().advance(state))
            .collect()
    }
}

impl Position {
    fn advance(&mut self, state: &NodeState) -> Update {
        let id = state.chitchat_id();
        if std::mem::replace(&mut self.generation, id.generation_id) != id.generation_id {
            // Versions start again. The old keys stay until the new copy is complete, so a restart leaves no gap.
            self.versions = (0, 0);
            self.keys.values_mut().for_each(|version| *version = 0);
        }
        let heartbeat = state.heartbeat();
        let previous = self.heartbeat.replace(heartbeat);
        // chitchat zeroes the heartbeat when it copies a namespace again.
        let is_set = |heartbeat| heartbeat != Heartbeat::default();
        let has_heartbeat = is_set(heartbeat) && previous.is_some_and(|old| is_set(old) && old != heartbeat);
        let is_complete = state.get_versioned(END_KEY).is_some_and(|end| end.version == state.max_version());
        let mut entries = Vec::new();
        if std::mem::replace(&mut self.versions, state.monotonic_property()) != self.versions {
            let mut present = 0;
            for (key, value) in state.iter_prefix("").filter(|(key, _)| *key != END_KEY) {
                present += 1;
                if self.keys.get(key) != Some(&value.version) {
                    self.keys.insert(key.to_owned(), value.version);
                    entries.push((key.to_owned(), Some(value.value.clone())));
                }
            }
            if is_complete && present < self.keys.len() {
                entries.extend(
                    self.keys.extract_if(|key, _| !state.contains_key(key)).map(|(key, _)| (key, None)),
                );
            }
        }
        Update {
            id: id.node_id.to_string(),
            address: id.gossip_advertise_addr,
            has_heartbeat,
            is_complete,
            entries,
        }
    }
}

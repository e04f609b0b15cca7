//! The replicated state machine: applies commands to nodes, services, checks, keys and sessions.
//!
//! ## Determinism
//!
//! The same commands at the same indexes give the same state, byte for byte ([`Machine::fingerprint`]). There
//! is no clock, randomness or I/O. Ordering the commands is the job of [`storage`](crate::storage).
//!
//! ## Indexes
//!
//! A long-standing problem in Consul is that any write wakes every watcher. Here each [`Topic`] has its own
//! index: that of the last command that changed it. A property test checks the invariant that makes blocking
//! queries safe: *when a query's result changes, its topic's index grows*. The converse does not always hold
//! (see `tombstones`): a watcher may wake spuriously, but never misses a change.
//!
//! ## Heartbeats
//!
//! They are not commands. 100,000 instances reporting every ten seconds would be 10,000 no-op commands a
//! second. Leases (TTL deadlines) are kept in memory outside the machine, and only a check's change becomes a
//! command.

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

pub mod catalog;
pub mod command;
mod effects;
pub mod events;
pub(crate) mod format;
mod kv;
mod map;
pub mod model;
pub mod probe;
pub mod queries;
pub mod reserved;
mod restore;
pub mod session;
pub mod tombstones;
pub mod transaction;

pub use command::{CheckSpec, Command, NodeSpec, Registration, Reply, ServiceSpec};
pub use effects::{Effects, Topic};
pub use model::{
    Address, Behavior, Check, Entry, Node, Service, Session, SessionSpec, Shared, Status, Weights,
};

use catalog::{NodeEntry, ServiceEntry};
use kv::Kv;
use map::Map;
use restore::PendingRestore;
use session::Sessions;
use tombstones::Tombstones;

/// The index of an empty registry. Not 0, because a query with index 0 does not block.
pub const INDEX_EMPTY: u64 = 1;

/// The registry's replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    index: u64,
    /// Lower bound of every reported index: after a restore, clients may have seen later indexes than the
    /// backup has.
    #[serde(default)]
    floor: u64,
    /// Offset of our indexes from the log's, added by restoring a backup with later indexes.
    #[serde(default, rename = "ahead")]
    index_offset: u64,
    /// The restore in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "incoming")]
    pending_restore: Option<PendingRestore>,
    nodes: Map<NodeEntry>,
    #[serde(rename = "names")]
    services_by_name: Map<ServiceEntry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    events: Vec<Shared<events::Event>>,
    kv: Kv,
    #[serde(default)]
    sessions: Sessions,
    #[serde(default, skip_serializing_if = "queries::Queries::is_unused")]
    queries: queries::Queries,
    #[serde(rename = "nodes_gone")]
    node_tombstones: Tombstones,
    #[serde(rename = "names_gone")]
    service_tombstones: Tombstones,
    /// Last change of any node.
    nodes_index: u64,
    /// Last change of the set of service names and their tags.
    services_index: u64,
    /// Last change of any node or instance.
    instances_index: u64,
    /// Last change of any check.
    checks_index: u64,
    instances: usize,
    checks_count: usize,
}

impl Default for Machine {
    fn default() -> Machine {
        Machine::new()
    }
}

impl Machine {
    #[must_use]
    pub fn new() -> Machine {
        Machine {
            index: INDEX_EMPTY,
            floor: 0,
            index_offset: 0,
            pending_restore: None,
            nodes: Map::default(),
            services_by_name: Map::default(),
            events: Vec::new(),
            kv: Kv::new(),
            sessions: Sessions::default(),
            queries: queries::Queries::default(),
            node_tombstones: Tombstones::new(),
            service_tombstones: Tombstones::new(),
            nodes_index: INDEX_EMPTY,
            services_index: INDEX_EMPTY,
            instances_index: INDEX_EMPTY,
            checks_index: INDEX_EMPTY,
            instances: 0,
            checks_count: 0,
        }
    }

    /// Applies the command at `log_index`, which must exceed all earlier ones.
    ///
    /// # Panics
    /// If `log_index` was already applied: the log is corrupt, and continuing would spread the damage.
    pub fn apply(&mut self, log_index: u64, command: &Command) -> (Reply, Effects) {
        let index = log_index + self.index_offset;
        assert!(index > self.index, "command {index} after {}: the log must be in order", self.index);
        self.index = index;
        self.drop_abandoned_restore(index);
        let mut effects = Effects::default();
        let reply = self.execute(index, command, &mut effects);
        (reply, effects)
    }

    fn execute(&mut self, index: u64, command: &Command, effects: &mut Effects) -> Reply {
        match command {
            Command::Register(registration) => self.register(index, registration, effects),
            Command::DeregisterNode { node } => self.deregister_node(index, node, effects),
            Command::DeregisterService { node, id } => self.deregister_service(index, node, id, effects),
            Command::DeregisterCheck { node, id } => self.deregister_check(index, node, id, effects),
            Command::UpdateCheck { node, id, status, output } => {
                self.update_check(index, (node, id), *status, output, effects)
            }
            Command::ProbeResult(result) => self.record_result(index, result, effects),
            Command::Reap { node, service, check, modified } => {
                let is_still_critical = self.check(node, check).is_some_and(|c| {
                    c.modified == *modified && c.status == Status::Critical && c.service_id == *service
                });
                if is_still_critical {
                    self.deregister_service(index, node, service, effects)
                } else {
                    Reply::Conflict
                }
            }
            Command::Put { key, value, flags, cas } => {
                self.kv.put(index, (key, value, *flags), *cas, effects)
            }
            Command::Delete { key, cas } => self.kv.delete(index, key, *cas, effects),
            Command::DeleteTree { prefix } => self.kv.delete_tree(index, prefix, effects),
            Command::Query(command) => self.change_query(index, command, effects),
            Command::FireEvent(event) => self.fire_event(index, event, effects),
            Command::CreateSession(spec) => self.create_session(index, spec, effects),
            Command::DestroySession { id } => {
                self.invalidate_session(index, id, effects);
                Reply::Done
            }
            Command::Acquire { key, value, flags, session } => {
                self.lock(index, (key, value, *flags), (session, true), effects)
            }
            Command::Release { key, value, flags, session } => {
                self.lock(index, (key, value, *flags), (session, false), effects)
            }
            Command::Transaction(operations) => Reply::Transaction(self.transact(index, operations, effects)),
            Command::RestorePart { id, sequence, bytes } => {
                self.add_restore_chunk(index, id, *sequence, bytes)
            }
            Command::Restore { id, chunks } => self.finish_restore(index, id, *chunks, effects),
            Command::RestoreKeepingTokens { id, chunks } => {
                let current = self.clone();
                let reply = self.finish_restore(index, id, *chunks, effects);
                if reply == Reply::Done {
                    self.keep_tokens_of(&current);
                }
                reply
            }
        }
    }

    /// The index of the last applied command.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The index of the last command that changed `topic`.
    #[must_use]
    pub fn index_of(&self, topic: &Topic) -> u64 {
        let changed = match topic {
            Topic::Nodes => self.nodes_index,
            Topic::Node(name) => self
                .node_tombstones
                .index_ignoring_case(name, self.nodes.ignoring_case(name).map(|entry| entry.index)),
            Topic::Services => self.services_index,
            Topic::Instances => self.instances_index,
            Topic::Service(name) => self.service_tombstones.index_ignoring_case(
                name,
                self.services_by_name.ignoring_case(name).map(|entry| entry.index),
            ),
            Topic::Checks => self.checks_index,
            Topic::Events => self.events_index(),
            Topic::Key(key) => self.kv.index(key),
            Topic::Prefix(prefix) => self.kv.index_under(prefix),
            Topic::Queries => self.queries.index(),
            Topic::Sessions => self.sessions.index,
            Topic::SessionsOn(node) => self.sessions.index_on(node),
            Topic::Session(id) => self.sessions.index_of(id),
        };
        changed.max(self.floor)
    }

    /// [`Machine::index_of`] the key that has this entry, without a second search for it.
    pub(crate) fn index_of_entry(&self, entry: &Entry) -> u64 {
        entry.modified.max(self.floor)
    }

    /// The Raft log index of the last applied command.
    #[must_use]
    pub fn log_index(&self) -> u64 {
        self.index - self.index_offset
    }

    /// Continues from `log_index` and raises every topic's index, so all blocking queries return.
    pub fn skip_to(&mut self, log_index: u64) {
        let index = log_index + self.index_offset;
        (self.index, self.floor) = (index, index);
    }

    /// Whether this state descends from a backup or a recovery.
    pub(crate) fn was_restored(&self) -> bool {
        self.floor > 0
    }

    /// Hash of the whole state: equal on every replica that has applied the same commands.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        // All maps are ordered, so the JSON is deterministic; writing to memory cannot fail.
        xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(self).unwrap_or_default())
    }

    #[must_use]
    pub fn instances_count(&self) -> usize {
        self.instances
    }

    #[must_use]
    pub fn nodes_count(&self) -> usize {
        self.nodes.len()
    }

    #[must_use]
    pub fn sessions_count(&self) -> usize {
        self.sessions.len()
    }

    #[must_use]
    pub fn checks_count(&self) -> usize {
        self.checks_count
    }

    /// Number of keys, and the total bytes of keys and values.
    #[must_use]
    pub fn kv_size(&self) -> (usize, u64) {
        (self.kv.len(), self.kv.bytes())
    }

    #[must_use]
    pub fn key(&self, key: &str) -> Option<Shared<Entry>> {
        self.kv.get(key).cloned()
    }

    /// The keys whose locks a session holds.
    pub fn keys_locked_by(&self, session: &str) -> impl Iterator<Item = &String> {
        self.kv.locked_by(session)
    }

    /// All keys with a prefix, in order, including the [`reserved`] ones.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a SmolStr, &'a Shared<Entry>)> {
        self.kv.under(prefix)
    }
}

#[cfg(test)]
pub(crate) mod tests;

//! The registry's state: a machine that turns commands into nodes, services, checks, keys and sessions.
//!
//! ## What it promises
//!
//! The same commands at the same indexes give the same state, byte for byte ([`Machine::fingerprint`]), and
//! that is all there is to it: no clock, no randomness, no I/O. Who puts the commands in order is not its
//! business (see [`storage`](crate::storage)).
//!
//! ## Indexes
//!
//! Consul's oldest complaint is that any write wakes every watcher. Here each thing one can ask for has an
//! index of its own, named by a [`Topic`]: the last command that changed the answer. The rule that makes
//! watching safe is one sentence, and a property test holds it: *when an answer changes, its topic's index
//! grows*. The reverse may fail now and then (see `graves`): a watcher may wake for nothing, never sleep
//! through something.
//!
//! ## What is absent
//!
//! Heartbeats. A hundred thousand instances reporting every ten seconds would be ten thousand commands a
//! second that change nothing; deadlines are kept in memory beside the machine, and only the moment a check
//! turns becomes a command.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub mod catalog;
pub mod command;
pub mod graves;
mod incoming;
mod kv;
mod map;
pub mod model;
pub mod session;
pub mod transaction;

pub use command::{CheckSpec, Command, NodeSpec, Registration, Reply, ServiceSpec, SessionSpec};
pub use model::{Address, Behavior, Check, Entry, Node, Service, Session, Shared, Status, Weights};

use catalog::{Named, Placed};
use graves::Graves;
use incoming::Incoming;
use kv::Kv;
use map::Map;
use session::Sessions;

/// The index of an empty registry: a client that was told 0 would not wait.
pub const INDEX_EMPTY: u64 = 1;

/// Everything the registry knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    index: u64,
    /// No answer has a lower index: clients of a registry that was restored may know of later ones than it does.
    #[serde(default)]
    floor: u64,
    /// How far indexes are ahead of the log's, since a backup was restored that knew of later ones.
    #[serde(default)]
    ahead: u64,
    /// A backup that is being restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    incoming: Option<Incoming>,
    nodes: Map<Placed>,
    names: Map<Named>,
    kv: Kv,
    #[serde(default)]
    sessions: Sessions,
    nodes_gone: Graves,
    names_gone: Graves,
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

/// Something a client can ask for and wait on. Names of nodes and services match in any ASCII case.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Topic {
    /// The list of nodes.
    Nodes,
    /// One node with everything on it.
    Node(String),
    /// Service names with their tags.
    Services,
    /// Every node and instance.
    Instances,
    /// The instances of one service, their nodes and checks.
    Service(String),
    /// Every check.
    Checks,
    /// One key.
    Key(String),
    /// All keys with a prefix.
    Prefix(String),
    /// Every session.
    Sessions,
    /// The sessions of one node.
    SessionsOn(String),
    /// One session.
    Session(String),
}

/// What a command changed, in the terms watchers wait in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "documented at Topic")]
pub enum Touch {
    Nodes,
    Node(String),
    Services,
    Instances,
    Service(String),
    Checks,
    Key(String),
    Sessions,
    SessionsOn(String),
    Session(String),
}

/// What must follow a command outside the machine: watchers to wake, deadlines to set.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// What changed.
    pub touched: BTreeSet<Touch>,
    /// Checks registered, reported on or removed, by node and id.
    pub checks: BTreeSet<(String, String)>,
    /// Sessions that began or ended.
    pub sessions: BTreeSet<String>,
    /// Keys whose locks were lost with their session, and for how many nanoseconds they rest.
    pub lost: BTreeMap<String, u64>,
    /// Another state took the place of this one: nothing is as it was.
    pub everything: bool,
}

impl Effects {
    fn touch(&mut self, touch: Touch) {
        self.touched.insert(touch);
    }

    /// Whether deadlines follow from them.
    #[must_use]
    pub fn concern_time(&self) -> bool {
        !(self.checks.is_empty() && self.sessions.is_empty() && self.lost.is_empty())
    }

    /// Adds the effects of a later command.
    pub fn merge(&mut self, later: Effects) {
        self.touched.extend(later.touched);
        self.checks.extend(later.checks);
        self.sessions.extend(later.sessions);
        self.lost.extend(later.lost);
        self.everything |= later.everything;
    }
}

impl Default for Machine {
    fn default() -> Machine {
        Machine::new()
    }
}

impl Machine {
    /// An empty registry.
    #[must_use]
    pub fn new() -> Machine {
        Machine {
            index: INDEX_EMPTY,
            floor: 0,
            ahead: 0,
            incoming: None,
            nodes: Map::default(),
            names: Map::default(),
            kv: Kv::new(),
            sessions: Sessions::default(),
            nodes_gone: Graves::new(),
            names_gone: Graves::new(),
            nodes_index: INDEX_EMPTY,
            services_index: INDEX_EMPTY,
            instances_index: INDEX_EMPTY,
            checks_index: INDEX_EMPTY,
            instances: 0,
            checks_count: 0,
        }
    }

    /// Applies the command at `place` in the log, which must be later than every one before.
    ///
    /// # Panics
    /// When `place` was already applied: the log is broken, and going on would spread it.
    pub fn apply(&mut self, place: u64, command: &Command) -> (Reply, Effects) {
        let index = place + self.ahead;
        assert!(index > self.index, "command {index} after {}: the log must be in order", self.index);
        self.index = index;
        self.forget_silent(index);
        let mut fx = Effects::default();
        let reply = match command {
            Command::Register(registration) => self.register(index, registration, &mut fx),
            Command::DeregisterNode { node } => self.deregister_node(index, node, &mut fx),
            Command::DeregisterService { node, id } => self.deregister_service(index, node, id, &mut fx),
            Command::DeregisterCheck { node, id } => self.deregister_check(index, node, id, &mut fx),
            Command::Report { node, id, status, output } => {
                self.report(index, (node, id), *status, output, &mut fx)
            }
            Command::Reap { node, service, check, modified } => {
                let still = self.check(node, check).is_some_and(|c| {
                    c.modified == *modified && c.status == Status::Critical && c.service_id == *service
                });
                if still { self.deregister_service(index, node, service, &mut fx) } else { Reply::Differs }
            }
            Command::Put { key, value, flags, cas } => {
                self.kv.put(index, (key, value, *flags), *cas, &mut fx)
            }
            Command::Delete { key, cas } => self.kv.delete(index, key, *cas, &mut fx),
            Command::DeleteTree { prefix } => self.kv.delete_tree(index, prefix, &mut fx),
            Command::CreateSession(spec) => self.create_session(index, spec, &mut fx),
            Command::DestroySession { id } => {
                self.end_session(index, id, &mut fx);
                Reply::Done
            }
            Command::Acquire { key, value, flags, session } => {
                self.lock(index, (key, value, *flags), (session, true), &mut fx)
            }
            Command::Release { key, value, flags, session } => {
                self.lock(index, (key, value, *flags), (session, false), &mut fx)
            }
            Command::Transaction(operations) => Reply::Transaction(self.transact(index, operations, &mut fx)),
            Command::RestorePart { id, at, bytes } => self.take_part(index, id, *at, bytes),
            Command::Restore { id, parts } => self.become_incoming(index, id, *parts, &mut fx),
        };
        (reply, fx)
    }

    /// The last command applied.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The last command that changed what `topic` names.
    #[must_use]
    pub fn index_of(&self, topic: &Topic) -> u64 {
        let changed = match topic {
            Topic::Nodes => self.nodes_index,
            Topic::Node(name) => self
                .nodes_gone
                .index_ignoring_case(name, self.nodes.ignoring_case(name).map(|placed| placed.index)),
            Topic::Services => self.services_index,
            Topic::Instances => self.instances_index,
            Topic::Service(name) => self
                .names_gone
                .index_ignoring_case(name, self.names.ignoring_case(name).map(|named| named.index)),
            Topic::Checks => self.checks_index,
            Topic::Key(key) => self.kv.index(key),
            Topic::Prefix(prefix) => self.kv.index_under(prefix),
            Topic::Sessions => self.sessions.index,
            Topic::SessionsOn(node) => self.sessions.index_on(node),
            Topic::Session(id) => self.sessions.index_of(id),
        };
        changed.max(self.floor)
    }

    /// Where the last command stood in the log.
    #[must_use]
    pub fn place(&self) -> u64 {
        self.index - self.ahead
    }

    /// Goes on from `place` in the log, and lets everybody who watches anything look again.
    pub fn skip_to(&mut self, place: u64) {
        let index = place + self.ahead;
        (self.index, self.floor) = (index, index);
    }

    /// Hash of the whole state: equal on every replica that has applied the same commands.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        // Every map is ordered, so the text is one and the same; writing into memory cannot fail.
        xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(self).unwrap_or_default())
    }

    /// Service instances there are.
    #[must_use]
    pub fn instances(&self) -> usize {
        self.instances
    }

    /// Nodes there are.
    #[must_use]
    pub fn nodes_count(&self) -> usize {
        self.nodes.len()
    }

    /// Sessions there are.
    #[must_use]
    pub fn sessions_count(&self) -> usize {
        self.sessions.len()
    }

    /// Checks there are.
    #[must_use]
    pub fn checks_count(&self) -> usize {
        self.checks_count
    }

    /// Keys there are, and the bytes they take with their values.
    #[must_use]
    pub fn kv_size(&self) -> (usize, u64) {
        (self.kv.len(), self.kv.bytes())
    }

    /// One key.
    #[must_use]
    pub fn key(&self, key: &str) -> Option<Shared<Entry>> {
        self.kv.get(key).cloned()
    }

    /// All keys with a prefix, in order.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Shared<Entry>)> {
        self.kv.under(prefix)
    }
}

#[cfg(test)]
pub(crate) mod tests;

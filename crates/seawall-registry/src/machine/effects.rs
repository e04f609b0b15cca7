//! What a command has changed, for blocking queries and leases.

use std::collections::{BTreeMap, BTreeSet};

/// Something a client can query and watch. Node and service names match ignoring ASCII case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    Nodes,
    Node(String),
    /// Service names with their tags.
    Services,
    /// Every node and instance.
    Instances,
    /// The instances of one service, their nodes and checks.
    Service(String),
    Checks,
    Events,
    Key(String),
    Prefix(String),
    /// Every prepared query.
    Queries,
    Sessions,
    SessionsOn(String),
    Session(String),
}

/// A command's side effects outside the machine: watchers to wake and leases to update.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Never a [`Topic::Prefix`]: a changed key implies all its prefixes.
    pub changed: BTreeSet<Topic>,
    /// Checks registered, updated or removed, by node and id.
    pub checks: BTreeSet<(String, String)>,
    /// Services registered, updated or removed, by node and id.
    pub services: BTreeSet<(String, String)>,
    /// Sessions created or destroyed.
    pub sessions: BTreeSet<String>,
    /// Keys whose locks were lost with their session, and their lock delay in nanoseconds.
    pub lock_delays: BTreeMap<String, u64>,
    /// The whole state was replaced by a restore.
    pub restored: bool,
}

impl Effects {
    pub(super) fn touch(&mut self, topic: Topic) {
        self.changed.insert(topic);
    }

    #[must_use]
    pub fn affect_leases(&self) -> bool {
        !(self.checks.is_empty() && self.sessions.is_empty() && self.lock_delays.is_empty())
    }

    /// Adds the effects of a later command.
    pub fn merge(&mut self, later: Effects) {
        self.changed.extend(later.changed);
        self.checks.extend(later.checks);
        self.services.extend(later.services);
        self.sessions.extend(later.sessions);
        self.lock_delays.extend(later.lock_delays);
        self.restored |= later.restored;
    }
}

//! The stored records: nodes, services, checks, keys and sessions.
//!
//! Records are reference-counted. A reader clones references under a short lock and encodes JSON after
//! releasing it, so encoding ten thousand instances delays no registration.
//!
//! `created` and `modified` are the indexes of the commands that created a record and last changed it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::probe::Probe;

/// The name and id of the registry's own service.
pub const OWN_SERVICE: &str = "consul";
/// The check on the registry's own nodes; sessions refer to it by name.
pub const OWN_CHECK: &str = "serfHealth";

/// An immutable record that readers may keep while the state changes.
#[derive(Debug, PartialEq, Eq)]
pub struct Shared<T>(Arc<T>);

impl<T> Shared<T> {
    /// Wraps a record, which can then only be replaced.
    pub fn new(record: T) -> Shared<T> {
        Shared(Arc::new(record))
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(self.0.clone())
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Shared<T>, D::Error> {
        T::deserialize(deserializer).map(Shared::new)
    }
}

/// A check's status, ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Passing,
    /// Degraded; `?passing` excludes it, unlike Consul's DNS.
    Warning,
    Critical,
}

impl Status {
    /// The status as the API spells it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
        }
    }

    /// Parses a status; lower case only, as in Consul.
    #[must_use]
    pub fn parse(text: &str) -> Option<Status> {
        [Status::Passing, Status::Warning, Status::Critical].into_iter().find(|s| s.as_str() == text)
    }
}

/// A physical or logical host on which services run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its name, unique in the datacenter.
    pub name: String,
    /// A UUID, or empty if the registration had none.
    pub id: String,
    /// Also used for services without their own address.
    pub address: String,
    pub datacenter: String,
    /// Addresses by name (`lan`, `wan`, …).
    pub tagged: BTreeMap<String, String>,
    pub meta: BTreeMap<String, String>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub address: String,
    /// Port; 0 where none was given.
    pub port: u16,
}

/// An instance's load-balancing weight, by health status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    /// While every check passes.
    pub passing: u32,
    /// While a check warns.
    pub warning: u32,
}

/// One instance of a service on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Unique on its node.
    pub id: String,
    /// What clients look up.
    pub name: String,
    pub tags: Vec<String>,
    /// Empty means the node's address.
    pub address: String,
    /// Port; 0 where none was given.
    pub port: u16,
    /// A Unix socket instead of address and port.
    pub socket_path: String,
    pub meta: BTreeMap<String, String>,
    /// Further addresses by name (`lan_ipv4`, …).
    pub tagged: BTreeMap<String, Address>,
    /// Its share of the traffic.
    pub weights: Weights,
    /// Consul's flag that allows tags to be changed through the catalog API.
    pub enable_tag_override: bool,
    /// Consul's service kind; empty for an ordinary service.
    pub kind: String,
    pub created: u64,
    pub modified: u64,
}

/// One health check, of a service or (with an empty `service_id`) of a whole node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub node: String,
    /// Unique on its node.
    pub id: String,
    pub name: String,
    pub status: Status,
    pub notes: String,
    pub output: String,
    /// The id of its service, or empty for a node check.
    pub service_id: String,
    pub service_name: String,
    pub service_tags: Vec<String>,
    /// `ttl`, `maintenance`, or the type given by an external monitor.
    pub kind: String,
    /// The TTL in milliseconds, for a TTL check.
    pub ttl_ms: Option<u64>,
    /// Its service is deregistered after this many milliseconds in critical state.
    pub deregister_after_ms: Option<u64>,
    /// An external check's definition, stored verbatim.
    pub definition: serde_json::Value,
    /// Set for an active check that this registry runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<Shared<Probe>>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(with = "plain_bytes")]
    pub value: Vec<u8>,
    /// Opaque client flags.
    pub flags: u64,
    pub created: u64,
    /// What `cas` compares.
    pub modified: u64,
    /// Number of times the lock was acquired since the key was created.
    #[serde(default)]
    pub lock_index: u64,
    #[serde(default)]
    pub session: Option<String>,
}

/// What happens to a session's locked keys when it is invalidated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Behavior {
    /// The locks are released and the keys stay.
    Release,
    Delete,
}

/// A client's session, which may hold locks until it is invalidated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub spec: SessionSpec,
    /// A session never changes afterwards.
    pub created: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSpec {
    /// A UUID, generated by the proposing server.
    pub id: String,
    pub name: String,
    /// The session's node; deregistering it invalidates the session.
    pub node: String,
    /// For how many nanoseconds a lock lost by this session cannot be acquired.
    pub lock_delay_ns: u64,
    /// What happens to its locked keys when the session is invalidated.
    pub behavior: Behavior,
    /// The TTL as the client wrote it, which the API returns verbatim; empty if none.
    pub ttl: String,
    pub ttl_ms: Option<u64>,
    /// Node checks. The session is invalidated if one turns critical or is removed.
    pub node_checks: Vec<String>,
    /// Service checks, with the same effect.
    pub service_checks: Vec<String>,
    /// The hash of the token that created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// In a request: whether the client left `node_checks` out.
    #[serde(skip)]
    pub has_default_checks: bool,
}

impl SessionSpec {
    /// All checks the session depends on.
    pub fn checks(&self) -> impl Iterator<Item = &String> {
        self.node_checks.iter().chain(&self.service_checks)
    }
}

/// Serializes bytes natively, or as base64 in JSON.
pub(super) mod plain_bytes {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str(&STANDARD.encode(bytes))
        } else {
            serializer.serialize_bytes(bytes)
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        if deserializer.is_human_readable() {
            STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
        } else {
            Bytes::deserialize(deserializer).map(Vec::from)
        }
    }
}

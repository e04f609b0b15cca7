//! The commands in the Raft log: every possible change to the registry.
//!
//! A command carries everything its effect depends on (ids, defaults, decisions based on a clock), so
//! applying the same commands in the same order gives the same state on any node at any time. These types are
//! persisted: fields may be added with a default, but serialized names must not change. See `storage` for the
//! format version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::model::{Address, Check, Service, SessionSpec, Shared, Status, Weights, plain_bytes};
use super::probe::{Probe, ProbeResult};
use super::transaction::{Operation, TransactionResult};

/// One change to the state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Atomically registers a node, with an optional service and checks.
    Register(Box<Registration>),
    /// Removes a node with everything on it.
    DeregisterNode {
        node: String,
    },
    /// Removes a service with its checks.
    DeregisterService {
        node: String,
        id: String,
    },
    DeregisterCheck {
        node: String,
        id: String,
    },
    /// Sets a check's status and output.
    #[serde(rename = "Report")]
    UpdateCheck {
        node: String,
        id: String,
        status: Status,
        output: String,
    },
    /// Like `UpdateCheck`, unless the result is outdated.
    ProbeResult(Box<ProbeResult>),
    /// Deregisters a service whose check stayed critical too long, unless it has recovered since.
    Reap {
        node: String,
        service: String,
        check: String,
        /// The check's modify index when this was decided; a different one means that it has changed since.
        modified: u64,
    },
    Put {
        key: String,
        #[serde(with = "plain_bytes")]
        value: Vec<u8>,
        /// Opaque client flags.
        flags: u64,
        /// Write only if the key's modify index equals this; 0 means only if the key is absent.
        cas: Option<u64>,
    },
    Delete {
        key: String,
        /// Delete only if the key's modify index equals this.
        cas: Option<u64>,
    },
    DeleteTree {
        /// The prefix; empty means all keys.
        prefix: String,
    },
    /// Changes a prepared query.
    Query(Box<super::queries::QueryCommand>),
    FireEvent(Box<super::events::Event>),
    CreateSession(Box<SessionSpec>),
    /// Destroys a session, on request or because its TTL expired.
    DestroySession {
        id: String,
    },
    /// Writes a key and acquires its lock, if the lock is free or already held by this session.
    Acquire {
        key: String,
        #[serde(with = "plain_bytes")]
        value: Vec<u8>,
        /// Opaque client flags.
        flags: u64,
        session: String,
    },
    /// Writes a key and releases its lock, if this session holds it.
    Release {
        key: String,
        #[serde(with = "plain_bytes")]
        value: Vec<u8>,
        /// Opaque client flags.
        flags: u64,
        session: String,
    },
    /// Applies several operations atomically.
    Transaction(Vec<Operation>),
    /// One chunk of a backup being restored.
    RestorePart {
        /// Identifies the restore.
        id: String,
        /// The chunk's sequence number, from 0.
        #[serde(rename = "at")]
        sequence: u64,
        #[serde(with = "plain_bytes")]
        bytes: Vec<u8>,
    },
    /// Replaces the state with the received chunks.
    Restore {
        /// Identifies the restore.
        id: String,
        #[serde(rename = "parts")]
        chunks: u64,
    },
    /// Like `Restore`, but undoes no change to tokens and policies.
    RestoreKeepingTokens {
        id: String,
        chunks: u64,
    },
}

/// What [`Command::Register`] registers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    pub node: NodeSpec,
    /// Leave an existing node unchanged.
    pub skip_node_update: bool,
    pub service: Option<ServiceSpec>,
    pub checks: Vec<CheckSpec>,
    /// Delete the service's checks that are not among `checks`.
    pub replace_checks: bool,
}

/// A node registration; the fields are those of [`Node`](super::Node).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    pub name: String,
    pub id: String,
    pub address: String,
    pub datacenter: String,
    pub tagged: BTreeMap<String, String>,
    pub meta: BTreeMap<String, String>,
}

/// A service registration; the fields are those of [`Service`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSpec {
    pub id: String,
    pub name: String,
    pub tags: Vec<String>,
    pub address: String,
    pub port: u16,
    pub socket_path: String,
    pub meta: BTreeMap<String, String>,
    pub tagged: BTreeMap<String, Address>,
    pub weights: Weights,
    pub enable_tag_override: bool,
    pub kind: String,
}

impl From<&Service> for ServiceSpec {
    fn from(service: &Service) -> ServiceSpec {
        let Service {
            id,
            name,
            tags,
            address,
            port,
            socket_path,
            meta,
            tagged,
            weights,
            enable_tag_override,
            kind,
            ..
        } = service.clone();
        ServiceSpec {
            id,
            name,
            tags,
            address,
            port,
            socket_path,
            meta,
            tagged,
            weights,
            enable_tag_override,
            kind,
        }
    }
}

/// A check registration; most fields are those of [`Check`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckSpec {
    pub id: String,
    pub name: String,
    pub status: Status,
    pub notes: String,
    pub output: String,
    pub service_id: String,
    pub kind: String,
    pub ttl_ms: Option<u64>,
    pub deregister_after_ms: Option<u64>,
    pub definition: serde_json::Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<Shared<Probe>>,
    /// Keep an existing check's status and output: re-registering a service says nothing about its health.
    #[serde(rename = "keep")]
    pub keep_status: bool,
}

impl Default for CheckSpec {
    fn default() -> CheckSpec {
        CheckSpec {
            id: String::new(),
            name: String::new(),
            status: Status::Critical,
            notes: String::new(),
            output: String::new(),
            service_id: String::new(),
            kind: String::new(),
            ttl_ms: None,
            deregister_after_ms: None,
            definition: serde_json::json!({}),
            probe: None,
            keep_status: false,
        }
    }
}

impl From<&Check> for CheckSpec {
    fn from(check: &Check) -> CheckSpec {
        let Check {
            id,
            name,
            status,
            notes,
            output,
            service_id,
            kind,
            ttl_ms,
            deregister_after_ms,
            definition,
            probe,
            ..
        } = check.clone();
        let keep_status = false;
        CheckSpec {
            id,
            name,
            status,
            notes,
            output,
            service_id,
            kind,
            ttl_ms,
            deregister_after_ms,
            definition,
            probe,
            keep_status,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Applied, or already in the requested state.
    Done,
    /// A `cas` index did not match, or another session holds the lock; nothing changed.
    #[serde(rename = "Differs")]
    Conflict,
    NoNode,
    /// There is no such service on the node. The id is included because a registration may refer to several.
    NoService(String),
    NoCheck,
    /// The command is invalid; nothing changed. The message is Consul's, which some clients match on.
    Invalid(String),
    Transaction(TransactionResult),
    /// The leader's response to a forwarded request that is not a command.
    Json(serde_json::Value),
    /// This build cannot decode a restored state that the proposing node could. Continuing without it would
    /// diverge from the other replicas.
    Unreadable(String),
}

//! Why an operation of the registry failed.

use seawall_consensus::RequestError;
use seawall_consensus::message::Rejection;
use serde::{Deserialize, Serialize};

/// Why a Raft request failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum RaftError {
    #[error("too many pending writes; try again")]
    Busy,
    /// There is no leader, because no quorum is reachable. Nothing was written.
    #[error("No cluster leader")]
    NoLeader,
    #[error("the write exceeds the maximum log entry size")]
    TooLarge,
    /// The leader was lost during the write, which may or may not have been applied.
    #[error("leader lost during the write; it may or may not have been applied")]
    #[serde(rename = "Unsettled")]
    OutcomeUnknown,
    /// The only voter cannot write its log.
    #[error("the registry's disk is full or failing; nothing was written")]
    ReadOnly,
}

impl From<RequestError> for RaftError {
    fn from(error: RequestError) -> RaftError {
        match error {
            RequestError::Rejected(Rejection::Busy) => RaftError::Busy,
            RequestError::Rejected(Rejection::TooLarge) => RaftError::TooLarge,
            RequestError::Rejected(_) => RaftError::NoLeader,
            RequestError::OutcomeUnknown => RaftError::OutcomeUnknown,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryError {
    NoService(String),
    NoCheck(String),
    NotTtl(String),
    /// A check refers to a service that is not registered.
    #[serde(rename = "Orphan")]
    OrphanCheck(String),
    /// The target is the registry's own node, service or check.
    #[serde(rename = "Own")]
    Reserved,
    /// A node check arrived through a balancer, so it would describe an arbitrary machine.
    BalancedNodeCheck,
    /// A live instance at another address has this service or check id.
    IdInUse(String),
    NoSession(String),
    /// The request is invalid; the message follows Consul's.
    Invalid(String),
    /// A capacity limit is reached.
    Full(String),
    /// No Raft member has this id, name or address.
    NoMember(String),
    /// The uploaded data is not a restorable backup.
    #[serde(rename = "NoSnapshot")]
    InvalidSnapshot(String),
    #[serde(rename = "Refused")]
    Raft(RaftError),
}

pub(crate) type Result<T, E = RegistryError> = std::result::Result<T, E>;

impl From<RaftError> for RegistryError {
    fn from(error: RaftError) -> RegistryError {
        RegistryError::Raft(error)
    }
}

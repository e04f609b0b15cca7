//! The admin API's endpoints for operators: request bodies and response types.
//!
//! | request | response |
//! |---|---|
//! | `GET /config` | [`Status`] |
//! | `GET /config/versions` | every stored [`Version`], oldest first |
//! | `GET /config/versions/N` | [`Snapshot`] |
//! | `GET /config/audit?limit=N` | the last [`AuditEntry`] values, oldest first |
//! | `POST /config/check` with [`Apply`] | [`Checked`] |
//! | `POST /config/apply` with [`Apply`] | [`Status`] |
//! | `POST /config/rollback` with [`Rollback`] | [`Status`] |
//! | `POST /backends/drain` with [`Drain`] | every [`Affected`] backend |
//! | `POST /backends/weight` with [`Weight`] | the same |
//! | `POST /geodns/drain` with [`DrainRegion`] | [`crate::geodns::api::Status`] |

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// `GET /config`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The configuration in use.
    pub version: Version,
    /// Empty if the file is the only source.
    pub config_key: String,
    /// The key's `ModifyIndex` when it was last read; `None` if it did not exist.
    pub key_index: Option<u64>,
    /// Why the key's document is not in use.
    pub key_problems: Vec<String>,
    /// Why the last reload of the file was rejected.
    pub file_problems: Vec<String>,
    /// Why the key cannot be read.
    pub registry_error: Option<String>,
    /// Why the data directory cannot be used.
    pub storage_error: Option<String>,
    /// Keys that differ in the file and change only at the next start.
    pub needs_restart: Vec<String>,
    pub overrides: Vec<Override>,
    /// The GeoDNS regions that an operator has drained.
    #[serde(default)]
    pub drained_regions: BTreeSet<String>,
}

impl Status {
    /// Whether a source holds a configuration that was rejected.
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        !self.key_problems.is_empty() || !self.file_problems.is_empty()
    }
}

/// A configuration that was applied. Each balancer numbers its own, from 1.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub number: u64,
    /// When it was applied, in Unix milliseconds.
    pub time_ms: i64,
    /// `file`, `registry`, `disk` (the last good document, at a start) or `rollback`.
    pub source: String,
}

/// A version with its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub version: Version,
    /// Every key, as TOML.
    pub config: String,
    /// The registry's document that is part of it, as written.
    pub document: Option<String>,
}

impl Snapshot {
    pub(super) fn has_same_content(&self, other: &Snapshot) -> bool {
        (&self.config, &self.document) == (&other.config, &other.document)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub time_ms: i64,
    /// `apply`, `reject`, `write`, `rollback`, `drain`, `undrain`, `weight`, `withdraw` or `announce`.
    pub action: String,
    /// The caller's address, or the source: `file`, `registry` or `disk`.
    pub by: String,
    pub detail: String,
}

/// A drain or a weight that an operator has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    pub address: String,
    /// `None` means every pool.
    pub pool: Option<String>,
    /// `None` means drained.
    pub weight: Option<u32>,
}

/// As the arguments of the command that sets it.
impl fmt::Display for Override {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.weight {
            None => write!(f, "drain {}", self.address)?,
            Some(weight) => write!(f, "weight {} {weight}", self.address)?,
        }
        self.pool.iter().try_for_each(|pool| write!(f, " --pool {pool}"))
    }
}

/// A backend after a drain or a change of weight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affected {
    pub pool: String,
    pub address: String,
    pub drained: bool,
    pub weight: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Apply {
    pub document: String,
    /// Apply it only if this is the current version.
    pub if_version: Option<u64>,
}

/// The configuration that a document would give.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    pub config: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// `None` undoes the last change.
    pub version: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    pub address: String,
    pub pool: Option<String>,
    pub drained: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Weight {
    pub address: String,
    pub pool: Option<String>,
    /// `None` restores the configured weight.
    pub weight: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainRegion {
    pub region: String,
    pub drained: bool,
}

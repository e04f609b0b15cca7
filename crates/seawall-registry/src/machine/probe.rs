//! The definition of an active check, which the registry runs itself.

use serde::{Deserialize, Serialize};

/// What to check, and how often.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub interval_ms: u64,
    pub timeout_ms: u64,
}

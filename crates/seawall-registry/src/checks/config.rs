//! The `[registry.checks]` section.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The `[registry.checks]` section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChecksConfig {
    /// Checks that this node runs at once. A silent target occupies one for its whole timeout.
    pub in_flight_max: usize,
    /// PEM file with the CAs to trust for checks over TLS; empty means the system's.
    pub ca_file: PathBuf,
}

impl Default for ChecksConfig {
    fn default() -> ChecksConfig {
        ChecksConfig { in_flight_max: 2048, ca_file: PathBuf::new() }
    }
}

//! The contents of `/-/facts`, which every process serves and the operator reads. Not a stable API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What one process says about itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Process {
    /// When it gathered the rest, by its own clock.
    pub gathered_ms: i64,
    /// Tells apart two binaries of one version. Empty if it is unknown.
    pub build: String,
    pub architecture: String,
    /// The configured port of each of its systems.
    pub systems: BTreeMap<String, u16>,
    /// Of the data directory. `None` if it cannot be examined.
    pub disk: Option<Disk>,
    /// Describes each shard whose file was deleted.
    pub missing_shards: Vec<String>,
    pub uses_postgres: bool,
    /// Whether it keeps data in its directory, and has no `backup.url`.
    pub lacks_backups: bool,
    /// A digest of each key that should be the same on all hosts and is not at its default.
    pub settings: BTreeMap<String, u16>,
    /// Keys that a reload has changed, and that apply only at the next start.
    pub pending_restart: Vec<String>,
    pub is_file_rejected: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl std::fmt::Display for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let free = self.free_bytes as f64;
        write!(
            f,
            "{:.1} GiB ({:.0}%)",
            free / f64::from(1 << 30),
            100.0 * free / self.total_bytes.max(1) as f64
        )
    }
}

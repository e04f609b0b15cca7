//! The settings that parsing a request depends on.

use seawall_consensus::SNAPSHOT_BYTES_MAX;

use super::error::ApiError;
use super::fields::Result;
use super::limits;
use super::route::SNAPSHOT;

/// Maximum size of a body other than a KV value or a snapshot.
pub const BODY_MAX: usize = 512 * 1024;

#[derive(Debug, Clone)]
pub struct ParseOptions {
    /// The local datacenter, the only one served.
    pub datacenter: String,
    /// Maximum size of a KV value, in bytes.
    pub kv_value_max: usize,
}

impl ParseOptions {
    /// Rejects any other datacenter; an empty name means the local one.
    ///
    /// # Errors
    /// 500, as in Consul; 400 for a malformed name.
    pub fn check_datacenter(&self, name: &str) -> Result<()> {
        if name.is_empty() || name == self.datacenter {
            return Ok(());
        }
        limits::check_identifier("datacenter", name)?;
        Err(ApiError::internal("No path to datacenter"))
    }

    #[must_use]
    pub fn body_max(&self, path: &str) -> usize {
        if path == SNAPSHOT { SNAPSHOT_BYTES_MAX as usize } else { self.kv_value_max.max(BODY_MAX) }
    }
}

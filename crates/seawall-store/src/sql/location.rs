//! A shard's location on either engine.

use std::path::PathBuf;

use super::postgres::SchemaLocation;

/// Where a shard's tables are.
#[derive(Clone)]
pub(crate) enum ShardLocation {
    File(PathBuf),
    Schema(SchemaLocation),
}

impl ShardLocation {
    /// Whether the shard's primary is in another region.
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self, ShardLocation::Schema(location) if location.server.is_remote())
    }
}

impl std::fmt::Display for ShardLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ShardLocation::File(path) => path.display().fmt(f),
            ShardLocation::Schema(schema_location) => schema_location.fmt(f),
        }
    }
}

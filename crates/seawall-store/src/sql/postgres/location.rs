//! A shard's location on PostgreSQL.

use seawall_policy::placement::hash::hk;

use super::server::Server;

/// A shard's location on PostgreSQL.
#[derive(Debug, Clone)]
pub(crate) struct SchemaLocation {
    pub(crate) server: Server,
    pub(crate) schema: String,
}

/// An advisory lock shared by all processes that reach a schema by `store.url` rather than through a file. A
/// rollback would leave them without a shard.
pub(super) fn direct_use_lock(schema: &str) -> i64 {
    hk(format!("named {schema}").as_bytes())
}

impl std::fmt::Display for SchemaLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "schema {} of {}", self.schema, self.server)
    }
}

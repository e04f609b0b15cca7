//! Tells other services about changes to links.

use seawall_store::{Op, ShardSet};
use serde_json::Value;

use crate::link::StoredLink;
use crate::name::Name;

/// The SQL of the migration that every shard set needs in order to hold messages.
pub const SCHEMA: &str = "
    CREATE TABLE outbox (
        hk BIGINT NOT NULL,
        id TEXT NOT NULL,
        PRIMARY KEY (hk, id)
    );";

/// Cheap to clone. The default sends nothing.
#[derive(Debug, Clone, Default)]
pub struct Notifications {}

impl Notifications {
    /// Also delivers the messages of another shard set, whose schema includes [`SCHEMA`]. Call it once.
    pub fn deliver_clicks_from(&self, _set: &ShardSet) {}

    /// Statements to commit together with a change: its webhooks and its CDN purges. `before` is `None` for a new link.
    #[must_use]
    pub fn on_change(&self, _hk: i64, _before: Option<&StoredLink>, _after: &StoredLink) -> Vec<Op> {
        Vec::new()
    }

    /// Statements that purge a code from the CDN, for a change that does not go through [`Self::on_change`].
    #[must_use]
    pub fn purge(&self, _hk: i64, _code: &Name) -> Vec<Op> {
        Vec::new()
    }

    /// Whether a webhook subscribes to `link.clicks`.
    #[must_use]
    pub fn wants_clicks(&self) -> bool {
        false
    }

    /// Statements, at most 8, that send a `link.clicks` event with `data`. Commit them with `Shard::write`, on the
    /// shard of `hk`. Each holds a copy of `data`, so keep that under 64 KiB.
    #[must_use]
    pub fn on_clicks(&self, _hk: i64, _data: &Value) -> Vec<Op> {
        Vec::new()
    }
}

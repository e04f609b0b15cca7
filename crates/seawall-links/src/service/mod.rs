//! Link operations, independent of HTTP and SQL. `hk` is the shard-key hash.

mod create;
mod cursors;
mod error;
mod list;
mod manage;
mod resolve;

use std::sync::Arc;
use std::time::Duration;

use seawall_policy::Clock;
use seawall_store::Position;
use seawall_store::cache::Cache;

use crate::abuse::Abuse;
use crate::allocator::Allocator;
use crate::analytics::Analytics;
use crate::degradation::Degradation;
use crate::domains::Domains;
use crate::ids::IdSource;
use crate::link::StoredLink;
use crate::metrics::Metrics;
use crate::name::{self, Name};
use crate::notifications::Notifications;
use crate::password::Passwords;
use crate::resolution::Resolution;
use crate::safety::UrlRules;
use crate::storage::{Storage, StorageError};
use crate::summary::Summaries;
use crate::visitor::Geo;

pub use create::{ShortenRequest, Shortened};
pub use cursors::Cursors;
pub use error::LinkError;
pub use list::{Filter, Page};
pub use manage::Change;
pub use resolve::Resolved;

/// Link operations on one shard set.
pub struct Service {
    pub storage: Arc<Storage>,
    /// The cache tiers in front of the store.
    pub cache: Arc<Cache<StorageError>>,
    pub allocator: Allocator,
    pub rules: UrlRules,
    pub domains: Domains,
    pub cursors: Cursors,
    pub passwords: Passwords,
    pub geo: Geo,
    pub abuse: Abuse,
    pub analytics: Analytics,
    pub summaries: Summaries,
    pub notifications: Notifications,
    pub degradation: Degradation,
    /// Present in redirect-only mode.
    pub standby_lag_max: Option<Duration>,
    pub metrics: Metrics,
    pub clock: Arc<dyn Clock>,
    pub ids: IdSource,
    /// Key for hashing idempotency keys, so that clients cannot craft collisions.
    pub secret: [u8; 16],
}

impl Service {
    /// Replaces the in-process cache's entry with the links that have `code` at `position`, so that this process
    /// serves a change before the change stream delivers it.
    fn recache(&self, code: &Name, links: &[StoredLink], position: Position) {
        // The fast path would answer for the path.
        if name::is_own_path(code.as_str()) {
            return;
        }

        let shard = self.shard_of(code);
        self.cache.invalidate(shard, code.as_str(), position);
        self.cache.insert(shard, code.key(), Resolution::of(links).into(), position);
    }

    /// Whether the system is restarting on a newly opened shard set.
    pub(crate) fn is_outdated(&self) -> bool {
        self.storage.shards().outdated().is_some()
    }

    pub(crate) fn shard_of(&self, name: &Name) -> u32 {
        self.storage.shards().index_of(self.storage.hk(name))
    }
}

//! Moves old messages to the history tier and back. `hk` is the shard-key hash.
//!
//! ```text
//!  chat_messages ── move_in ──► segment, on a quorum ──► one commit: index it, delete the rows
//!        ▲                                                     │
//!        └── one commit: insert the rows, unindex it ◄─ recall ┘        unindexed for long ──► collect
//! ```
//!
//! A message is in SQL or in exactly one indexed segment. A channel's segments cover disjoint ranges of ids, and rows in
//! SQL may lie anywhere, also inside such a range. Every commit is conditional on what it was built from, so any step
//! can be interrupted, repeated or run by two processes at once.

mod backup;
mod collect;
mod error;
mod heartbeat;
mod index;
mod load;
mod message;
mod monitor;
mod move_in;
mod pack;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
pub(crate) use seawall_history::Segment;
use seawall_history::index::{FORGET_COUNT_SETTING, MARKER_SETTING};
use seawall_history::{Client, Config, Error};
use seawall_net::host::{Fault, Host};
use seawall_net::telemetry::Counter;
use seawall_policy::Mono;
use seawall_store::installation::Identity;
use seawall_store::uploads::UploadBackup;
use seawall_store::{Batch, Files, Op, Sql};
use tokio::sync::{Notify, Semaphore, watch};

pub(crate) use self::error::{TierError, UNAVAILABLE, read_error};
pub(crate) use self::heartbeat::{Beat, CLONED};
pub(super) use self::index::SCHEMA;
pub(crate) use self::index::{discard_ops, version_guard};
use self::load::Loader;
pub(crate) use self::message::{StoredMessage, StoredReaction};
use super::{Storage, StorageError};

/// What a process announces to the others if messages may move.
pub(crate) const CAPABILITY: &str = "history";

const MARKER_HK: i64 = i64::MIN;
/// How long a check of the nodes' settings holds. Changing one takes a restart of the node.
const DURABILITY_TTL: Duration = Duration::from_secs(10);

const IN_USE: Sql = Sql {
    name: "whether the history tier is in use",
    text: "SELECT hk FROM chat_settings WHERE hk = $1 AND name = $2 UNION ALL SELECT hk FROM chat_segments LIMIT $3",
};
const SETTING: Sql = Sql {
    name: "a setting of the history tier",
    text: "SELECT value FROM chat_settings WHERE hk = $1 AND name = $2",
};
const MARK: Sql = Sql {
    name: "mark the history tier as in use",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, 'history', '') ON CONFLICT (hk, name) DO NOTHING",
};
const UNMARK: Sql = Sql {
    name: "mark the history tier as unused",
    text: "DELETE FROM chat_settings WHERE hk = $1 AND name = 'history'",
};

/// What a process knows of the tier.
#[derive(Default)]
pub(super) struct TierState {
    configured: OnceLock<Arc<Tier>>,
    /// For a process without `chat.history.nodes`.
    is_used_by_others: AtomicBool,
    /// `None` without `backup.url`.
    backup: Option<Arc<dyn UploadBackup>>,
    /// Where an opened backup has its segments.
    extracted: Option<PathBuf>,
    /// [`Storage::forget_count`], as of the monitor's last probe.
    forget_count: watch::Sender<u64>,
}

impl TierState {
    pub(super) fn new(files: &Files, host: &Host) -> TierState {
        let directory = files.data_dir().join(seawall_history::index::COPY_DIRECTORY);
        TierState {
            backup: files.upload_backup().get().cloned(),
            extracted: host.node().is_isolated.then_some(directory),
            ..TierState::default()
        }
    }
}

/// The configured tier.
pub(crate) struct Tier {
    pub(crate) config: Config,
    pub(crate) client: Client,
    pub(crate) identity: Identity,
    loader: Loader,
    moved: Counter,
    recalled: Counter,
    collected: Counter,
    /// Ends the mover's pause early.
    pub(crate) wake_mover: Notify,
    /// When the nodes were last found to be durable.
    durable_at: Mutex<Option<Mono>>,
    /// One permit, so that this process's heartbeats do not conflict.
    heartbeats: Semaphore,
    /// As of the monitor's last probe.
    pub(crate) has_clone: AtomicBool,
}

impl Tier {
    fn new(config: &Config, identity: Identity, host: &Host) -> Result<Tier, Error> {
        Ok(Tier {
            config: config.clone(),
            client: Client::new(config)?,
            identity,
            loader: Loader::new(config, host),
            moved: host
                .metrics
                .counter("history_moved_messages", "Messages moved from SQL to the history tier"),
            recalled: host
                .metrics
                .counter("history_recalled_messages", "Messages brought back from the history tier"),
            collected: host
                .metrics
                .counter("history_collected_segments", "Unused segments deleted from the history tier"),
            wake_mover: Notify::new(),
            durable_at: Mutex::default(),
            heartbeats: Semaphore::new(1),
            has_clone: AtomicBool::new(false),
        })
    }

    /// Makes this generation the keyspace's holder.
    pub(crate) async fn take_over(&self) -> Result<(), Error> {
        self.client.create_schema().await?;
        self.client.take_over(&self.identity).await
    }
}

impl Storage {
    /// Does not wait for the cluster: sending and recent history work without it.
    pub(super) async fn start_tier(&self, config: &Config, host: &Host) -> Result<(), Fault> {
        if !config.is_enabled() {
            self.detect_tier().await;
            return Ok(());
        }

        // Only a set that was opened without an installation has no identity.
        let identity = self.shards.identity().cloned().unwrap_or_else(|| Identity::first(0.into()));
        let tier = Tier::new(config, identity, host)
            .map_err(|error| Fault::because("cannot use the settings in [chat.history]", error))?;
        let tier = self.tier.configured.get_or_init(|| Arc::new(tier)).clone();

        let tasks = host.tasks.clone();
        host.tasks.critical("chat-history-client", async move {
            tokio::select! {
                () = tier.loader.maintain(&tier.client) => {}
                _ = tasks.stopping() => {}
            }
        });
        Ok(())
    }

    /// `None` without `chat.history.nodes`.
    pub(crate) fn tier(&self) -> Option<&Tier> {
        self.tier.configured.get().map(Arc::as_ref)
    }

    /// Whether any message may be outside SQL.
    pub(crate) fn has_tier(&self) -> bool {
        self.tier().is_some() || self.tier.is_used_by_others.load(Ordering::Relaxed)
    }

    /// Finds out whether other processes use the tier, and assumes so after an error.
    pub(crate) async fn detect_tier(&self) {
        let is_used = self.has_setting_or_segments("history").await.unwrap_or(true);
        self.tier.is_used_by_others.store(is_used, Ordering::Relaxed);
    }

    /// Notes that another process may start to move messages.
    pub(crate) fn expect_tier(&self) {
        self.tier.is_used_by_others.store(true, Ordering::Relaxed);
    }

    /// Records whether messages may move, for the processes that join later.
    pub(crate) async fn mark_tier(&self, is_used: bool) -> Result<(), StorageError> {
        let args = vec![MARKER_HK.into()];
        let ops = if is_used {
            vec![Op::any(&MARK, args), backup::create_marker()?]
        } else {
            vec![Op::any(&UNMARK, args)]
        };
        self.write_unannounced(Batch::new(MARKER_HK, ops)).await.map(drop)
    }

    /// Checks that this generation holds the keyspace. It claims a new one only while no message has moved: otherwise
    /// the keyspace is the wrong one, or has lost its data.
    pub(crate) async fn claim_tier(&self, tier: &Tier) -> Result<(), TierError> {
        let checked = tier.client.check_holder(&tier.identity).await;
        if checked == Err(Error::Unclaimed) && !self.has_segments().await? {
            return Ok(tier.take_over().await?);
        }
        checked?;

        // After `installation forget`, an empty database has the same identity, and would collect every segment.
        if self.has_ever_used_tier().await? || tier.client.is_catalog_empty(&tier.identity).await? {
            return Ok(());
        }
        Err(TierError::EarlierDatabase(tier.config.keyspace.clone()))
    }

    /// Fails if a power failure could lose a segment that the cluster has acknowledged.
    pub(crate) async fn check_durability(&self, tier: &Tier) -> Result<(), Error> {
        let durable_at = *tier.durable_at.lock();
        if durable_at.is_none_or(|at| self.clock.now().since(at) >= DURABILITY_TTL) {
            tier.client.check_durability().await?;
            *tier.durable_at.lock() = Some(self.clock.now());
        }
        Ok(())
    }

    /// Whether a mover has ever got past [`Storage::claim_tier`] on this database.
    pub(crate) async fn has_ever_used_tier(&self) -> Result<bool, StorageError> {
        self.has_setting_or_segments(MARKER_SETTING).await
    }

    /// Rises whenever `seawall history restore --forget-missing` deletes messages.
    pub(crate) async fn forget_count(&self) -> Result<u64, StorageError> {
        let count = self.tier_setting(FORGET_COUNT_SETTING).await?;
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// Follows [`Storage::forget_count`] by a few seconds. It stays 0 without `chat.history.nodes`.
    pub(crate) fn watch_forget_count(&self) -> watch::Receiver<u64> {
        self.tier.forget_count.subscribe()
    }

    async fn tier_setting(&self, name: &str) -> Result<Option<String>, StorageError> {
        let found = self.read(&SETTING, MARKER_HK, vec![name.into()]).await?;
        Ok(found.rows.first().map(|row| row.text(0).map(str::to_owned)).transpose()?)
    }

    async fn has_setting_or_segments(&self, name: &str) -> Result<bool, StorageError> {
        Ok(!self.merged(&IN_USE, vec![MARKER_HK.into(), name.into()], 1).await?.is_empty())
    }
}

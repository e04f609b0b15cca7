//! The state that a shard's handles and threads share.
//!
//! Log targets are explicit because users' filters and JSON logs name them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use seawall_policy::Clock;
use tokio::sync::{Notify, watch};

use crate::headers::RecentHeaders;
use crate::job::Job;
use crate::metrics::Metrics;
use crate::outdated::{Outdated, OutdatedFlag, Parent};
use crate::prefetch::Prefetcher;
use crate::queue::Queue;
use crate::read_request::ReadRequest;
use crate::reader::StandbyRoute;
use crate::sql::postgres::history::Witness;
use crate::sql::postgres::replica::Replica;
use crate::sql::postgres::{Databases, Lag};
use crate::tail::Tail;
use crate::types::Position;

/// State shared by a shard's handles and threads.
pub(crate) struct Core {
    /// The location as errors print it: a file, or a schema and its server.
    pub(crate) location: String,
    /// The file that the shard was opened from. It holds the forwarding address if the shard has moved.
    pub(crate) file: Option<PathBuf>,
    pub(crate) set: &'static str,
    /// For logs: `links-0`.
    pub(crate) name: String,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) seed: u64,
    pub(crate) ack_before_commit: bool,
    pub(crate) metrics: Metrics,
    pub(crate) writes: Queue<Job>,
    /// Wakes a writer that waits on its PostgreSQL connection instead of on the queue.
    pub(crate) write_queued: Notify,
    /// Write queue length when the last group's first reply was sent; [`usize::MAX`] until then.
    pub(crate) backlog: AtomicUsize,
    pub(crate) reads: Queue<ReadRequest>,
    /// Present if the server has standbys.
    pub(crate) standbys: Option<StandbyRoute>,
    /// Present if the process has a region.
    pub(crate) lag: Option<Arc<Lag>>,
    /// The process's PostgreSQL connections. A SQLite shard needs them once it has moved.
    pub(crate) databases: Arc<Databases>,
    pub(crate) tail: Tail,
    pub(crate) headers: RecentHeaders,
    pub(crate) prefetcher: Prefetcher,
    /// See [`crate::Shard::is_distant`].
    pub(crate) is_distant: AtomicBool,
    /// The newest position this process knows to be committed.
    pub(crate) newest: watch::Sender<Position>,
    /// See [`crate::Shard::last_polled_at`].
    pub(crate) newest_as_of: AtomicU64,
    /// The shard's epoch when this process last opened the set. Housekeeping writes use it.
    pub(crate) epoch: AtomicU64,
    /// The fencing epoch last logged, and whether a write failure was logged, so that each state change is
    /// logged once.
    pub(crate) fenced_by: AtomicU64,
    pub(crate) is_failing: AtomicBool,
    pub(crate) closed: AtomicBool,
    pub(crate) outdated: OutdatedFlag,
    /// See [`crate::Shard::history`].
    pub(crate) history: u64,
    /// What this process has seen of the shard on PostgreSQL.
    pub(crate) witness: Witness,
    pub(crate) parent: Option<Parent>,
    /// The shard has no writer thread, and is opened again instead of following a move.
    pub(crate) is_read_only: bool,
    /// Takes the place of the witness if the shard is read-only and on PostgreSQL.
    pub(crate) replica: Option<Replica>,
}

impl Core {
    /// Records that `position` was committed, by this process or another.
    pub(crate) fn advance_to(&self, position: Position) {
        self.newest.send_if_modified(|newest| {
            let is_newer = position > *newest;
            if is_newer {
                *newest = position;
            }
            is_newer
        });
    }

    /// Whether the process would be left without the shard if it moved back to a file. A read-only process never
    /// keeps a writer from doing that.
    pub(crate) fn is_direct_use(&self) -> bool {
        self.file.is_none() && !self.is_read_only
    }

    /// Records a write failure, and logs the first of a series.
    pub(crate) fn record_write_failure(&self, error: &dyn std::fmt::Display) {
        if !self.is_failing.swap(true, Ordering::AcqRel) {
            tracing::error!(
                target: "seawall_store::shard",
                shard = self.name,
                %error,
                "cannot write to the database; writes fail until it recovers, and then resume without a restart"
            );
        }
    }

    pub(crate) fn record_write_success(&self) {
        if self.is_failing.swap(false, Ordering::AcqRel) {
            tracing::info!(target: "seawall_store::shard", shard = self.name, "writes recovered");
        }
    }

    /// Records that the shard is no longer active where it was opened, which makes its set outdated.
    pub(crate) fn record_retired(&self) {
        if !self.is_outdated() {
            tracing::info!(
                target: "seawall_store::layout",
                shard = self.name,
                "shard was replaced; its set must be opened again"
            );
            self.outdated.raise(Outdated::Resharded);
        }
    }

    /// The same for a schema. A shard that was opened from a file follows the file's forwarding address instead.
    pub(crate) fn record_inactive_schema(&self) {
        if self.file.is_none() {
            self.record_retired();
        }
    }

    /// Whether the shard must be polled: for a subscriber's sake, to notice a cutover while idle, or to measure a
    /// standby's staleness.
    pub(crate) fn is_watched(&self) -> bool {
        self.newest.receiver_count() > 0 || self.outdated.is_awaited() || self.replica.is_some()
    }

    /// Marks the set as outdated unless `stored` is the history that it was opened in. Returns whether it is.
    pub(crate) fn check_history(&self, stored: u64) -> bool {
        if stored != self.history && !self.is_outdated() {
            let (shard, from) = (&self.name, self.history);
            tracing::warn!(
                target: "seawall_store::history",
                shard,
                from,
                to = stored,
                "shard has a new history; commits may have been lost"
            );
            self.metrics.history_changes.inc();
            self.outdated.raise(Outdated::Diverged);
        }
        stored == self.history
    }

    /// Whether the set must be opened again. Until then all reads and writes are rejected as busy.
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.get().is_some()
    }
}

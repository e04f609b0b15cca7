//! What the store counts, for all files of the process together.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The label of what is counted for each shard: `shard="links-0"`.
type ByShard<M> = Family<[(&'static str, String); 1], M>;

/// Handles to everything the store counts. Clones share their values.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Transactions committed for callers: `batches` divided by this is what group commit saves.
    pub commits: Counter,
    /// Batches committed, repeats not included.
    pub batches: Counter,
    /// Batches answered from their idempotency key.
    pub repeats: Counter,
    /// Batches rejected, for whatever reason.
    pub rejected: Counter,
    /// Batches whose fate is unknown to their callers: their commit failed, or had not ended by their deadline.
    pub unknown: Counter,
    /// Times a lock was held by another process and had to be asked for again.
    pub lock_waits: Counter,
    /// Reads answered by the primary, or from a file.
    pub reads: Counter,
    /// Reads answered by a standby, besides those.
    pub standby_reads: Counter,
    /// Reads that failed.
    pub read_failures: Counter,
    /// Threads that read, a connection each.
    pub(crate) readers: ByShard<Gauge>,
    /// Seconds they were busy. By shard, because idle ones cannot help out one that has no connection left.
    pub(crate) readers_busy_seconds: ByShard<Counter<f64, AtomicU64>>,
    /// Seconds a reader was busy with a read.
    pub read_seconds: Histogram,
    /// Seconds a standby was behind when it was read from.
    pub standby_lag_seconds: Histogram,
    /// Rows deleted because they had outlived their use.
    pub expired_rows: Counter,
    /// Batches per group.
    pub group_batches: Histogram,
    /// Seconds from the begin of a group's transaction until it is on disk.
    pub commit_seconds: Histogram,
}

/// From a read in memory to a disk that hangs.
const SECONDS: [f64; 11] = [0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0];

impl Metrics {
    pub(crate) fn new() -> Metrics {
        Metrics {
            commits: Counter::default(),
            batches: Counter::default(),
            repeats: Counter::default(),
            rejected: Counter::default(),
            unknown: Counter::default(),
            lock_waits: Counter::default(),
            reads: Counter::default(),
            standby_reads: Counter::default(),
            read_failures: Counter::default(),
            readers: Family::default(),
            readers_busy_seconds: Family::default(),
            read_seconds: Histogram::new(SECONDS),
            standby_lag_seconds: Histogram::new([0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 60.0]),
            expired_rows: Counter::default(),
            group_batches: Histogram::new([1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0]),
            commit_seconds: Histogram::new(SECONDS),
        }
    }

    /// Puts all of them into a registry under `seawall_store_…`.
    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            ("commits", "Transactions committed for callers", &self.commits),
            ("batches", "Batches committed", &self.batches),
            ("repeats", "Batches answered from their idempotency key", &self.repeats),
            ("rejected", "Batches rejected", &self.rejected),
            ("unknown", "Batches whose fate is unknown", &self.unknown),
            ("lock_waits", "Times another process held the lock", &self.lock_waits),
            ("reads", "Reads answered by the primary", &self.reads),
            ("standby_reads", "Reads answered by a standby", &self.standby_reads),
            ("read_failures", "Reads that failed", &self.read_failures),
            ("expired_rows", "Rows deleted because they had outlived their use", &self.expired_rows),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("seawall_store_{name}"), help, counter.clone());
        }
        registry.register(
            "seawall_store_readers",
            "Threads that read, a connection each",
            self.readers.clone(),
        );
        registry.register(
            "seawall_store_readers_busy_seconds",
            "Time they were busy",
            self.readers_busy_seconds.clone(),
        );
        let histograms = [
            ("group_batches", "Batches per group", &self.group_batches),
            (
                "commit_seconds",
                "From the begin of a group's transaction until it is on disk",
                &self.commit_seconds,
            ),
            ("read_seconds", "Time a reader was busy with a read", &self.read_seconds),
            (
                "standby_lag_seconds",
                "How far a standby was behind when it was read from",
                &self.standby_lag_seconds,
            ),
        ];
        for (name, help, histogram) in histograms {
            registry.register(format!("seawall_store_{name}"), help, histogram.clone());
        }
    }
}

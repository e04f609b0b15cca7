//! The store's metrics, aggregated over all shards of the process.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// A metric family labelled by shard: `shard="links-0"`.
type ByShard<M> = Family<[(&'static str, String); 1], M>;
/// One labelled by `database` and `region`.
type ByRegion<M> = Family<[(&'static str, String); 2], M>;

/// Handles to the store's metrics. Clones share their values.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Transactions committed for callers. `batches` divided by this is the gain from group commit.
    pub commits: Counter,
    /// Batches committed, excluding idempotent replays.
    pub batches: Counter,
    /// Batches whose stored result was replayed for their idempotency key.
    pub repeats: Counter,
    /// Batches rejected, for whatever reason.
    pub rejected: Counter,
    /// Batches with an unknown outcome: the commit failed, or had not finished by the deadline.
    pub unknown: Counter,
    /// Retries of a lock that another process held.
    pub lock_waits: Counter,
    /// Reads served by the primary or a SQLite file.
    pub reads: Counter,
    /// Reads served by a standby; not included in `reads`.
    pub standby_reads: Counter,
    /// Reads that failed.
    pub read_failures: Counter,
    /// Seconds that threads waited because `store.connections_max` was reached.
    pub(crate) connection_wait_seconds: Counter<f64, AtomicU64>,
    /// Times this process found or started a new history of a shard.
    pub(crate) history_changes: Counter,
    /// Reader threads.
    pub(crate) readers: ByShard<Gauge>,
    /// Seconds readers were busy. Per shard, because one shard's idle readers cannot serve another.
    pub(crate) readers_busy_seconds: ByShard<Counter<f64, AtomicU64>>,
    /// Seconds a reader was busy with a read.
    pub read_seconds: Histogram,
    /// Replication lag of a standby at the time of a read, in seconds.
    pub standby_lag_seconds: Histogram,
    /// No series while the lag is unknown.
    pub(crate) region_lag_seconds: ByRegion<Gauge<f64, AtomicU64>>,
    pub(crate) region_lag_exceeded: ByRegion<Gauge>,
    /// By `database`.
    pub(crate) writes_held: Family<[(&'static str, String); 1], Gauge>,
    /// Expired rows deleted.
    pub expired_rows: Counter,
    /// Batches per group.
    pub group_batches: Histogram,
    /// Seconds from the start of a group's transaction until it is durable.
    pub commit_seconds: Histogram,
}

/// Buckets from an in-memory read to a hung disk.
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
            connection_wait_seconds: Counter::default(),
            history_changes: Counter::default(),
            readers: Family::default(),
            readers_busy_seconds: Family::default(),
            read_seconds: Histogram::new(SECONDS),
            standby_lag_seconds: Histogram::new([0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 60.0]),
            region_lag_seconds: Family::default(),
            region_lag_exceeded: Family::default(),
            writes_held: Family::default(),
            expired_rows: Counter::default(),
            group_batches: Histogram::new([1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0]),
            commit_seconds: Histogram::new(SECONDS),
        }
    }

    /// Registers all metrics under `seawall_store_…`.
    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            ("commits", "Transactions committed for callers", &self.commits),
            ("batches", "Batches committed", &self.batches),
            ("repeats", "Batches whose stored result was replayed for their idempotency key", &self.repeats),
            ("rejected", "Batches rejected", &self.rejected),
            ("unknown", "Batches with an unknown outcome", &self.unknown),
            ("lock_waits", "Times another process held the lock", &self.lock_waits),
            ("reads", "Reads served by the primary", &self.reads),
            ("standby_reads", "Reads served by a standby", &self.standby_reads),
            ("read_failures", "Reads that failed", &self.read_failures),
            ("expired_rows", "Expired rows deleted", &self.expired_rows),
            (
                "history_changes",
                "Times a shard was found to have a new history because commits may have been lost",
                &self.history_changes,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("seawall_store_{name}"), help, counter.clone());
        }
        let help = "Time spent waiting for a PostgreSQL connection because store.connections_max was reached";
        registry.register(
            "seawall_store_connection_wait_seconds",
            help,
            self.connection_wait_seconds.clone(),
        );
        let help = "Reader threads";
        registry.register("seawall_store_readers", help, self.readers.clone());
        let help = "Time reader threads were busy";
        registry.register("seawall_store_readers_busy_seconds", help, self.readers_busy_seconds.clone());
        let help = "Time since the standbys of a region were last known to have every commit";
        registry.register("seawall_store_region_lag_seconds", help, self.region_lag_seconds.clone());
        let help = "Whether a region's lag is unknown or above store.lag.max";
        registry.register("seawall_store_region_lag_exceeded", help, self.region_lag_exceeded.clone());
        let help = "Whether writes are refused because of store.lag";
        registry.register("seawall_store_writes_held", help, self.writes_held.clone());
        let histograms = [
            ("group_batches", "Write batches per group commit", &self.group_batches),
            (
                "commit_seconds",
                "Time from the start of a group's transaction until it is durable",
                &self.commit_seconds,
            ),
            ("read_seconds", "Time a reader was busy with a read", &self.read_seconds),
            (
                "standby_lag_seconds",
                "Replication lag of a standby at the time of a read",
                &self.standby_lag_seconds,
            ),
        ];
        for (name, help, histogram) in histograms {
            registry.register(format!("seawall_store_{name}"), help, histogram.clone());
        }
    }
}

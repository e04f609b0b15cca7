//! The metrics of scheduled backups.

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Gauge, Registry};
use seawall_policy::Wall;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Source {
    source: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Operation {
    source: &'static str,
    operation: &'static str,
}

/// Shared by the threads that back up. A series appears only in the process that does the work.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    archived: Family<Source, Gauge>,
    snapshot: Family<Source, Gauge>,
    verified: Family<Source, Gauge>,
    spooled_bytes: Family<Source, Gauge>,
    failures: Family<Operation, Counter>,
}

impl Metrics {
    /// A registry that exports these metrics.
    #[must_use]
    pub fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("seawall_backup");
        for (name, help, gauges) in [
            ("archived_timestamp_seconds", "The newest moment that can be restored, or 0", &self.archived),
            ("snapshot_timestamp_seconds", "The time of the newest snapshot, or 0", &self.snapshot),
            (
                "verified_timestamp_seconds",
                "The moment that the last test restore reached, or 0",
                &self.verified,
            ),
            ("spooled_bytes", "Changes that wait for their upload", &self.spooled_bytes),
        ] {
            registry.register(name, help, gauges.clone());
        }
        registry.register("failures", "Failed backup operations", self.failures.clone());
        registry
    }

    /// Removes the gauges of `source`, once another host does its work.
    pub(crate) fn remove(&self, source: &'static str) {
        for gauges in [&self.archived, &self.snapshot, &self.verified, &self.spooled_bytes] {
            gauges.remove(&Source { source });
        }
    }

    /// The series of `source`, which is `data` for the data directory. Creates them.
    pub(crate) fn of(&self, source: &'static str) -> SourceMetrics {
        let gauge = |family: &Family<Source, Gauge>| family.get_or_create(&Source { source }).clone();
        let counter = |operation| self.failures.get_or_create(&Operation { source, operation }).clone();
        SourceMetrics {
            archived: Timestamp(gauge(&self.archived)),
            snapshot: Timestamp(gauge(&self.snapshot)),
            verified: Timestamp(gauge(&self.verified)),
            spooled_bytes: gauge(&self.spooled_bytes),
            archive_failures: counter("archive"),
            snapshot_failures: counter("snapshot"),
            verify_failures: counter("verify"),
            prune_failures: counter("prune"),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct SourceMetrics {
    pub(crate) archived: Timestamp,
    pub(crate) snapshot: Timestamp,
    pub(crate) verified: Timestamp,
    pub(crate) spooled_bytes: Gauge,
    pub(crate) archive_failures: Counter,
    pub(crate) snapshot_failures: Counter,
    pub(crate) verify_failures: Counter,
    pub(crate) prune_failures: Counter,
}

/// A gauge of seconds since 1970.
#[derive(Debug, Clone)]
pub(crate) struct Timestamp(Gauge);

impl Timestamp {
    pub(crate) fn set(&self, time: Wall) {
        self.0.set(time.0 / 1000);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.get() != 0
    }
}

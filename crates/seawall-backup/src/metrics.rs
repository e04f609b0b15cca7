//! The metrics of scheduled backups.

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Gauge, Registry};
use seawall_policy::Wall;

use crate::Blocked;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Source {
    source: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Operation {
    source: &'static str,
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Reason {
    source: &'static str,
    reason: &'static str,
}

/// Shared by the threads that back up. A series appears only in the process that does the work.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    archived: Family<Source, Gauge>,
    snapshot: Family<Source, Gauge>,
    verified: Family<Source, Gauge>,
    spooled_bytes: Family<Source, Gauge>,
    verify_problems: Family<Source, Gauge>,
    uncovered_parts: Family<Source, Gauge>,
    uploads_missing: Family<Source, Gauge>,
    blocked: Family<Reason, Gauge>,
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
            ("verify_problems", "Problems that the last test restore found", &self.verify_problems),
            ("uncovered_parts", "Parts of the installation that no backup covers", &self.uncovered_parts),
            ("uploads_missing", "Uploaded files that are in use and in no backup", &self.uploads_missing),
        ] {
            registry.register(name, help, gauges.clone());
        }
        registry.register(
            "blocked",
            "1 while the data directory may not write to its backup location",
            self.blocked.clone(),
        );
        registry.register("failures", "Failed backup operations", self.failures.clone());
        registry
    }

    /// Sets the number of parts of the installation that no backup covers.
    pub fn set_uncovered(&self, parts: usize) {
        self.uncovered_parts.get_or_create(&Source { source: "data" }).set(parts as i64);
    }

    pub(crate) fn set_blocked(&self, blocked: Option<Blocked>) {
        let reasons = [
            (Blocked::Held, "held"),
            (Blocked::Superseded, "superseded"),
            (Blocked::Stale, "stale"),
            (Blocked::Foreign, "foreign"),
        ];
        for (variant, reason) in reasons {
            let labels = Reason { source: "data", reason };
            if blocked == Some(variant) {
                self.blocked.get_or_create(&labels).set(1);
            } else {
                self.blocked.remove(&labels);
            }
        }
    }

    /// Removes the gauges of `source`, once another host does its work.
    pub(crate) fn remove(&self, source: &'static str) {
        for gauges in [
            &self.archived,
            &self.snapshot,
            &self.verified,
            &self.spooled_bytes,
            &self.verify_problems,
            &self.uploads_missing,
        ] {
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
            verify_problems: gauge(&self.verify_problems),
            uploads_missing: gauge(&self.uploads_missing),
            uploads_failures: counter("uploads"),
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
    pub(crate) verify_problems: Gauge,
    pub(crate) uploads_missing: Gauge,
    pub(crate) uploads_failures: Counter,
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

    pub(crate) fn clear(&self) {
        self.0.set(0);
    }
}

//! The store's settings.

use std::path::PathBuf;
use std::sync::Arc;

use seawall_policy::Clock;

/// The store's settings and dependencies.
pub struct Options {
    /// The data directory; created if missing.
    pub data: PathBuf,
    /// The clock for deadlines, ages and row timestamps.
    pub clock: Arc<dyn Clock>,
    /// Seed for the jitter between lock attempts. Use a different one in each process.
    pub seed: u64,
    /// Failpoints for tests and drills; none by default.
    pub plants: Failpoints,
}

/// Deliberate faults, used to show that a test or drill detects them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Failpoints {
    /// Acknowledge batches with an idempotency key before committing them, so that a kill in between loses
    /// acknowledged writes.
    pub ack_before_commit: bool,
}

//! Failpoints: bugs that real systems have had, injected to check that the simulator detects them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failpoint {
    /// Acknowledges entries before they are synced, so a crash loses an acknowledged write.
    AckBeforeSync,
    /// Compacts the log before the snapshot is on disk, so a crash in between leaves a gap.
    CompactBeforeSnapshot,
    /// Serves reads without confirming leadership, so a leader that was paused returns stale data.
    ReadWithoutQuorum,
    /// Lets a delayed snapshot overwrite newer state.
    InstallStaleSnapshot,
}

//! What a move or a resharding reports, and its failpoints.

use std::ops::ControlFlow;
use std::time::Duration;

/// Deliberate faults, used to show that a test or drill detects them.
#[derive(Debug, Clone, Copy, Default)]
pub struct MoveFailpoints {
    /// Drop the last changes at the switchover.
    pub leave_changes: bool,
}

/// The progress of one shard.
#[derive(Debug, Clone, Copy)]
pub struct Progress<'a> {
    /// The shard's name: `links-0`.
    pub shard: &'a str,
    /// The current phase.
    pub phase: Phase,
    /// Rows done in this phase.
    pub rows: u64,
    /// Total rows, as last counted.
    pub of: u64,
}

/// The phase of a shard's move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Rows are being copied.
    Copying,
    /// Both sides are being compared.
    Comparing,
    /// Only recent changes remain, and writers are about to be blocked for them.
    Switching,
    /// The shard has moved, and changes are streamed back to its SQLite file.
    Streaming,
}

/// The result of moving one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveReport {
    /// The shard's name.
    pub shard: String,
    /// Rows copied and compared; 0 if an earlier attempt had moved the shard.
    pub rows: u64,
    /// How long writers were blocked.
    pub pause: Duration,
}

/// Receives progress reports, and can stop the move.
pub(super) type OnProgress<'t> = dyn FnMut(&Progress<'_>) -> ControlFlow<()> + 't;

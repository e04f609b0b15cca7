//! Batched ReadIndex for linearizable reads (Ongaro's dissertation, 6.4).
//!
//! A leader that was partitioned or paused may have been deposed without knowing it. Before it serves a read,
//! a majority must acknowledge a message sent *after* the read arrived. One such round confirms all reads
//! that arrived before it started, while later reads queue for the next round, so a thousand reads cost as
//! much as one.

use std::collections::VecDeque;

/// Reads waiting for the leader to confirm its leadership.
#[derive(Debug, Clone, Default)]
pub(super) struct ReadIndexQueue {
    /// The latest round started.
    round: u64,
    /// The commit index when it started.
    index: u64,
    /// Request ids in that round.
    in_flight: Vec<u64>,
    /// Request ids waiting for the next round.
    queued: VecDeque<u64>,
}

impl ReadIndexQueue {
    pub(super) fn push(&mut self, request_id: u64) {
        self.queued.push_back(request_id);
    }

    /// Starts a round if reads are queued and no round is in flight.
    pub(super) fn start_round(&mut self, commit_index: u64) {
        if self.in_flight.is_empty() && !self.queued.is_empty() {
            self.round += 1;
            self.index = commit_index;
            self.in_flight.extend(self.queued.drain(..));
        }
    }

    /// The round to put in outgoing messages.
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Returns the reads that are confirmed once a majority has acknowledged `round`.
    pub(super) fn confirm(&mut self, round: u64) -> impl Iterator<Item = (u64, Option<u64>)> + '_ {
        let index = self.index;
        let done = if round >= self.round { std::mem::take(&mut self.in_flight) } else { Vec::new() };
        done.into_iter().map(move |request_id| (request_id, Some(index)))
    }

    /// Fails all reads after leadership is lost.
    pub(super) fn fail_all(self) -> impl Iterator<Item = (u64, Option<u64>)> {
        self.in_flight.into_iter().chain(self.queued).map(|request_id| (request_id, None))
    }
}

//! Resolves the race between the writer starting a job and its caller cancelling it: exactly one of them
//! wins.
//!
//! Callers enforce their own deadlines, because a writer blocked on a disk or server cannot. At the deadline
//! the caller must know whether the batch will never commit or its outcome is unknown.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

const WAITING: u8 = 0;
const STARTED: u8 = 1;
const CANCELLED: u8 = 2;

/// Shared by a job and its caller.
#[derive(Clone)]
pub(crate) struct JobState(Arc<AtomicU8>);

impl JobState {
    pub(crate) fn new() -> JobState {
        JobState(Arc::new(AtomicU8::new(WAITING)))
    }

    /// Marks the job as part of a transaction. Returns false if it was cancelled.
    pub(crate) fn begin(&self) -> bool {
        self.transition(WAITING, STARTED)
    }

    /// Marks the job as waiting again, after its transaction was aborted.
    pub(crate) fn requeue(&self) {
        self.transition(STARTED, WAITING);
    }

    /// Cancels the job permanently. Returns false while it is in a transaction.
    pub(crate) fn cancel(&self) -> bool {
        self.transition(WAITING, CANCELLED)
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, AcqRel, Acquire).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_and_cancel_exclude_each_other() {
        let state = JobState::new();
        assert!(state.begin() && !state.cancel());
        state.requeue();
        assert!(state.cancel() && !state.begin());
        state.requeue();
        assert!(!state.begin());
    }
}

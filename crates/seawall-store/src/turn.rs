//! Whether a batch was begun or withdrawn: of its writer and its caller, only one gets their way.
//!
//! Callers keep their own time, because a writer that waits for a disk or a server cannot. At the deadline they must know which
//! is true: "not done, and never will be", or "nobody knows".

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

const WAITING: u8 = 0;
const BEGUN: u8 = 1;
const WITHDRAWN: u8 = 2;

/// Shared by a job and its caller.
#[derive(Clone)]
pub(crate) struct Turn(Arc<AtomicU8>);

impl Turn {
    pub(crate) fn new() -> Turn {
        Turn(Arc::new(AtomicU8::new(WAITING)))
    }

    /// The writer takes it into a transaction. False if it was withdrawn.
    pub(crate) fn begin(&self) -> bool {
        self.change(WAITING, BEGUN)
    }

    /// That transaction will never be committed: it waits again.
    pub(crate) fn put_back(&self) {
        self.change(BEGUN, WAITING);
    }

    /// The caller takes it back for good. False while it is in a transaction.
    pub(crate) fn withdraw(&self) -> bool {
        self.change(WAITING, WITHDRAWN)
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, AcqRel, Acquire).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_begun_is_not_withdrawn_and_what_is_withdrawn_is_never_begun() {
        let turn = Turn::new();
        assert!(turn.begin() && !turn.withdraw());
        turn.put_back();
        assert!(turn.withdraw() && !turn.begin());
        turn.put_back();
        assert!(!turn.begin());
    }
}

//! A queue of in-flight calls, ordered by end time.

use std::collections::BinaryHeap;

use crate::Mono;
use crate::heap::Entry;

/// Maximum number of calls in flight. Even at 10 s each, more would mean over 100,000 calls/s to one service.
pub const IN_FLIGHT_MAX: usize = 1_000_000;

/// Error for a trace with more than [`IN_FLIGHT_MAX`] calls in flight at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "more than {IN_FLIGHT_MAX} calls in flight at once; check the latencies, or replay part of the trace"
)]
pub struct TooManyInFlight;

#[derive(Debug)]
pub(super) struct InFlight<T> {
    /// Calls that end at the same time complete in start order.
    heap: BinaryHeap<Entry<Mono, T>>,
    serial: u64,
}

impl<T> InFlight<T> {
    pub(super) fn new() -> InFlight<T> {
        InFlight { heap: BinaryHeap::new(), serial: 0 }
    }

    pub(super) fn push(&mut self, ends_at: Mono, call: T) -> Result<(), TooManyInFlight> {
        if self.heap.len() == IN_FLIGHT_MAX {
            return Err(TooManyInFlight);
        }
        self.serial += 1;
        self.heap.push(Entry { at: ends_at, serial: self.serial, value: call });
        Ok(())
    }

    /// Removes the next call that ends by `now` (any time if `None`) and returns it with its end time.
    pub(super) fn pop_ended(&mut self, now: Option<Mono>) -> Option<(Mono, T)> {
        let next = self.heap.peek()?;
        if now.is_some_and(|now| next.at > now) {
            return None;
        }
        self.heap.pop().map(|end| (end.at, end.value))
    }

    /// Drops the calls that end by `now`.
    pub(super) fn drop_ended(&mut self, now: Mono) {
        while self.pop_ended(Some(now)).is_some() {}
    }

    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}

#[doc(hidden)]
#[deprecated = "use `TooManyInFlight`"]
pub use self::TooManyInFlight as Crowded;

//! A queue of in-flight calls, ordered by end time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::Mono;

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
    heap: BinaryHeap<Reverse<Completion<T>>>,
    next_order: u64,
}

#[derive(Debug)]
struct Completion<T> {
    at: Mono,
    /// Calls that end at the same time complete in start order.
    order: u64,
    call: T,
}

impl<T> InFlight<T> {
    pub(super) fn new() -> InFlight<T> {
        InFlight { heap: BinaryHeap::new(), next_order: 0 }
    }

    pub(super) fn push(&mut self, ends_at: Mono, call: T) -> Result<(), TooManyInFlight> {
        if self.heap.len() == IN_FLIGHT_MAX {
            return Err(TooManyInFlight);
        }
        self.next_order += 1;
        self.heap.push(Reverse(Completion { at: ends_at, order: self.next_order, call }));
        Ok(())
    }

    /// Removes the next call that ends by `now` (any time if `None`) and returns it with its end time.
    pub(super) fn pop_ended(&mut self, now: Option<Mono>) -> Option<(Mono, T)> {
        let next = self.heap.peek()?;
        if now.is_some_and(|now| next.0.at > now) {
            return None;
        }
        self.heap.pop().map(|Reverse(end)| (end.at, end.call))
    }

    /// Drops the calls that end by `now`.
    pub(super) fn drop_ended(&mut self, now: Mono) {
        while self.pop_ended(Some(now)).is_some() {}
    }

    pub(super) fn len(&self) -> usize {
        self.heap.len()
    }
}

impl<T> PartialEq for Completion<T> {
    fn eq(&self, other: &Completion<T>) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for Completion<T> {}

impl<T> PartialOrd for Completion<T> {
    fn partial_cmp(&self, other: &Completion<T>) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Completion<T> {
    fn cmp(&self, other: &Completion<T>) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

#[doc(hidden)]
#[deprecated = "use `TooManyInFlight`"]
pub use self::TooManyInFlight as Crowded;

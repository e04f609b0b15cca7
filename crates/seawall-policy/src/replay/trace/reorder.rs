//! Sorts records by start time in a bounded buffer.
//!
//! A log is written in completion order, so a call that took 10 s appears after all the calls that started
//! and ended in the meantime.

use std::collections::BinaryHeap;

use super::super::Record;
use crate::heap::Entry;

/// Size of the reorder buffer: the balancer's default request timeout (10 s) at 6,500 requests/s.
pub const OUT_OF_ORDER_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct ReorderBuffer {
    heap: BinaryHeap<Entry<i64, Record>>,
    /// Ties keep the order of the lines.
    lines: u64,
    /// Start time of the last record released, in microseconds.
    latest: Option<i64>,
}

impl ReorderBuffer {
    /// Buffers a record and releases the earliest one if the buffer is full. If the record starts before one
    /// already released, the error is the difference in microseconds.
    pub(super) fn push(&mut self, us: i64, record: Record) -> Result<Option<(i64, Record)>, i64> {
        if let Some(latest) = self.latest.filter(|latest| us < *latest) {
            return Err(latest - us);
        }
        self.lines += 1;
        self.heap.push(Entry { at: us, serial: self.lines, value: record });
        Ok(if self.heap.len() > OUT_OF_ORDER_MAX { self.pop() } else { None })
    }

    /// Releases the earliest buffered record.
    pub(super) fn pop(&mut self) -> Option<(i64, Record)> {
        let first = self.heap.pop()?;
        self.latest = Some(first.at);
        Some((first.at, first.value))
    }
}

//! A ring buffer of recent entries, shared by all connections.
//!
//! A connection has no queue, only a position in the ring. A slow consumer falls behind the tail and is asked
//! to reconnect, which costs a resume from the journal but no memory. The entry limit bounds the time of one
//! read, and the byte limit bounds memory when payloads are large.
//!
//! The default limits match: a small event (typing or presence, about 300 bytes) counts about
//! 1 KiB with its encodings, so 65,536 of them make 64 MiB. At 800 messages/s of 900 bytes, each counted four
//! times, the ring covers 20 seconds: longer than a stalled connection is worth waiting for.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::cursor::SessionCursor;
use super::frame::Slot;
use super::topic::{Topic, TopicSlot};

/// The newest entries, in order. One writer and any number of readers, which hold the lock only to compare
/// topics and copy pointers.
#[derive(Debug)]
pub struct Ring {
    entries_max: usize,
    bytes_max: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    slots: VecDeque<TopicSlot>,
    bytes: usize,
    head: u64,
}

impl Inner {
    /// The LSN just before the oldest entry.
    fn tail(&self) -> u64 {
        self.head - self.slots.len() as u64
    }

    /// The index of the entry after `lsn`, or the length if there is none yet.
    fn index_after(&self, lsn: u64) -> Result<usize, Lagged> {
        let index = lsn.checked_sub(self.tail()).and_then(|n| usize::try_from(n).ok()).ok_or(Lagged)?;
        Ok(index.min(self.slots.len()))
    }
}

/// The reader's position has been evicted from the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("reader lagged behind the ring")]
pub struct Lagged;

impl Ring {
    /// Creates an empty ring whose first entry will be `lsn + 1`.
    #[must_use]
    pub fn new(lsn: u64, entries_max: usize, bytes_max: usize) -> Ring {
        let inner = Inner { slots: VecDeque::new(), bytes: 0, head: lsn };
        Ring { entries_max, bytes_max, inner: Mutex::new(inner) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Appends consecutive numbered entries and evicts the oldest. The newest entry is kept regardless of its
    /// size.
    pub fn push(&self, slots: impl IntoIterator<Item = Arc<Slot>>) {
        let mut evicted = Vec::new();
        let mut inner = self.lock();
        for slot in slots {
            assert_eq!(slot.entry().lsn, inner.head + 1, "the ring takes only numbered entries, in order");
            inner.head += 1;
            inner.bytes += slot.cost();
            inner.slots.push_back(slot.into());
            while inner.slots.len() > 1
                && (inner.slots.len() > self.entries_max || inner.bytes > self.bytes_max)
            {
                let oldest = inner.slots.pop_front();
                inner.bytes -= oldest.as_ref().map_or(0, |oldest| oldest.slot.cost());
                evicted.extend(oldest);
            }
        }
        // Free evicted entries outside the lock.
        drop(inner);
        drop(evicted);
    }

    /// The newest entry's LSN.
    #[must_use]
    pub fn head(&self) -> u64 {
        self.lock().head
    }

    /// The lowest LSN that a reader can still continue from.
    #[must_use]
    pub fn tail(&self) -> u64 {
        self.lock().tail()
    }

    /// Returns up to `max` entries after `lsn`. The batch is empty at the head.
    ///
    /// # Errors
    /// Some of the entries have been evicted.
    pub fn after(&self, lsn: u64, max: usize) -> Result<Batch, Lagged> {
        let inner = self.lock();
        let from = inner.index_after(lsn)?;
        let to = from.saturating_add(max).min(inner.slots.len());
        let after = inner.tail() + from as u64;
        Ok(Batch::new(after, inner.slots.range(from..to).map(|entry| entry.slot.clone()).collect()))
    }

    /// Returns up to `max` of the next entries that may affect `cursor`, which the caller steps through. They end at a
    /// change of its view, on which the choice of later entries depends. If there are none, moves the cursor to the head.
    pub(super) fn next_for(&self, cursor: &mut SessionCursor, max: usize) -> Result<Vec<Arc<Slot>>, Lagged> {
        let (inner, mut found) = (self.lock(), Vec::new());
        let entries = inner.slots.range(inner.index_after(cursor.lsn)?..);
        for entry in entries.filter(|entry| entry.topic.may_affect(cursor)).take(max) {
            found.push(entry.slot.clone());
            if matches!(entry.topic, Topic::View(_)) {
                break;
            }
        }
        if found.is_empty() {
            cursor.skip_to(inner.head);
        }
        Ok(found)
    }
}

/// A range of consecutive entries that stays valid after the ring evicts them.
#[derive(Debug, Clone)]
pub struct Batch {
    after: u64,
    slots: Box<[Arc<Slot>]>,
}

impl Batch {
    /// Wraps consecutive entries that start at LSN `after + 1`, from the ring or a journal.
    #[must_use]
    pub fn new(after: u64, slots: Box<[Arc<Slot>]>) -> Batch {
        debug_assert!(
            (after + 1..).zip(&slots).all(|(lsn, slot)| slot.entry().lsn == lsn),
            "a batch has no gaps"
        );
        Batch { after, slots }
    }

    /// The LSN of its last entry.
    #[must_use]
    pub fn head(&self) -> u64 {
        self.after + self.slots.len() as u64
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the entries after `lsn`, or `None` if the batch starts later.
    #[must_use]
    pub fn after(&self, lsn: u64) -> Option<&[Arc<Slot>]> {
        let from = usize::try_from(lsn.checked_sub(self.after)?).ok()?;
        Some(self.slots.get(from..).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;

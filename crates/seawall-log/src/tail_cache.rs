//! An in-memory cache of the newest records, which are almost always the ones that followers read.

use std::collections::VecDeque;

use bytes::Bytes;

/// Per-record overhead, so that the byte limit also bounds the number of small records.
const OVERHEAD: usize = 64;

#[derive(Debug, Default)]
pub(super) struct TailCache {
    records: VecDeque<Bytes>,
    bytes: usize,
}

impl TailCache {
    /// Adds a record, and evicts the oldest ones beyond `bytes_max`.
    pub(super) fn push(&mut self, record: Bytes, bytes_max: usize) {
        self.bytes += record.len() + OVERHEAD;
        self.records.push_back(record);
        while self.bytes > bytes_max
            && let Some(oldest) = self.records.pop_front()
        {
            self.bytes -= oldest.len() + OVERHEAD;
        }
    }

    /// Removes the `count` newest records.
    pub(super) fn cut(&mut self, count: u64) {
        for _ in 0..count {
            let Some(newest) = self.records.pop_back() else { return };
            self.bytes -= newest.len() + OVERHEAD;
        }
    }

    /// Evicts all but the `count` newest records.
    pub(super) fn keep_newest(&mut self, count: u64) {
        let excess = (self.records.len() as u64).saturating_sub(count) as usize;
        self.bytes -= self.records.drain(..excess).map(|record| record.len() + OVERHEAD).sum::<usize>();
    }

    /// Reads from the `back`-th newest record on, if it is cached: at least one record, then as many as the
    /// limits allow.
    pub(super) fn read(&self, back: u64, records_max: usize, bytes_max: usize) -> Option<Vec<Bytes>> {
        let skipped = (self.records.len() as u64).checked_sub(back)?;
        let mut bytes = 0;
        let fits = |(i, record): &(usize, &Bytes)| {
            bytes += record.len();
            *i == 0 || bytes <= bytes_max
        };
        let records = self.records.range(skipped as usize..).take(records_max.max(1)).enumerate();
        Some(records.take_while(fits).map(|(_, record)| record.clone()).collect())
    }
}

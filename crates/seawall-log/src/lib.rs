//! A segmented write-ahead log of consecutively numbered records, durable after [`Log::sync`].
//!
//! Designed for a Raft log but independent of Raft: one thread owns it, calls block, and it uses no clock.
//!
//! ## On-disk format
//!
//! ```text
//! 00000000000000000007.log
//! ┌──────────────────────────────────────────────────────────────────────────────┐
//! │ header, 32 bytes: magic · format · reset? · sequence 7 · first record · CRC  │
//! ├──────────────────────────────────────────────────────────────────────────────┤
//! │ record: CRC · "rec\n" · length · body CRC · index · synced    │ body, padded │
//! │ record: …                                                     │ to 32 bytes  │
//! └──────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! - **first record**, **sequence**: files are append-only, so stale data cannot reappear. Truncating the
//!   tail starts a new segment at the cut; once its name is durable, older files' records from that index on
//!   are ignored. Every recovery ends with the same step.
//! - **reset**: all older files are ignored ([`Log::reset`]).
//! - **synced**: each record stores the index up to which the log was durable when it was written. A missing
//!   record below that index is data loss; one above it was never acknowledged.
//! - **CRCs** are CRC32C, which runs at memory speed and detects any three flipped bits at every allowed
//!   record size (zip's CRC32 only up to 11 KB). A record header's CRC also covers its file and offset, so a
//!   stale or misplaced sector is not mistaken for a record.
//! - **32 bytes** divide a sector, so a header is written atomically.
//! - Bodies are XOR-masked, so that **zeros mean "never written"**.
//!
//! ## Torn write or corruption?
//!
//! Both appear as a bad checksum at the end of the log, but they must not be confused. A torn write is
//! truncated. A corrupt record may have been acknowledged, and a node that forgets it can undo what the
//! cluster committed. A crash omits whole sectors, which read as zeros or lie past the end of the file. A bad
//! record therefore counts as a torn write only if it is in the newest segment, lacks a sector, and no record
//! marks it as durable. Otherwise opening fails with the file, offset and record index.
//!
//! ## Why opening writes
//!
//! Records after the last known sync remain readable after a kill, and even after a failed sync: Linux keeps
//! such pages but marks them clean, so the next sync succeeds without writing them. The only fix is to
//! rewrite them. [`Log::open`] copies them into a new segment, so everything it exposes is durable.
//!
//! ## Limits
//!
//! The log cannot distinguish a file whose tail the disk lost *after* a sync from one that was never that
//! long; other Raft members can. It has no compression, encryption or redundancy. The only compaction is
//! [`Log::cut_before`], in whole segments.

#![warn(missing_docs)]

pub mod atomic_file;
mod compat;
pub mod disk;
mod error;
pub mod limits;
mod recovery;
mod segment;
mod segments;
mod tail_cache;

use std::io;

use bytes::Bytes;

pub use disk::{Directory, Disk, MemoryDisk};
pub use error::{Damaged, Error, OpenError};
#[doc(hidden)]
pub use segment::peek_record;

use disk::File;
use segment::UNIT;
use segments::Segments;
use tail_cache::TailCache;

/// Log settings.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Size at which a segment rolls over, at most [`limits::SEGMENT_BYTES_MAX`]. Small segments free space
    /// sooner after a snapshot, but starting one takes three syncs.
    pub segment_bytes: u64,
    /// Bytes of the newest records kept in memory.
    pub newest_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { segment_bytes: 64 << 20, newest_bytes_max: limits::NEWEST_BYTES_MAX }
    }
}

/// An open log. It holds the records from [`first`](Log::first) to before [`next`](Log::next).
#[derive(Debug)]
pub struct Log<D: Disk> {
    segments: Segments<D>,
    /// The newest segment's file.
    file: D::File,
    options: Options,
    newest: TailCache,
    /// Records below this index are durable.
    synced: u64,
    /// A write or sync failed, so the state on disk is unknown.
    is_closed: bool,
}

/// Encoded records, with their boundaries and bodies for the in-memory index and cache.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    bounds: Vec<u32>,
    records: Vec<Bytes>,
}

impl<D: Disk> Log<D> {
    /// Opens and verifies the log, or creates one whose first index is 1. On return all records are durable,
    /// even those whose sync failed or never ran.
    pub fn open(disk: D, options: Options) -> Result<Log<D>, OpenError> {
        let segments = recovery::recover(disk)?;
        let file = segments.open_newest();
        let file = file.map_err(|source| OpenError::Disk { path: segments.disk.path(""), source })?;
        let synced = segments.next();
        Ok(Log { segments, file, options, newest: TailCache::default(), synced, is_closed: false })
    }

    /// The index of the oldest record, or of the next record if the log is empty.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.segments.first()
    }

    /// The index the next record will have.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.segments.next()
    }

    /// Records below this index are durable.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Bytes the log takes on the disk.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.bytes()
    }

    /// Adds records in one write. They can be read at once, and are durable after the next [`Log::sync`].
    pub fn append<R: AsRef<[u8]>>(&mut self, records: impl IntoIterator<Item = R>) -> Result<(), Error> {
        self.ensure_open()?;
        if self.segments.newest().end() >= self.options.segment_bytes.min(limits::SEGMENT_BYTES_MAX) {
            self.sync()?;
            self.start_segment(self.next())?;
        }
        let batch = self.encode(records)?;
        if batch.records.is_empty() {
            return Ok(());
        }
        let written = self.file.write_at(&batch.bytes, self.segments.newest().end());
        self.close_on_error(written)?;
        self.segments.extend(&batch.bounds);
        for record in batch.records {
            self.newest.push(record, self.options.newest_bytes_max);
        }
        Ok(())
    }

    fn encode<R: AsRef<[u8]>>(&self, records: impl IntoIterator<Item = R>) -> Result<Batch, Error> {
        let newest = self.segments.newest();
        let (sequence, end) = (newest.header.sequence, newest.end());
        let mut batch = Batch::default();
        for (index, record) in (self.next()..).zip(records) {
            let record = record.as_ref();
            if record.len() > limits::RECORD_BYTES_MAX {
                return Err(Error::RecordTooLarge { bytes: record.len() });
            }
            segment::encode_record(&mut batch.bytes, end, sequence, index, self.synced, record);
            if batch.bytes.len() > limits::APPEND_BYTES_MAX {
                return Err(Error::AppendTooLarge);
            }
            batch.bounds.push(((end + batch.bytes.len() as u64) / UNIT as u64) as u32);
            batch.records.push(Bytes::copy_from_slice(record));
        }
        Ok(batch)
    }

    /// Makes all records durable, in one sync however many they are.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.ensure_open()?;
        if self.synced < self.next() {
            let synced = self.file.sync();
            self.close_on_error(synced)?;
            self.synced = self.next();
        }
        Ok(())
    }

    /// Reads records starting at `from`: none if `from` is at or past [`Log::next`], otherwise at least one.
    /// Further records are bounded by `records_max` and `bytes_max`. Often returns fewer than the limits
    /// allow; call again for more.
    pub fn read(&self, from: u64, records_max: usize, bytes_max: usize) -> Result<Vec<Bytes>, Error> {
        self.ensure_open()?;
        if from < self.first() {
            return Err(Error::Gone { first: self.first() });
        }
        let Some(back) = self.next().checked_sub(from).filter(|back| *back > 0) else {
            return Ok(Vec::new());
        };
        if let Some(records) = self.newest.read(back, records_max, bytes_max) {
            return Ok(records);
        }
        let segment = self.segments.of(from);
        let path = self.segments.disk.path(&segment.name());
        match segment.read(&self.segments.disk, from, records_max, bytes_max) {
            Ok(Ok(records)) => Ok(records),
            Ok(Err(damage)) => Err(Damaged { path, offset: damage.offset, index: damage.index }.into()),
            Err(source) => Err(Error::Disk { path, source }),
        }
    }

    /// Durably removes all records after `last`, before any new record can reuse their indexes.
    pub fn cut_after(&mut self, last: u64) -> Result<(), Error> {
        self.ensure_open()?;
        let next = last.saturating_add(1);
        if next < self.first() {
            return Err(Error::Gone { first: self.first() });
        }
        if next >= self.next() {
            return Ok(());
        }
        // The remaining records must be durable before a newer segment builds on them.
        self.sync()?;
        self.newest.cut(self.next() - next);
        self.start_segment(next)
    }

    /// Removes segments that hold only records before `first`, once a snapshot covers them. The newest
    /// segment is always kept.
    pub fn cut_before(&mut self, first: u64) -> Result<(), Error> {
        self.ensure_open()?;
        loop {
            let removed = self.segments.remove_oldest_before(first);
            if !self.close_on_error(removed)? {
                self.newest.keep_newest(self.next() - self.first());
                return Ok(());
            }
        }
    }

    /// Removes all records and continues at `next`, after a snapshot was installed. A crash leaves either the
    /// old or the new log.
    pub fn reset(&mut self, next: u64) -> Result<(), Error> {
        self.ensure_open()?;
        let result = self.segments.reset(next);
        self.newest = TailCache::default();
        self.switch_to_new_segment(result)
    }

    fn start_segment(&mut self, first: u64) -> Result<(), Error> {
        let result = self.segments.begin(first, &[]);
        self.switch_to_new_segment(result)
    }

    fn switch_to_new_segment(&mut self, result: io::Result<()>) -> Result<(), Error> {
        let file = result.and_then(|()| self.segments.open_newest());
        self.file = self.close_on_error(file)?;
        self.synced = self.next();
        Ok(())
    }

    fn ensure_open(&self) -> Result<(), Error> {
        if self.is_closed { Err(Error::Closed) } else { Ok(()) }
    }

    /// Closes the log on any write error.
    fn close_on_error<T>(&mut self, result: io::Result<T>) -> Result<T, Error> {
        self.is_closed |= result.is_err();
        result.map_err(|source| Error::Disk {
            path: self.segments.disk.path(&self.segments.newest().name()),
            source,
        })
    }
}

#[doc(hidden)]
#[deprecated = "use `atomic_file`"]
pub use self::atomic_file as whole;

#[allow(deprecated, reason = "re-exports the deprecated names")]
pub use disk::{Folder, Memory};

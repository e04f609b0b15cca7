//! The in-memory index of a log's segments, and the two operations on it: starting a new segment and removing
//! the oldest.

use std::io;

use bytes::Bytes;

use super::disk::{Disk, File, create_atomically};
use super::segment::{self, Damage, SegmentHeader, UNIT};

/// A segment's temporary name until its initial contents are durable.
const TEMP_NAME: &str = "log.new";

/// One segment file.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    /// The start of each record and the end of the last, in multiples of [`UNIT`]. Costs 4 bytes of memory
    /// per record.
    pub(super) bounds: Vec<u32>,
    /// The file size. Bytes after the last record are ignored.
    pub(super) bytes: u64,
}

impl Segment {
    /// The index after its last record.
    pub(super) fn next(&self) -> u64 {
        self.header.first + (self.bounds.len() as u64 - 1)
    }

    /// Where its last record ends.
    pub(super) fn end(&self) -> u64 {
        self.offset(self.next())
    }

    pub(super) fn name(&self) -> String {
        name(self.header.sequence)
    }

    /// Where a record begins.
    fn offset(&self, index: u64) -> u64 {
        u64::from(self.bounds[(index - self.header.first) as usize]) * UNIT as u64
    }

    /// Reads at least one record from disk, then as many as the limits allow.
    pub(super) fn read<D: Disk>(
        &self,
        disk: &D,
        from: u64,
        records_max: usize,
        bytes_max: usize,
    ) -> io::Result<Result<Vec<Bytes>, Damage>> {
        let begin = self.offset(from);
        let last = self.next().min(from.saturating_add(records_max as u64));
        let fits = |until: &u64| self.offset(*until) - begin <= bytes_max as u64;
        let until = (from + 2..=last).take_while(fits).last().unwrap_or(from + 1);
        let mut bytes = vec![0; (self.offset(until) - begin) as usize];
        disk.open(&self.name())?.read_at(&mut bytes, begin)?;
        Ok(segment::records(bytes, self.header.sequence, begin, from))
    }
}

pub(super) fn name(sequence: u64) -> String {
    format!("{sequence:020}.log")
}

/// Parses a segment's file name. Returns `None` for other files.
pub(super) fn sequence(file: &str) -> Option<u64> {
    let sequence = file.strip_suffix(".log")?.parse().ok()?;
    (name(sequence) == file).then_some(sequence)
}

/// All segments of a log; never empty.
#[derive(Debug)]
pub(super) struct Segments<D> {
    pub(super) disk: D,
    older: Vec<Segment>,
    newest: Segment,
}

impl<D: Disk> Segments<D> {
    /// Takes the segments found on disk, oldest first, or creates an empty log if there are none.
    pub(super) fn new(disk: D, mut found: Vec<Segment>, first: u64) -> io::Result<Segments<D>> {
        let newest = match found.pop() {
            Some(newest) => newest,
            None => publish_segment(&disk, SegmentHeader { sequence: 1, first, is_reset: true }, &[])?,
        };
        Ok(Segments { disk, older: found, newest })
    }

    pub(super) fn newest(&self) -> &Segment {
        &self.newest
    }

    pub(super) fn open_newest(&self) -> io::Result<D::File> {
        self.disk.open(&self.newest.name())
    }

    pub(super) fn first(&self) -> u64 {
        self.older.first().unwrap_or(&self.newest).header.first
    }

    pub(super) fn next(&self) -> u64 {
        self.newest.next()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.older.iter().chain([&self.newest]).map(|segment| segment.bytes).sum()
    }

    /// The segment that contains record `index`.
    pub(super) fn of(&self, index: u64) -> &Segment {
        let newer = self.older.partition_point(|segment| segment.next() <= index);
        self.older.get(newer).unwrap_or(&self.newest)
    }

    /// Registers records appended to the newest segment; `bounds` has the end of each.
    pub(super) fn extend(&mut self, bounds: &[u32]) {
        self.newest.bounds.extend(bounds);
        self.newest.bytes = self.newest.end();
    }

    /// Starts a segment with `records`, beginning at index `first`. Once its name is durable, older segments
    /// are ignored from that index on, and those left without records are removed.
    pub(super) fn begin(&mut self, first: u64, records: &[Bytes]) -> io::Result<()> {
        let is_reset = first <= self.first();
        self.replace(SegmentHeader { sequence: self.newest.header.sequence + 1, first, is_reset }, records)
    }

    /// Starts an empty segment that supersedes all others, and removes them.
    pub(super) fn reset(&mut self, first: u64) -> io::Result<()> {
        let sequence = self.newest.header.sequence + 1;
        self.replace(SegmentHeader { sequence, first, is_reset: true }, &[])
    }

    fn replace(&mut self, header: SegmentHeader, records: &[Bytes]) -> io::Result<()> {
        let newest = publish_segment(&self.disk, header, records)?;
        self.older.push(std::mem::replace(&mut self.newest, newest));
        let is_replaced = |segment: &Segment| header.is_reset || header.first <= segment.header.first;
        let obsolete: Vec<_> = self.older.extract_if(.., |segment| is_replaced(segment)).collect();
        if let Some(last) = self.older.last_mut() {
            last.bounds.truncate((header.first - last.header.first) as usize + 1);
        }
        remove(&self.disk, obsolete.iter().map(Segment::name))
    }

    /// Removes the oldest segment if it has only records before `first` and is not the only one. Syncs after
    /// each removal, because a gap between segments would look like data loss.
    pub(super) fn remove_oldest_before(&mut self, first: u64) -> io::Result<bool> {
        if self.older.first().is_none_or(|oldest| oldest.next() > first) {
            return Ok(false);
        }
        let oldest = self.older.remove(0);
        remove(&self.disk, [oldest.name()])?;
        Ok(true)
    }
}

fn publish_segment<D: Disk>(disk: &D, header: SegmentHeader, records: &[Bytes]) -> io::Result<Segment> {
    // All these records are durable by the time the file has its name: the rename follows the sync.
    let synced = header.first + records.len() as u64;
    let mut bytes = header.encode().to_vec();
    let mut bounds = vec![1];
    for (index, record) in (header.first..).zip(records) {
        segment::encode_record(&mut bytes, 0, header.sequence, index, synced, record);
        bounds.push((bytes.len() / UNIT) as u32);
    }
    create_atomically(disk, TEMP_NAME, &name(header.sequence), |file| file.write_at(&bytes, 0))?;
    Ok(Segment { header, bounds, bytes: bytes.len() as u64 })
}

/// Removes files durably. Until the sync, a crash may bring any of them back.
pub(super) fn remove<D: Disk>(disk: &D, names: impl IntoIterator<Item = String>) -> io::Result<()> {
    let mut count = 0;
    for name in names {
        disk.remove(&name)?;
        count += 1;
    }
    if count > 0 { disk.sync() } else { Ok(()) }
}

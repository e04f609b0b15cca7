//! Crash recovery: determines which segments are live and where they end, and makes their contents durable.
//! The [`log`](super) module explains why this requires writing.

use std::io;

use bytes::Bytes;

use super::disk::{Disk, File};
use super::error::{Damaged, OpenError};
use super::segment::{self, Contents, FORMAT, HeaderError, SegmentHeader, UNIT};
use super::segments::{Segment, Segments, name, remove, sequence};
use crate::limits;

/// The first index of a new log, so that 0 can mean "no record".
const FIRST_INDEX: u64 = 1;

/// Upper bound on a segment's size.
const FILE_BYTES_MAX: u64 = limits::SEGMENT_BYTES_MAX + limits::APPEND_BYTES_MAX as u64;

/// Recovers the log's segments. All their records are durable on return.
pub(super) fn recover<D: Disk>(disk: D) -> Result<Segments<D>, OpenError> {
    let dir = disk.path("");
    let disk_error = |source| OpenError::Disk { path: dir.clone(), source };
    // A rename just before a kill is visible, but could still be lost to a power failure.
    disk.sync().map_err(disk_error)?;
    let (live, obsolete) = partition_live(read_headers(&disk)?);
    let (mut found, mut unsynced_from) = (Vec::new(), None);
    for (i, header) in live.iter().enumerate() {
        let until = live.get(i + 1).map(|newer| newer.first);
        let (bytes, contents) = read(&disk, header, until)?;
        found.push(Segment { header: *header, bounds: contents.bounds, bytes });
        unsynced_from = contents.unsynced_from;
    }
    remove(&disk, obsolete.iter().map(|header| name(header.sequence))).map_err(disk_error)?;
    let mut segments = Segments::new(disk, found, FIRST_INDEX).map_err(disk_error)?;
    if let Some(synced) = unsynced_from {
        let records = unsynced(&segments, synced)?;
        // Users' log filters name this target.
        tracing::info!(
            target: "seawall_store::log::recovery",
            log = %dir.display(),
            synced,
            records = records.len(),
            "rewriting records that were not confirmed by a sync"
        );
        segments.begin(synced, &records).map_err(disk_error)?;
    }
    Ok(segments)
}

fn unsynced<D: Disk>(segments: &Segments<D>, synced: u64) -> Result<Vec<Bytes>, OpenError> {
    let newest = segments.newest();
    if synced == newest.next() {
        return Ok(Vec::new());
    }
    let path = segments.disk.path(&newest.name());
    match newest.read(&segments.disk, synced, usize::MAX, usize::MAX) {
        Ok(Ok(records)) => Ok(records),
        Ok(Err(damage)) => Err(Damaged { path, offset: damage.offset, index: damage.index }.into()),
        Err(source) => Err(OpenError::Disk { path, source }),
    }
}

/// Reads the headers of all segments.
fn read_headers<D: Disk>(disk: &D) -> Result<Vec<SegmentHeader>, OpenError> {
    let names = disk.list().map_err(|source| OpenError::Disk { path: disk.path(""), source })?;
    let mut headers = Vec::new();
    for name in names {
        let Some(sequence) = sequence(&name) else { continue };
        let path = disk.path(&name);
        let found = match read_header(disk, &name) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(HeaderError::Damaged),
            Err(source) => return Err(OpenError::Disk { path, source }),
        };
        match found {
            Ok(header) if header.sequence == sequence => headers.push(header),
            Ok(_) | Err(HeaderError::Damaged) => return Err(OpenError::Unreadable { path }),
            Err(HeaderError::TooNew(found)) => return Err(OpenError::TooNew { path, found, known: FORMAT }),
        }
    }
    Ok(headers)
}

fn read_header<D: Disk>(disk: &D, name: &str) -> io::Result<Result<SegmentHeader, HeaderError>> {
    let mut bytes = [0; UNIT];
    disk.open(name)?.read_at(&mut bytes, 0)?;
    Ok(SegmentHeader::decode(&bytes))
}

/// Splits segments into live ones, oldest first, and obsolete ones that a crash left behind.
fn partition_live(mut headers: Vec<SegmentHeader>) -> (Vec<SegmentHeader>, Vec<SegmentHeader>) {
    headers.sort_unstable_by_key(|header| header.sequence);
    let (mut live, mut obsolete): (Vec<SegmentHeader>, Vec<SegmentHeader>) = Default::default();
    let mut is_complete = false;
    for header in headers.into_iter().rev() {
        let is_replaced = live.last().is_some_and(|newer| newer.first <= header.first);
        let side = if is_complete || is_replaced { &mut obsolete } else { &mut live };
        side.push(header);
        is_complete |= header.is_reset;
    }
    live.reverse();
    (live, obsolete)
}

/// Returns a segment's file size and contents.
fn read<D: Disk>(disk: &D, header: &SegmentHeader, until: Option<u64>) -> Result<(u64, Contents), OpenError> {
    let name = name(header.sequence);
    let path = disk.path(&name);
    let bytes = match load(disk, &name) {
        Ok(bytes) => bytes,
        Err(source) => return Err(OpenError::Disk { path, source }),
    };
    match segment::read(&bytes, header, until) {
        Ok(contents) => Ok((bytes.len() as u64, contents)),
        Err(damage) => Err(Damaged { path, offset: damage.offset, index: damage.index }.into()),
    }
}

fn load<D: Disk>(disk: &D, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let size = file.size()?;
    if size > FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "file exceeds the maximum segment size"));
    }
    let mut bytes = vec![0; size as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

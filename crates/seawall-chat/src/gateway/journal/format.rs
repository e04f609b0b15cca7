//! The on-disk format of segments and records.
//!
//! ```text
//! segment: "SWCHAT-J" | version: u32 le | header | record*
//! record:  len: u32 le | crc of the payload: u32 le | crc of the preceding eight bytes: u32 le | payload
//! payload: (len: varint | entry)*
//! ```
//! A record holds one batch, which is read entirely or not at all.
//!
//! The length has its own checksum. Otherwise a corrupt length in the middle would look like a torn last
//! record, and everything after it would be lost silently.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use seawall_net::varint;
use seawall_store::Position;

use super::super::entry::Entry;
use super::super::wire::{DecodeError, Decoder, put_positions, put_text};
use super::JournalError;

/// The format this build writes, and the newest it reads.
pub const VERSION: u32 = 1;
/// Maximum record size. Far above a typical batch (a few hundred events of a few kilobytes), yet small enough
/// for memory.
pub const RECORD_MAX: usize = 64 << 20;

pub(super) const MAGIC: [u8; 8] = *b"SWCHAT-J";
/// Magic number and version.
pub(super) const PREAMBLE_LEN: usize = 12;
pub(super) const RECORD_HEADER_LEN: usize = 12;

const EXTENSION: &str = "journal";
pub(super) const LOCK: &str = "lock";

/// The first record of a segment.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SegmentHeader {
    /// The id of the gateway that wrote it.
    pub(super) gateway: String,
    /// The kernel's boot id at the time.
    pub(super) boot_id: String,
    pub(super) index: u64,
    /// The LSN of the last numbered entry before this segment.
    pub(super) after: u64,
    /// The change stream positions that the earlier segments cover.
    pub(super) positions: Box<[Position]>,
    /// The history that each shard's positions refer to; empty if all are 0. It is then left out, so that builds
    /// without this field can read the journal.
    pub(super) histories: Box<[u64]>,
}

impl SegmentHeader {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_text(out, &self.gateway);
        put_text(out, &self.boot_id);
        varint::put(out, self.index);
        varint::put(out, self.after);
        put_positions(out, &self.positions);
        self.histories.iter().for_each(|history| varint::put(out, *history));
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<SegmentHeader, DecodeError> {
        let mut decoder = Decoder::new(bytes);
        let mut header = SegmentHeader {
            gateway: text(&decoder.text()?)?,
            boot_id: text(&decoder.text()?)?,
            index: decoder.varint()?,
            after: decoder.varint()?,
            positions: decoder.positions()?,
            histories: Box::default(),
        };
        if decoder.expect_end().is_err() {
            header.histories = header.positions.iter().map(|_| decoder.varint()).collect::<Result<_, _>>()?;
        }
        decoder.expect_end()?;
        Ok(header)
    }
}

fn text(bytes: &[u8]) -> Result<String, DecodeError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError)
}

/// Appends the magic number and version.
pub(super) fn put_preamble(out: &mut Vec<u8>) {
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
}

/// Appends a record whose payload `put` writes. An oversized record leaves `out` unchanged.
pub(super) fn put_record(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) -> Result<(), JournalError> {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_LEN]);
    put(out);
    let len = out.len() - start - RECORD_HEADER_LEN;
    if len > RECORD_MAX {
        out.truncate(start);
        return Err(JournalError::TooLarge { bytes: len });
    }
    let (header, payload) = out[start..].split_at_mut(RECORD_HEADER_LEN);
    let (fields, header_crc) = header.split_at_mut(8);
    let (size, payload_crc) = fields.split_at_mut(4);
    size.copy_from_slice(&(len as u32).to_le_bytes());
    payload_crc.copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
    header_crc.copy_from_slice(&crc32fast::hash(fields).to_le_bytes());
    Ok(())
}

/// Appends a length-prefixed entry to a payload.
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    let start = out.len();
    entry.encode(out);
    let mut len = Vec::with_capacity(5);
    varint::put(&mut len, (out.len() - start) as u64);
    out.splice(start..start, len);
}

pub(super) fn decode_entries(payload: &Bytes) -> Result<Vec<Entry>, DecodeError> {
    let mut decoder = Decoder::new(payload);
    let mut entries = Vec::new();
    while decoder.expect_end().is_err() {
        entries.push(Entry::decode(&decoder.bytes()?)?);
    }
    Ok(entries)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RecordHeader {
    pub(super) len: usize,
    pub(super) crc: u32,
}

impl RecordHeader {
    /// Returns `None` if the header's checksum is wrong or the length exceeds the limit.
    pub(super) fn decode(bytes: [u8; RECORD_HEADER_LEN]) -> Option<RecordHeader> {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = bytes;
        let len = usize::try_from(u32::from_le_bytes([a, b, c, d])).ok()?;
        let is_valid = crc32fast::hash(&bytes[..8]) == u32::from_le_bytes([i, j, k, l]);
        (is_valid && len <= RECORD_MAX).then_some(RecordHeader { len, crc: u32::from_le_bytes([e, f, g, h]) })
    }
}

pub(super) fn segment_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:08}.{EXTENSION}"))
}

/// Parses the segment number from a file name. Returns `None` for other files.
pub(super) fn index_of(path: &Path) -> Option<u64> {
    if path.extension()? != EXTENSION {
        return None;
    }
    path.file_stem()?.to_str()?.parse().ok()
}

//! Reads a journal from the database: forwards from its newest segment, and backwards on demand.
//!
//! State changes only between reads, so a caller may be cancelled at any point.

use std::sync::Arc;

use bytes::{Buf, BytesMut};

use super::super::Contents;
use super::super::format::{RECORD_HEADER_LEN, RecordHeader};
use super::{Item, decode_items};
use crate::gateway::entry::EntryBody;
use crate::gateway::frame::Slot;
use crate::gateway::wire::DecodeError;
use crate::storage::{Storage, StorageError};

#[derive(Debug, thiserror::Error)]
pub(in crate::gateway) enum ReadError {
    /// Worth another attempt.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the journal has no rows, or lacks some")]
    Missing,
    #[error("the journal is corrupt or was written by a newer build")]
    Corrupt,
}

impl From<DecodeError> for ReadError {
    fn from(_: DecodeError) -> ReadError {
        ReadError::Corrupt
    }
}

/// A position in the stream.
struct Scan {
    offset: u64,
    /// The start of a record whose rest has not been read or not been committed.
    partial: BytesMut,
}

impl Scan {
    fn new(offset: u64) -> Scan {
        Scan { offset, partial: BytesMut::new() }
    }

    /// Decodes the next page, up to offset `until`. Also returns whether it was the last.
    async fn next(
        &mut self,
        storage: &Storage,
        gateway: &str,
        until: u64,
    ) -> Result<(Vec<Item>, bool), ReadError> {
        let mut page = storage.journal_page(gateway, self.offset).await?.ok_or(ReadError::Missing)?;
        page.data.truncate(usize::try_from(until - self.offset).unwrap_or(usize::MAX));
        self.offset += page.data.len() as u64;
        self.partial.extend_from_slice(&page.data);
        let mut items = Vec::new();
        while let Some(header) = self.partial.first_chunk() {
            let RecordHeader { len, crc } = RecordHeader::decode(*header).ok_or(ReadError::Corrupt)?;
            if self.partial.len() < RECORD_HEADER_LEN + len {
                break;
            }
            self.partial.advance(RECORD_HEADER_LEN);
            let payload = self.partial.split_to(len).freeze();
            if crc32fast::hash(&payload) != crc {
                return Err(ReadError::Corrupt);
            }
            decode_items(&payload, &mut items)?;
        }
        Ok((items, page.is_last || self.offset == until))
    }
}

/// After an error other than [`ReadError::Storage`] in [`Reader::refresh`], it must not be used again.
pub(in crate::gateway) struct Reader {
    gateway: String,
    scan: Scan,
    /// The offset of the oldest loaded segment.
    oldest: u64,
    /// The offset of the segment before it, or `oldest` if there is none. `None` until a header has been read.
    previous: Option<u64>,
    pub(in crate::gateway) contents: Contents,
}

impl Reader {
    /// Finds the newest segment, and loads nothing.
    pub(in crate::gateway) async fn open(storage: &Storage, gateway: &str) -> Result<Reader, ReadError> {
        let oldest = storage.journal_segment(gateway).await?.ok_or(ReadError::Missing)?;
        let (scan, contents) = (Scan::new(oldest), Contents::default());
        Ok(Reader { gateway: gateway.to_owned(), scan, oldest, previous: None, contents })
    }

    /// Loads what has been committed since the last call.
    pub(in crate::gateway) async fn refresh(&mut self, storage: &Storage) -> Result<(), ReadError> {
        loop {
            let (items, is_last) = self.scan.next(storage, &self.gateway, u64::MAX).await?;
            self.apply(items)?;
            if is_last {
                return Ok(());
            }
        }
    }

    fn apply(&mut self, items: Vec<Item>) -> Result<(), ReadError> {
        let (contents, mut backlog) = (&mut self.contents, None);
        for item in items {
            let entry = match item {
                Item::Header(header) => {
                    if self.previous.is_none() {
                        (self.previous, contents.after) = (Some(header.index), header.after);
                    }
                    (contents.positions, contents.histories) = (header.positions, header.histories);
                    continue;
                }
                Item::Backlog(next) => {
                    backlog = Some(next);
                    continue;
                }
                Item::Entry(entry) => entry,
            };
            if self.previous.is_none() || entry.lsn != contents.head() + u64::from(entry.body.is_numbered()) {
                return Err(ReadError::Corrupt);
            }
            match entry.body {
                EntryBody::Checkpoint(checkpoint) => {
                    contents.sessions.insert(checkpoint.cursor.session, (*checkpoint, backlog.take()));
                }
                EntryBody::SessionEnded { session } => drop(contents.sessions.remove(&session)),
                EntryBody::Progress { positions } => contents.positions = positions,
                EntryBody::Dispatch { .. } | EntryBody::View { .. } => {
                    contents.slots.push(Arc::new(Slot::new(entry)).into());
                }
            }
        }
        Ok(())
    }

    /// Loads earlier segments until the entries after `lsn` are in memory, or `bytes_max` of the journal are.
    pub(in crate::gateway) async fn extend_back(
        &mut self,
        storage: &Storage,
        lsn: u64,
        bytes_max: usize,
    ) -> Result<(), ReadError> {
        while lsn < self.contents.after
            && let Some(start) = self.previous.filter(|start| *start < self.oldest)
            && self.scan.offset - start <= bytes_max as u64
        {
            let (mut scan, mut header, mut slots) = (Scan::new(start), None, Vec::new());
            loop {
                let (items, is_last) = scan.next(storage, &self.gateway, self.oldest).await?;
                for item in items {
                    match item {
                        Item::Header(found) => header = Some(found),
                        Item::Entry(entry) if entry.body.is_numbered() => {
                            slots.push(Arc::new(Slot::new(entry)).into())
                        }
                        Item::Entry(_) | Item::Backlog(_) => {}
                    }
                }
                if is_last {
                    break;
                }
            }
            let header = header.filter(|header| header.after + slots.len() as u64 == self.contents.after);
            let header = header.ok_or(ReadError::Missing)?;
            self.contents.slots.splice(..0, slots);
            (self.contents.after, self.oldest, self.previous) = (header.after, start, Some(header.index));
        }
        Ok(())
    }
}

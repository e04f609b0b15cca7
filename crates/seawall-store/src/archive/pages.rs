//! Reads a set of pages as of one commit.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::ReadError;
use super::page_set::PageSet;
use super::pin::Pin;
use super::wal_index::{Header, Position, WalIndex, checksum};

const WAL_HEADER_BYTES: u64 = 32;
/// Page number, database size after a commit, salts, checksum.
const FRAME_HEADER_BYTES: usize = 24;

/// The three files of a database.
#[derive(Clone)]
pub(super) struct Database {
    pub(super) file: Arc<File>,
    pub(super) wal: Arc<File>,
    pub(super) index: WalIndex,
    pub(super) page_bytes: usize,
}

/// Pages of a file as of one commit: first those that are in the WAL, then the others.
pub struct Pages {
    database: Database,
    header: Header,
    file_pages: u32,
    /// The pages whose frame has not been found yet.
    wanted: PageSet,
    /// Frames up to this one have not been searched. Searching backwards finds a page's latest frame first.
    unsearched: u32,
    /// Pages and their frames from one block of the index, highest page first.
    found: Vec<(u32, u32)>,
    /// No wanted page is below this one.
    lowest: u32,
    _pin: Pin,
}

impl Pages {
    /// `pin` must have been taken before `position` was read.
    pub(super) fn new(
        database: &Database,
        pin: &Pin,
        position: &Position,
        file_pages: u32,
        mut wanted: PageSet,
    ) -> Pages {
        wanted.truncate(file_pages);
        // A backfilled WAL may be reset in spite of the pin, but the pin then keeps the database file unchanged.
        let unsearched = if position.is_backfilled { 0 } else { position.header.frames };
        let (database, header) = (database.clone(), position.header);
        Pages {
            database,
            header,
            file_pages,
            wanted,
            unsearched,
            found: Vec::new(),
            lowest: 0,
            _pin: pin.clone(),
        }
    }

    /// The length of the whole file.
    #[must_use]
    pub fn file_len(&self) -> u64 {
        u64::from(self.file_pages) * self.database.page_bytes as u64
    }

    /// The bytes that have not been read.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        (self.wanted.count() + self.found.len() as u64) * self.database.page_bytes as u64
    }

    /// The bytes that were appended to the WAL since the commit, none of which can be reclaimed while this exists.
    pub fn wal_growth(&self) -> Result<u64, ReadError> {
        let now = self.database.index.position()?.header;
        let before = if now.salts == self.header.salts { self.header.frames } else { 0 };
        Ok(u64::from(now.frames.saturating_sub(before)) * self.database.page_bytes as u64)
    }

    /// Replaces `buffer` with consecutive pages, of at most `bytes_max` if a page is smaller. Returns their offset in
    /// the file, or `None` at the end.
    pub fn read(&mut self, buffer: &mut Vec<u8>, bytes_max: usize) -> Result<Option<u64>, ReadError> {
        let page_bytes = self.database.page_bytes;
        let pages_max = (bytes_max / page_bytes).max(1) as u32;
        let offset = |page: u32| u64::from(page - 1) * page_bytes as u64;
        self.search()?;
        buffer.clear();
        if let Some(&(first, _)) = self.found.last() {
            for next in (first..).take(pages_max as usize) {
                let Some((page, frame)) = self.found.pop_if(|(page, _)| *page == next) else { break };
                self.read_frame(page, frame, buffer)?;
            }
            return Ok(Some(offset(first)));
        }
        let Some(first) = self.wanted.first(self.lowest) else { return Ok(None) };
        let count = (first..).take(pages_max as usize).take_while(|page| self.wanted.remove(*page)).count();
        self.lowest = first;
        buffer.resize(count * page_bytes, 0);
        read_existing(&self.database.file, buffer, offset(first))?;
        Ok(Some(offset(first)))
    }

    fn search(&mut self) -> io::Result<()> {
        while self.found.is_empty() && self.unsearched > 0 {
            self.unsearched = self.database.index.visit_block(0, self.unsearched, |frame, page| {
                if self.wanted.remove(page) {
                    self.found.push((page, frame));
                }
            })?;
            self.found.sort_unstable_by(|a, b| b.cmp(a));
        }
        Ok(())
    }

    /// Appends a frame's page to `buffer`, and validates it by page number, salts and checksum.
    fn read_frame(&self, page: u32, frame: u32, buffer: &mut Vec<u8>) -> Result<(), ReadError> {
        let Database { wal, page_bytes, .. } = &self.database;
        let at = WAL_HEADER_BYTES + u64::from(frame - 1) * (FRAME_HEADER_BYTES + page_bytes) as u64;
        // The checksum continues the one that ends the previous frame's header, or the WAL's header.
        let mut previous = [0; 8];
        wal.read_exact_at(&mut previous, at - 8 - if frame == 1 { 0 } else { *page_bytes as u64 })?;
        let start = buffer.len();
        buffer.resize(start + FRAME_HEADER_BYTES + page_bytes, 0);
        wal.read_exact_at(&mut buffer[start..], at)?;
        let (header, content) = buffer[start..].split_at(FRAME_HEADER_BYTES);
        let words = |bytes: &[u8]| [0, 1].map(|at| u32::from_be_bytes(bytes.as_chunks().0[at]));
        let sum = checksum(words(&previous), &header[..8], self.header.is_big_endian);
        let sum = checksum(sum, content, self.header.is_big_endian);
        if words(header)[0] != page || header[8..16] != self.header.salts || words(&header[16..]) != sum {
            return Err(ReadError::Frame(frame));
        }
        buffer.drain(start..start + FRAME_HEADER_BYTES);
        Ok(())
    }
}

/// Reads up to the end of the file. SQLite never writes a page that is freed in the transaction that adds it, so
/// such pages can lie beyond the end.
fn read_existing(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(count) => (buffer, offset) = (&mut buffer[count..], offset + count as u64),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

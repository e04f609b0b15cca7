//! Reads SQLite's wal-index: the last commit, and the page number of each frame. Integers are in native byte order.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use super::ReadError;

const VERSION: u32 = 3_007_000;
/// The header is stored twice, so that a reader can tell a complete one.
const HEADER_BYTES: usize = 48;
const BACKFILLED_AT: u64 = 96;
/// The index consists of blocks, each of which starts with the page numbers of this many frames.
const BLOCK_FRAMES: u64 = 4096;
const BLOCK_BYTES: u64 = 32 << 10;
/// In the first block, the headers take the place of this many page numbers.
const HEADER_SLOTS: u64 = 34;

/// 10 ms in all. A header that stays torn for longer may need recovery, which the next pin runs.
const READ_TRIES_MAX: u32 = 50;
const READ_PAUSE: Duration = Duration::from_micros(200);

/// The state of a file after one commit.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub(super) header: Header,
    /// Whether the database file alone has this state. The next writer may then reset the WAL.
    pub(super) is_backfilled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// Frames up to and including the last commit.
    pub(super) frames: u32,
    /// The size of the database in pages; 0 if the WAL has had no commit.
    pub(super) pages: u32,
    /// As in the WAL. A reset increments the first four bytes, a big-endian number.
    pub(super) salts: [u8; 8],
    /// The byte order in which the frames' checksums read their input.
    pub(super) is_big_endian: bool,
}

impl Header {
    /// Whether this can be the first WAL after that of `earlier`.
    pub(super) fn follows(&self, earlier: &Header) -> bool {
        let resets = |header: &Header| u64::from_be_bytes(header.salts) >> 32;
        // A connection may choose new salts for an empty WAL.
        earlier.frames == 0 || resets(self) == (resets(earlier) + 1) & u64::from(u32::MAX)
    }
}

#[derive(Debug, Clone)]
pub(super) struct WalIndex(pub(super) Arc<File>);

impl WalIndex {
    /// Returns `None` while a writer is changing the header.
    pub(super) fn header(&self) -> io::Result<Option<Header>> {
        let mut bytes = [0; 2 * HEADER_BYTES];
        self.0.read_exact_at(&mut bytes, 0)?;
        let word = |at: usize| u32::from_ne_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let is_complete = bytes[..HEADER_BYTES] == bytes[HEADER_BYTES..]
            && bytes[12] == 1
            && checksum([0, 0], &bytes[..40], cfg!(target_endian = "big")) == [word(40), word(44)];
        if is_complete && word(0) != VERSION {
            return Err(io::Error::other(format!("the wal-index has the unknown version {}", word(0))));
        }
        let salts = std::array::from_fn(|at| bytes[32 + at]);
        Ok(is_complete.then(|| Header {
            frames: word(16),
            pages: word(20),
            salts,
            is_big_endian: bytes[13] == 1,
        }))
    }

    pub(super) fn position(&self) -> Result<Position, ReadError> {
        for _ in 0..READ_TRIES_MAX {
            // A WAL checkpoint skips a page that has a frame after those it may backfill. The count is therefore
            // only meaningful if no commit came before it was read.
            let (before, mut backfilled) = (self.header()?, [0; 4]);
            self.0.read_exact_at(&mut backfilled, BACKFILLED_AT)?;
            if let Some(header) = self.header()?.filter(|header| Some(*header) == before) {
                return Ok(Position {
                    header,
                    is_backfilled: u32::from_ne_bytes(backfilled) >= header.frames,
                });
            }
            std::thread::sleep(READ_PAUSE);
        }
        Err(ReadError::Busy)
    }

    /// Calls `visit` with each frame and its page, from frame `last` down to the start of its block or to just after
    /// frame `after`. Returns the frame to continue from.
    pub(super) fn visit_block(
        &self,
        after: u32,
        last: u32,
        mut visit: impl FnMut(u32, u32),
    ) -> io::Result<u32> {
        let slot = u64::from(last) - 1 + HEADER_SLOTS;
        let count = (slot % BLOCK_FRAMES + 1).min(u64::from(last - after));
        let mut bytes = vec![0; count as usize * 4];
        let offset = slot / BLOCK_FRAMES * BLOCK_BYTES + (slot % BLOCK_FRAMES + 1 - count) * 4;
        self.0.read_exact_at(&mut bytes, offset)?;
        for (frame, page) in (1..=last).rev().zip(bytes.as_chunks().0.iter().rev()) {
            visit(frame, u32::from_ne_bytes(*page));
        }
        Ok(last - count as u32)
    }
}

/// SQLite's checksum of the WAL and its index, continued from an earlier value.
pub(super) fn checksum([mut first, mut second]: [u32; 2], bytes: &[u8], is_big_endian: bool) -> [u32; 2] {
    for pair in bytes.as_chunks().0 {
        let pair = u64::from_le_bytes(*pair);
        let (mut one, mut two) = (pair as u32, (pair >> 32) as u32);
        if is_big_endian {
            (one, two) = (one.swap_bytes(), two.swap_bytes());
        }
        first = first.wrapping_add(one).wrapping_add(second);
        second = second.wrapping_add(two).wrapping_add(first);
    }
    [first, second]
}

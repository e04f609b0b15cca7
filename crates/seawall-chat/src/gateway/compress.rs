//! Transport compression (`zlib-stream`, `zstd-stream`) without a compressor per connection.
//!
//! ## Self-contained blocks
//!
//! Clients expect one compressed stream for the whole connection. A stateful compressor costs 256 KiB or more
//! per connection, a thousand times the connection itself, and compresses every event once per recipient. But
//! a stream is a sequence of blocks, and a block without back-references can follow any other. So each event
//! is deflated once, from a fresh state, and the result goes to all recipients. Messages shrink to about a
//! half instead of a tenth; the better ratio is not worth the memory.
//!
//! Only the sequence number at the end differs between recipients. It follows in a stored block:
//!
//! ```text
//! zlib   78 9c (once) | deflated, ending in an empty stored block: … 00 00 ff ff
//!                                                                    └ these four are replaced by
//!                       LEN NLEN suffix | 00 00 00 ff ff
//! zstd   28 b5 2f fd 00 58 (once) | size<<3 as u24 le | text | …
//! ```
//! Compressed zstd blocks cannot be spliced this way: they may use the repeat offsets of a fresh decoder (1,
//! 4 and 8), which differ in mid-stream. Raw blocks have no references, so zstd saves no bytes here. It is
//! supported because some clients request it by default.

use std::cell::RefCell;

use bytes::Bytes;
use flate2::{Compress, Compression as Level, FlushCompress};

/// The transport compression that a client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Compression {
    /// Text frames.
    #[default]
    None,
    /// `compress=zlib-stream`.
    Zlib,
    /// `compress=zstd-stream`.
    Zstd,
}

/// A zlib header: deflate, a window of 32 KiB, default level.
pub(super) const ZLIB_HEADER: [u8; 2] = [0x78, 0x9c];
/// The zstd magic number and a frame header: no checksum, no content size, 2 MiB window.
pub(super) const ZSTD_HEADER: [u8; 6] = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0x58];
/// The end of an empty stored block: length 0 and its complement. Clients use it to detect the end of a
/// message.
const SYNC_MARKER: [u8; 4] = [0x00, 0x00, 0xff, 0xff];
/// Maximum size of a stored block.
const STORED_MAX: usize = 0xffff;
/// Maximum size of a zstd block.
const RAW_MAX: usize = 128 << 10;

thread_local! {
    /// About 300 KiB, so there is one per thread rather than per event.
    static DEFLATE: RefCell<Compress> = RefCell::new(Compress::new(Level::default(), false));
}

/// Deflates `text` into self-contained blocks, ending just before the length field of a stored block.
pub(super) fn deflate(text: &[u8]) -> Bytes {
    DEFLATE.with_borrow_mut(|deflate| {
        deflate.reset();
        let mut out = Vec::with_capacity(text.len() / 2 + 64);
        // Spare capacity means that all input has been consumed and flushed.
        loop {
            let read = usize::try_from(deflate.total_in()).unwrap_or(usize::MAX);
            let rest = text.get(read..).unwrap_or_default();
            let result = deflate.compress_vec(rest, &mut out, FlushCompress::Sync);
            if result.is_err() || out.len() < out.capacity() {
                break;
            }
            out.reserve(out.len());
        }
        assert!(out.ends_with(&SYNC_MARKER), "a sync flush ends in an empty stored block");
        out.truncate(out.len() - SYNC_MARKER.len());
        out.into()
    })
}

/// Completes the output of [`deflate`] with `suffix` as a stored block and the end-of-message marker.
pub(super) fn put_stored(out: &mut Vec<u8>, suffix: &[u8]) {
    debug_assert!(suffix.len() <= STORED_MAX, "the suffix is only a sequence number");
    let len = suffix.len() as u16;
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&(!len).to_le_bytes());
    out.extend_from_slice(suffix);
    // Not the last block, stored, and padding: one byte of zeros.
    out.push(0);
    out.extend_from_slice(&SYNC_MARKER);
}

/// Bytes that [`put_stored`] adds.
pub(super) const fn stored_len(suffix: usize) -> usize {
    4 + suffix + 1 + SYNC_MARKER.len()
}

/// Appends `text` as raw zstd blocks.
pub(super) fn put_raw(out: &mut Vec<u8>, text: &[u8]) {
    for block in text.chunks(RAW_MAX) {
        // Not the last block (bit 0), raw (bits 1 and 2).
        let [a, b, c, _] = ((block.len() as u32) << 3).to_le_bytes();
        out.extend_from_slice(&[a, b, c]);
        out.extend_from_slice(block);
    }
}

/// Bytes that [`put_raw`] adds.
pub(super) const fn raw_len(text: usize) -> usize {
    text + 3 * text.div_ceil(RAW_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Decompress, FlushDecompress};

    /// Inflates one message of a raw deflate stream.
    fn inflate(bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(1 << 20);
        let mut decoder = Decompress::new(false);
        decoder.decompress_vec(bytes, &mut out, FlushDecompress::Sync).unwrap();
        assert_eq!(decoder.total_in(), bytes.len() as u64);
        out
    }

    #[test]
    fn deflate_round_trips_at_all_lengths() {
        // Random bytes grow when deflated, which overflows the initial output buffer.
        let mut seed = 7_u32;
        let noise: Vec<u8> = std::iter::repeat_with(|| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 24) as u8
        })
        .take(300_000)
        .collect();
        for len in [0, 1, 63, 64, 65, 127, 128, 1000, 32_768, 65_535, 65_536, 299_999] {
            for text in [&noise[..len], &vec![b'a'; len][..]] {
                let mut message = deflate(text).to_vec();
                let before = message.len();
                put_stored(&mut message, b"42}");
                assert_eq!(message.len() - before, stored_len(3));
                assert!(message.ends_with(&SYNC_MARKER));
                assert!(inflate(&message) == [text, b"42}"].concat(), "{len}");
            }
        }
    }

    #[test]
    fn raw_blocks_are_split_at_the_size_limit() {
        for len in [0, 1, RAW_MAX, RAW_MAX + 1, 3 * RAW_MAX] {
            let mut out = Vec::new();
            put_raw(&mut out, &vec![b'x'; len]);
            assert_eq!(out.len(), raw_len(len), "{len}");
        }
    }
}

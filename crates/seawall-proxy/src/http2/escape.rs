//! Percent-encodes the characters of a `:path` that `h2` would refuse, before `h2` reads them.
//!
//! curl sends `?q={"a":1}` as typed, and nginx and HAProxy accept that. `h2` parses `:path` as an `http::Uri`, resets
//! the stream if that fails, and has no option to do otherwise. So this filter edits the HEADERS frame.
//!
//! It changes only a literal that stays out of HPACK's dynamic table, so both sides' tables remain the same. Whatever it
//! does not understand passes unchanged, and `h2` validates everything.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use percent_encoding::percent_encode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::convert::NOT_IN_URI;
use super::huffman;

const PREFACE_LEN: usize = 24;
const FRAME_HEAD_LEN: usize = 9;
/// The default of SETTINGS_MAX_FRAME_SIZE, which the server keeps. It bounds what the filter holds.
const PAYLOAD_MAX: usize = 16 * 1024;
const HEADERS: u8 = 0x01;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// `:path` is among the four pseudo-headers, which may follow two table size updates.
const LEADING_FIELDS: usize = 6;

/// A client's connection, from its preface on.
pub(super) struct EscapePaths<T> {
    inner: T,
    /// Bytes to pass before the next frame starts.
    skip: usize,
    /// The start of a frame that cannot be judged yet.
    held: Vec<u8>,
    /// Filtered bytes that the reader has not taken.
    ready: BytesMut,
}

/// The replacement for a frame of `len` bytes.
struct Edit {
    len: usize,
    frame: Vec<u8>,
}

impl<T> EscapePaths<T> {
    pub(super) fn new(inner: T) -> EscapePaths<T> {
        EscapePaths { inner, skip: PREFACE_LEN, held: Vec::new(), ready: BytesMut::new() }
    }

    /// Returns how much of `input` passes unchanged, and the edit of the frame after that, unless it is incomplete.
    fn scan(&mut self, input: &[u8]) -> (usize, Option<Edit>) {
        let mut at = std::mem::take(&mut self.skip);
        while at < input.len() {
            let Some(head) = input[at..].first_chunk::<FRAME_HEAD_LEN>() else { return (at, None) };
            let payload_len = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let len = FRAME_HEAD_LEN + payload_len;
            if head[3] == HEADERS && payload_len <= PAYLOAD_MAX {
                let Some(frame) = input.get(at..at + len) else { return (at, None) };
                if let Some(frame) = escape_frame(frame) {
                    return (at, Some(Edit { len, frame }));
                }
            }
            at += len;
        }
        self.skip = at - input.len();
        (input.len(), None)
    }

    /// Filters the held bytes and `input` into `ready`.
    #[cold]
    fn filter(&mut self, input: &[u8]) {
        let mut held = std::mem::take(&mut self.held);
        held.extend_from_slice(input);
        let mut at = 0;
        loop {
            let (passed, edit) = self.scan(&held[at..]);
            self.ready.extend_from_slice(&held[at..at + passed]);
            at += passed;
            let Some(edit) = edit else { break };
            self.ready.extend_from_slice(&edit.frame);
            at += edit.len;
        }
        if at < held.len() {
            held.drain(..at);
            self.held = held;
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for EscapePaths<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buf.filled().len();
        while this.ready.is_empty() {
            ready!(Pin::new(&mut this.inner).poll_read(cx, buf))?;
            let input = &buf.filled()[start..];
            let passed = if this.held.is_empty() { this.scan(input).0 } else { 0 };
            if passed == input.len() {
                return Poll::Ready(Ok(()));
            }
            this.ready.extend_from_slice(&input[..passed]);
            this.filter(&input[passed..]);
            buf.set_filled(start);
        }

        let len = this.ready.len().min(buf.remaining());
        buf.put_slice(&this.ready[..len]);
        this.ready.advance(len);
        if this.ready.is_empty() {
            this.ready = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for EscapePaths<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// The HEADERS frame with its path escaped, or `None` to leave it as it is.
fn escape_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let mut block = Block::of(frame)?;
    block.seek_path()?;
    let start = block.at;
    let (text, is_huffman) = block.string()?;
    let is_refused = |byte: u8| matches!(byte, b'"' | b'<' | b'>' | b'`');
    let path = match is_huffman {
        true if huffman::has_rare(text, is_refused) => huffman::decode(text)?,
        false if text.iter().copied().any(is_refused) => text.to_vec(),
        _ => return None,
    };
    replace_path(frame, start..block.at, &path)
}

#[cold]
fn replace_path(frame: &[u8], literal: Range<usize>, path: &[u8]) -> Option<Vec<u8>> {
    // Some of the characters are valid in the path or in the query, and signatures may cover them.
    if http::uri::PathAndQuery::try_from(path).is_ok() || path.iter().any(u8::is_ascii_control) {
        return None;
    }

    let escaped = percent_encode(path, NOT_IN_URI).to_string();
    let mut edited = frame[..literal.start].to_vec();
    push_length(&mut edited, escaped.len());
    edited.extend_from_slice(escaped.as_bytes());
    edited.extend_from_slice(&frame[literal.end..]);

    let payload_len = edited.len() - FRAME_HEAD_LEN;
    edited[..3].copy_from_slice(&(payload_len as u32).to_be_bytes()[1..]);
    (payload_len <= PAYLOAD_MAX).then_some(edited)
}

/// Appends the length of a string without Huffman coding (RFC 7541 §5.2).
fn push_length(out: &mut Vec<u8>, len: usize) {
    out.push(len.min(0x7f) as u8);
    let Some(mut rest) = len.checked_sub(0x7f) else { return };
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// A position in a HEADERS frame's field block.
struct Block<'a> {
    /// The frame without its padding.
    frame: &'a [u8],
    at: usize,
}

impl<'a> Block<'a> {
    fn of(frame: &'a [u8]) -> Option<Block<'a>> {
        let flags = *frame.get(4)?;
        let mut block = Block { frame, at: FRAME_HEAD_LEN };
        if flags & PADDED != 0 {
            let padding = usize::from(block.byte()?);
            block.frame = &frame[..frame.len().checked_sub(padding)?];
        }
        if flags & PRIORITY != 0 {
            block.at += 5;
        }
        Some(block)
    }

    /// Moves to the value of a `:path` that is not indexed (RFC 7541 §6). The static table has that name at 4 and 5.
    fn seek_path(&mut self) -> Option<()> {
        for _ in 0..LEADING_FIELDS {
            let first = self.byte()?;
            let (mask, is_literal) = match first {
                0x04 | 0x05 | 0x14 | 0x15 => return Some(()),
                0x44 | 0x45 | 0x84 | 0x85 => return None,
                0x80.. => (0x7f, false),
                0x40..=0x7f => (0x3f, true),
                0x20..=0x3f => (0x1f, false),
                _ => (0x0f, true),
            };
            let index = self.integer(first, mask)?;
            if is_literal {
                if index == 0 && self.string()? == (b":path".as_slice(), false) {
                    return (first < 0x40).then_some(());
                }
                self.string()?;
            }
        }
        None
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.frame.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    /// The integer that starts in the `mask` bits of `first` (RFC 7541 §5.1).
    fn integer(&mut self, first: u8, mask: u8) -> Option<usize> {
        let mut value = usize::from(first & mask);
        if value < usize::from(mask) {
            return Some(value);
        }
        for shift in [0_u32, 7, 14] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// A string, and whether it is Huffman-coded.
    fn string(&mut self) -> Option<(&'a [u8], bool)> {
        let first = self.byte()?;
        let len = self.integer(first, 0x7f)?;
        let text = self.frame.get(self.at..self.at + len)?;
        self.at += len;
        Some((text, first >= 0x80))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::prelude::*;

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1];
        frame.extend_from_slice(payload);
        frame
    }

    /// Filters `frames` in reads of `step` bytes.
    fn filtered(frames: &[u8], step: usize) -> Vec<u8> {
        let input = [[0; PREFACE_LEN].as_slice(), frames].concat();
        let mut filter = EscapePaths::new(input.as_slice());
        let mut output = Vec::new();
        let mut space = vec![0; step];
        loop {
            let mut buf = ReadBuf::new(&mut space);
            let polled = Pin::new(&mut filter).poll_read(&mut Context::from_waker(Waker::noop()), &mut buf);
            assert!(matches!(polled, Poll::Ready(Ok(()))));
            if buf.filled().is_empty() {
                return output.split_off(PREFACE_LEN);
            }
            output.extend_from_slice(buf.filled());
        }
    }

    #[test]
    fn only_a_refused_path_outside_the_table_changes() {
        let cases: [(u8, u8, &[u8], &[u8]); 6] = [
            (HEADERS, 0, b"\x82\x41\x01a\x04\x03/?\"\x86", b"\x82\x41\x01a\x04\x05/?%22\x86"),
            (HEADERS, PADDED | PRIORITY, b"\x01prior\x14\x02/<\0", b"\x01prior\x14\x04/%3C\0"),
            (HEADERS, 0, b"\x04\x04/\"?`", b"\x04\x04/\"?`"),
            (HEADERS, 0, b"\x04\x03/<\n", b"\x04\x03/<\n"),
            (HEADERS, 0, b"\x44\x02/<", b"\x44\x02/<"),
            (0, 0, b"\x04\x02/<", b"\x04\x02/<"),
        ];
        for (kind, flags, sent, seen) in cases {
            for step in [1, 7, 30, 1000] {
                let output = filtered(&frame(kind, flags, sent).repeat(3), step);
                assert_eq!(output, frame(kind, flags, seen).repeat(3), "{}", sent.escape_ascii());
            }
        }
    }

    proptest! {
        #[test]
        fn frame_boundaries_survive_any_path(
            path in prop::collection::vec(any::<u8>(), 0..100),
            is_huffman in any::<bool>(),
            step in 1..200_usize,
        ) {
            let mut block = vec![0x04, path.len() as u8 | (u8::from(is_huffman) << 7)];
            block.extend(path);
            let next = frame(0, 0, b"next");

            let output = filtered(&[frame(HEADERS, 0, &block), next.clone()].concat(), step);
            let len = FRAME_HEAD_LEN + usize::from(u16::from_be_bytes([output[1], output[2]]));
            prop_assert_eq!(&output[len..], next.as_slice());
        }
    }
}

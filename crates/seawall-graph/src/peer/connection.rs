//! Frames on a stream. Output is written only when no input is left to process, which batches it.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Twice the store's largest result.
const FRAME_MAX: usize = 32 << 20;
/// Unsent bytes at which the other side counts as gone.
const OUTPUT_MAX: usize = 128 << 20;
const CHUNK_LEN: usize = 64 << 10;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(super) struct Connection {
    socket: Box<dyn Socket>,
    chunk: Box<[u8]>,
    input: BytesMut,
    output: Vec<u8>,
    /// The part of `output` that the socket has taken.
    written: usize,
}

impl Connection {
    pub(super) fn new(socket: Box<dyn Socket>, unread: &[u8]) -> Connection {
        Connection {
            socket,
            chunk: vec![0; CHUNK_LEN].into(),
            input: unread.into(),
            output: Vec::new(),
            written: 0,
        }
    }

    /// Queues a frame. [`Connection::next`] sends it.
    pub(super) fn push(&mut self, message: &impl Serialize) -> io::Result<()> {
        let start = self.output.len();
        if start > OUTPUT_MAX {
            return Err(io::Error::other("the peer does not read"));
        }
        self.output.extend_from_slice(&[0; 4]);
        rmp_serde::encode::write(&mut self.output, message).map_err(io::Error::other)?;
        let len = u32::try_from(self.output.len() - start - 4).map_err(io::Error::other)?;
        self.output[start..start + 4].copy_from_slice(&len.to_le_bytes());
        Ok(())
    }

    /// Sends the queued frames and, if `may_read`, returns the next one received. Cancel-safe.
    pub(super) async fn next(&mut self, may_read: bool) -> io::Result<Bytes> {
        poll_fn(|cx| {
            loop {
                if may_read && let Some(frame) = self.take_frame()? {
                    return Poll::Ready(Ok(frame));
                }
                _ = self.poll_send(cx)?;
                if !may_read {
                    return Poll::Pending;
                }
                let mut chunk = ReadBuf::new(&mut self.chunk);
                ready!(Pin::new(&mut self.socket).poll_read(cx, &mut chunk))?;
                if chunk.filled().is_empty() {
                    return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
                }
                self.input.extend_from_slice(chunk.filled());
            }
        })
        .await
    }

    fn take_frame(&mut self) -> io::Result<Option<Bytes>> {
        let Some(len) = self.input.first_chunk().map(|len| u32::from_le_bytes(*len) as usize) else {
            return Ok(None);
        };
        if len > FRAME_MAX {
            return Err(io::Error::other("the frame is too large"));
        }
        if self.input.len() < 4 + len {
            return Ok(None);
        }
        self.input.advance(4);
        Ok(Some(self.input.split_to(len).freeze()))
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.output[self.written..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
            if self.written >= self.output.len() / 2 {
                self.output.drain(..std::mem::take(&mut self.written));
            }
        }
        self.output.shrink_to(CHUNK_LEN);
        Pin::new(&mut self.socket).poll_flush(cx)
    }
}

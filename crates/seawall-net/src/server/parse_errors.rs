//! Adds a JSON body to hyper's parse errors, and makes sure that the client receives them.
//!
//! hyper rejects an unparsable request itself, with an empty response that no system sees. This adapter
//! between hyper and the socket recognizes that response and replaces it with the usual JSON error.
//!
//! Only hyper's first request is covered. Before a request has been parsed, any write must be
//! such an error. Afterwards it could be content that merely looks like one, and corrupting that would be
//! worse than an empty error.
//!
//! A client that is still sending a large head has not read anything yet. Closing with its bytes unread would
//! send a TCP reset, which discards the error before it is read. So after an error the remaining input is
//! briefly read and discarded, like nginx's `lingering_close`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::handoff::HandoffStream;
use crate::problem::Problem;

/// How long, and how many bytes, a rejected client may keep sending before the connection is closed.
const LINGER_MAX: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 8 << 20;

pub(super) struct ParseErrorStream {
    stream: HandoffStream,
    /// Set by the service when the first request is parsed, before any response is written.
    has_request: Arc<AtomicBool>,
    /// The part of the replacement response that is not written yet.
    pending: Vec<u8>,
    /// Set once an error was replaced. The connection serves nothing further.
    linger: Option<Linger>,
}

struct Linger {
    timer: Pin<Box<Sleep>>,
    bytes: usize,
    is_shut_down: bool,
}

impl ParseErrorStream {
    pub(super) fn new(stream: HandoffStream, has_request: Arc<AtomicBool>) -> ParseErrorStream {
        ParseErrorStream { stream, has_request, pending: Vec::new(), linger: None }
    }

    pub(super) fn into_stream(self) -> HandoffStream {
        self.stream
    }

    /// The replacement for `written`, if it is one of hyper's parse errors.
    fn replacement(&self, written: &[u8]) -> Option<Vec<u8>> {
        if self.has_request.load(Ordering::Acquire) { None } else { json_error(written) }
    }

    fn poll_pending(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.pending.is_empty() {
            let n = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.pending))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.pending.drain(..n);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(linger) = &mut self.linger else { return Pin::new(&mut self.stream).poll_shutdown(cx) };
        if !linger.is_shut_down {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            linger.is_shut_down = true;
        }
        let mut scratch = [0; 16 * 1024];
        loop {
            let mut read = ReadBuf::new(&mut scratch);
            match Pin::new(&mut self.stream).poll_read(cx, &mut read) {
                Poll::Ready(Ok(())) if read.filled().is_empty() => return Poll::Ready(Ok(())),
                Poll::Ready(Ok(())) => linger.bytes += read.filled().len(),
                // The peer is gone, so stop lingering.
                Poll::Ready(Err(_)) => return Poll::Ready(Ok(())),
                Poll::Pending => return linger.timer.as_mut().poll(cx).map(Ok),
            }
            if linger.bytes > LINGER_BYTES_MAX {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncRead for ParseErrorStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for ParseErrorStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_pending(cx))?;
        match self.replacement(buf) {
            None => Pin::new(&mut self.stream).poll_write(cx, buf),
            Some(response) => {
                self.pending = response;
                self.linger =
                    Some(Linger { timer: Box::pin(sleep(LINGER_MAX)), bytes: 0, is_shut_down: false });
                Poll::Ready(Ok(buf.len()))
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match bufs.iter().find(|b| !b.is_empty()) {
            // hyper writes a parse error as one short buffer.
            Some(first) if self.replacement(first).is_some() => self.poll_write(cx, first),
            _ => {
                ready!(self.poll_pending(cx))?;
                Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pending(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pending(cx))?;
        self.poll_linger(cx)
    }
}

/// Builds the JSON error response, if `written` looks like one of hyper's parse errors.
fn json_error(written: &[u8]) -> Option<Vec<u8>> {
    let status = written.strip_prefix(b"HTTP/1.1 4")?.get(..2)?;
    let status = StatusCode::from_bytes(&[b'4', status[0], status[1]]).ok()?;
    if !written.ends_with(b"\r\n\r\n") {
        return None;
    }
    let (code, message) = match status {
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => {
            ("head_too_large", "the request has too many headers, or they are too long")
        }
        StatusCode::URI_TOO_LONG => ("target_too_long", "the request target is too long"),
        _ => ("bad_request", "the request head is malformed"),
    };
    Some(closing_response(status, &Problem::new(status, code, message)))
}

/// Encodes a complete error response that ends the connection.
pub(super) fn closing_response(status: StatusCode, problem: &Problem) -> Vec<u8> {
    let body = problem.body();
    let reason = status.canonical_reason().unwrap_or_default();
    let mut response = format!(
        "HTTP/1.1 {} {reason}\r\nserver: seawall\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        status.as_u16(),
        body.len()
    )
    .into_bytes();
    response.extend_from_slice(&body);
    response
}

#[cfg(test)]
mod tests {
    use super::json_error;

    #[test]
    fn only_hyper_parse_errors_are_rewritten() {
        let bare =
            b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let response = String::from_utf8(json_error(bare).unwrap()).unwrap();
        assert!(
            response.starts_with("HTTP/1.1 431 ") && response.contains(r#""code":"head_too_large""#),
            "{response}"
        );
        for other in [
            "HTTP/1.1 404 Not Found\r\nserver: seawall\r\ncontent-length: 2\r\n\r\nno",
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
            "a body that begins somewhere",
            "HTTP/1.1 4",
        ] {
            assert!(json_error(other.as_bytes()).is_none(), "{other}");
        }
    }
}

//! Answers plain HTTP on a TLS port with an explanation, where a TLS alert would show as garbage.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::stream::Stream;

const RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\
    content-length: 68\r\n\r\na plain HTTP request was sent to an HTTPS port; use an https:// URL\n";
/// How much of the request is read before closing. Unread bytes cause a reset, which can discard the response.
const DISCARD_BYTES_MAX: u64 = 64 << 10;

/// Returns `stream` unless it starts like an HTTP method; a TLS handshake starts with the byte 22. The caller
/// limits the time.
pub(crate) async fn refuse(mut stream: Stream) -> io::Result<Stream> {
    let mut first = [0];
    if let Stream::Tcp(tcp) = &stream {
        tcp.peek(&mut first).await?;
    }
    if !first[0].is_ascii_uppercase() {
        return Ok(stream);
    }
    stream.write_all(RESPONSE).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(DISCARD_BYTES_MAX), &mut tokio::io::sink()).await?;
    Err(io::Error::other("the client sent plain HTTP"))
}

//! The HTTP/1.1 check.

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::{Failure, Io, LINGER, RESPONSE_BYTES_MAX, USER_AGENT};

/// Bytes of a status line to wait for; the status code is within the first 13.
const STATUS_LINE_MAX: u64 = 64;

/// Returns the status of the final response.
pub(super) async fn get(mut stream: Box<dyn Io>, host: &str, path: &str) -> Result<u16, Failure> {
    if host.bytes().chain(path.bytes()).any(|byte| byte.is_ascii_control() || byte == b' ') {
        return Err(Failure::new(format!("host {host:?} or path {path:?} has a space or control character")));
    }
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\nConnection: close\r\n\r\n"
    );
    let send = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await
    };
    send.await.map_err(|e| Failure::from_io("cannot send the request", &e))?;
    let status = final_status(BufReader::new((&mut stream).take(RESPONSE_BYTES_MAX as u64)))
        .await
        .map_err(|e| Failure::from_io("no response", &e))?
        .ok_or_else(|| Failure::new(format!("GET {path} returned an invalid HTTP response")))?;
    // In this order, because servers take an early half-close for an aborted request.
    drain(&mut stream).await;
    let _ = timeout(LINGER, stream.shutdown()).await;
    Ok(status)
}

/// Discards input until the peer closes, within the limits on size and time.
pub(super) async fn drain(stream: &mut Box<dyn Io>) {
    let mut rest = stream.take(RESPONSE_BYTES_MAX as u64);
    let _ = timeout(LINGER, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
}

async fn final_status(mut response: impl AsyncBufRead + Unpin) -> std::io::Result<Option<u16>> {
    let mut line = Vec::new();
    loop {
        line.clear();
        (&mut response).take(STATUS_LINE_MAX).read_until(b'\n', &mut line).await?;
        match parse_status(&line) {
            // No HTTP follows 101 Switching Protocols.
            Some(100 | 102..=199) => {}
            status => return Ok(status),
        }
        if !line.ends_with(b"\n") {
            response.read_until(b'\n', &mut line).await?;
        }
        while !matches!(&line[..], b"" | b"\n" | b"\r\n") {
            line.clear();
            response.read_until(b'\n', &mut line).await?;
        }
    }
}

/// Parses the status code from a line such as `HTTP/1.1 200 OK`.
pub(super) fn parse_status(line: &[u8]) -> Option<u16> {
    let rest = line.strip_prefix(b"HTTP/1.1 ").or_else(|| line.strip_prefix(b"HTTP/1.0 "))?;
    let (digits, after) = rest.split_at_checked(3)?;
    let ends = after.first().is_some_and(|b| matches!(b, b' ' | b'\r' | b'\n'));
    (ends && digits.iter().all(u8::is_ascii_digit)).then(|| std::str::from_utf8(digits).ok()?.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_line_is_parsed_strictly() {
        for (line, expected) in [
            (&b"HTTP/1.1 200 OK\r\n"[..], Some(200)),
            (b"HTTP/1.0 503\r\n", Some(503)),
            (b"HTTP/1.1 2000\r\n", None),
            (b"HTTP/1.1 20", None),
            (b"HTTP/1.1 200", None),
            (b"HTTP/2 200 OK\r\n", None),
            (b"SSH-2.0-OpenSSH_9.2\r\n", None),
            (b"", None),
        ] {
            assert_eq!(parse_status(line), expected, "{}", String::from_utf8_lossy(line));
        }
    }
}

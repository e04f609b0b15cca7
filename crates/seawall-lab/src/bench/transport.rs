//! Buffered client connection, with response framing for RESP and HTTP. PostgreSQL's framing is in
//! `postgres.rs`.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use seawall_net::resp::number::{parse_int, push_int};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::LabError;

/// Timeout for one response; only guards against hangs.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_CAPACITY: usize = 16 << 10;

/// One connection. Requests are queued in `out` and sent together.
#[derive(Debug)]
pub(super) struct Transport {
    stream: TcpStream,
    pub out: Vec<u8>,
    input: Vec<u8>,
    /// Start of the next response in `input`.
    read_offset: usize,
}

impl Transport {
    pub(super) async fn connect(address: SocketAddr) -> Result<Transport, LabError> {
        let io_error = |source| LabError::Io { operation: format!("connect to {address}"), source };
        let stream = TcpStream::connect(address).await.map_err(io_error)?;
        stream.set_nodelay(true).map_err(io_error)?;
        Ok(Transport {
            stream,
            out: Vec::with_capacity(INITIAL_CAPACITY),
            input: Vec::with_capacity(INITIAL_CAPACITY),
            read_offset: 0,
        })
    }

    /// Sends the queued requests.
    pub(super) async fn send(&mut self) -> Result<(), LabError> {
        self.stream.write_all(&self.out).await.map_err(LabError::io("send a request"))?;
        self.out.clear();
        Ok(())
    }

    /// Reads the next response. `find_end` returns its length once it is complete.
    pub(super) async fn read_response(
        &mut self,
        find_end: fn(&[u8]) -> Option<usize>,
    ) -> Result<&[u8], LabError> {
        loop {
            if let Some(length) = find_end(&self.input[self.read_offset..]) {
                let start = self.read_offset;
                self.read_offset += length;
                return Ok(&self.input[start..start + length]);
            }
            self.fill_buffer().await?;
        }
    }

    async fn fill_buffer(&mut self) -> Result<(), LabError> {
        // Flush before waiting, so that all pipelined requests queued so far go out in one write.
        self.send().await?;
        self.input.drain(..self.read_offset);
        self.read_offset = 0;
        let read = tokio::time::timeout(RESPONSE_TIMEOUT, self.stream.read_buf(&mut self.input)).await;
        let io_error = |source: io::Error| LabError::Io { operation: "read a response".to_owned(), source };
        match read {
            Err(_) => Err(io_error(ErrorKind::TimedOut.into())),
            Ok(Err(source)) => Err(io_error(source)),
            Ok(Ok(0)) => Err(io_error(ErrorKind::UnexpectedEof.into())),
            Ok(Ok(_)) => Ok(()),
        }
    }
}

/// Polls until `condition` holds, for at most [`RESPONSE_TIMEOUT`].
pub(super) async fn poll_until(
    what: &str,
    mut condition: impl AsyncFnMut() -> Result<bool, LabError>,
) -> Result<(), LabError> {
    let polling = async {
        while !condition().await? {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, LabError>(())
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, polling)
        .await
        .map_err(LabError::io(format!("wait until {what}")))?
}

/// Appends a RESP command to `out`.
pub(super) fn encode_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    out.push(b'*');
    push_length(out, args.len());
    for arg in args {
        out.push(b'$');
        push_length(out, arg.len());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

fn push_length(out: &mut Vec<u8>, length: usize) {
    match length {
        0..10 => out.push(b'0' + length as u8),
        _ => push_int(out, length as i64),
    }
    out.extend_from_slice(b"\r\n");
}

/// The length of the first RESP reply, once it is complete.
pub(super) fn resp_end(bytes: &[u8]) -> Option<usize> {
    let (mut offset, mut remaining) = (0, 1_usize);
    while remaining > 0 {
        let (kind, length, header_len) = parse_header(bytes.get(offset..)?)?;
        offset += header_len;
        remaining -= 1;
        match kind {
            b'$' | b'=' | b'!' if length >= 0 => offset += length as usize + 2,
            b'*' | b'~' | b'>' if length > 0 => remaining += length as usize,
            b'%' if length > 0 => remaining += 2 * length as usize,
            _ => (),
        }
    }
    (offset <= bytes.len()).then_some(offset)
}

/// Parses a RESP line into its type, its declared length (-1 if none) and the length of the line itself.
#[inline(always)]
fn parse_header(bytes: &[u8]) -> Option<(u8, i64, usize)> {
    let digit = |byte: u8| i64::from(byte - b'0');
    match *bytes {
        [kind, ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((kind, digit(ones), 4)),
        [kind, tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((kind, 10 * digit(tens) + digit(ones), 5))
        }
        _ => {
            let end = memchr::memchr(b'\n', bytes)?;
            let length = if bytes[0] == b':' { None } else { parse_int(bytes[1..end].trim_ascii_end()) };
            Some((bytes[0], length.unwrap_or(-1), end + 1))
        }
    }
}

/// The length of the first HTTP response, framed by `Content-Length`, once it is complete.
pub(super) fn http_response_end(bytes: &[u8]) -> Option<usize> {
    const LENGTH: &[u8] = b"content-length:";
    let head_len = bytes.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    let mut lines = bytes[..head_len].split(|byte| *byte == b'\n');
    let length = lines.find_map(|line| {
        let (name, value) = line.split_at_checked(LENGTH.len())?;
        name.eq_ignore_ascii_case(LENGTH)
            .then(|| std::str::from_utf8(value).ok()?.trim().parse::<usize>().ok())?
    });
    let end = head_len + length.unwrap_or_default();
    (end <= bytes.len()).then_some(end)
}

/// Iterates over the scalar values of a RESP reply, flattening nested arrays and maps.
pub(super) struct RespValues<'a>(pub &'a [u8]);

impl<'a> Iterator for RespValues<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            let (kind, length, header_len) = parse_header(self.0)?;
            let (line, after) = self.0.split_at(header_len);
            self.0 = after;
            match kind {
                b'$' if length >= 0 => {
                    let value = &after[..length as usize];
                    self.0 = &after[length as usize + 2..];
                    return Some(value);
                }
                b'*' | b'%' if length >= 0 => (),
                _ => return Some(&line[1..header_len - 2]),
            }
        }
    }
}

/// Converts a RESP error reply into an error.
pub(super) fn check_resp<'a>(side: &str, request: &str, response: &'a [u8]) -> Result<&'a [u8], LabError> {
    match response.first() {
        Some(b'-') => Err(wrong_response(side, request, response, "no error")),
        _ => Ok(response),
    }
}

/// Builds the error for an unexpected response.
pub(super) fn wrong_response(side: &str, request: &str, response: &[u8], expected: &str) -> LabError {
    let actual = String::from_utf8_lossy(&response[..response.len().min(200)]).trim_end().to_owned();
    LabError::wrong_response(side, request, actual, expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resp_reply_ends_after_last_value() {
        let responses: &[&[u8]] = &[
            b"+OK\r\n",
            b":12\r\n",
            b"$-1\r\n",
            b"*-1\r\n",
            b"$0\r\n\r\n",
            b"*2\r\n$20\r\n01234567890123456789\r\n:1\r\n",
            b"*2\r\n*2\r\n:1\r\n$3\r\na\nb\r\n$-1\r\n",
            b"%1\r\n$1\r\na\r\n*0\r\n",
        ];
        for response in responses {
            assert_eq!(resp_end(&[response, &b":7\r\n"[..]].concat()), Some(response.len()));
            for cut in 0..response.len() {
                assert_eq!(resp_end(&response[..cut]), None, "{:?}", &response[..cut]);
            }
        }
    }

    #[test]
    fn http_response_ends_after_content_length() {
        let response = b"HTTP/1.1 200 OK\r\nX: y\r\nContent-Length: 2\r\n\r\n{}";
        assert_eq!(http_response_end(&[&response[..], b"HTTP"].concat()), Some(response.len()));
        for cut in 0..response.len() {
            assert_eq!(http_response_end(&response[..cut]), None, "{cut}");
        }
    }

    #[test]
    fn nested_values_are_flattened_in_order() {
        let response = b"*3\r\n*2\r\n:5\r\n$2\r\nab\r\n$-1\r\n*0\r\n";
        let values: Vec<&[u8]> = RespValues(response).collect();
        assert_eq!(values, [&b"5"[..], b"ab", b"-1"]);
    }

    #[test]
    fn command_is_array_of_bulk_strings() {
        let mut out = Vec::new();
        encode_command(&mut out, &[b"GET", b"a b"]);
        assert_eq!(out, b"*2\r\n$3\r\nGET\r\n$3\r\na b\r\n");
    }
}

//! Any HTTP/1.1 request, for callers that judge the response themselves.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, header};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::time::timeout;

use super::{Failure, Io, LINGER, RESPONSE_BYTES_MAX, USER_AGENT, http1};

type Reader = BufReader<Take<Box<dyn Io>>>;

/// The final response to a [`fetch`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched {
    /// The status code.
    pub status: u16,
    /// The reason phrase, which may be empty.
    pub reason: String,
    /// The `Location` header.
    pub location: Option<String>,
    /// As much of the body as arrived in time, within the first 64 KiB of the response.
    pub body: Vec<u8>,
}

#[derive(Clone, Copy)]
enum Framing {
    Length(u64),
    Chunked,
    UntilClose,
}

/// Sends `request`, which needs a `Host` header, and closes the connection. Its framing headers are replaced. A body
/// that is malformed, or incomplete after `body_timeout`, is no error.
///
/// # Errors
/// No valid response head arrived.
pub async fn fetch(
    mut stream: Box<dyn Io>,
    request: &Request<Bytes>,
    body_timeout: Duration,
) -> Result<Fetched, Failure> {
    let send = async {
        stream.write_all(&encode(request)).await?;
        stream.flush().await
    };
    send.await.map_err(|e| Failure::from_io("cannot send the request", &e))?;
    let mut reader = BufReader::new(stream.take(RESPONSE_BYTES_MAX as u64));
    let (mut response, framing) = loop {
        let head = read_head(&mut reader).await.map_err(|e| Failure::from_io("no response", &e))?;
        let head = head.ok_or_else(|| Failure::new("invalid HTTP response"))?;
        if !matches!(head.0.status, 100 | 102..=199) {
            break head;
        }
    };
    if request.method() != Method::HEAD && !matches!(response.status, 101 | 204 | 304) {
        let _ = timeout(body_timeout, read_body(&mut reader, framing, &mut response.body)).await;
    }
    let _ = timeout(LINGER, reader.into_inner().into_inner().shutdown()).await;
    Ok(response)
}

fn encode(request: &Request<Bytes>) -> Vec<u8> {
    let (method, body) = (request.method(), request.body());
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut bytes = format!("{method} {}{query} HTTP/1.1\r\n", request.uri().path()).into_bytes();
    let replaced = [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
    for (name, value) in request.headers().iter().filter(|(name, _)| !replaced.contains(name)) {
        // Capitalised, because some small servers compare names exactly.
        for word in name.as_str().split_inclusive('-') {
            let mut letters = word.bytes();
            bytes.extend(letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters));
        }
        bytes.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    if !request.headers().contains_key(header::USER_AGENT) {
        bytes.extend(format!("User-Agent: {USER_AGENT}\r\n").bytes());
    }
    if !body.is_empty() || [Method::POST, Method::PUT, Method::PATCH].contains(method) {
        bytes.extend(format!("Content-Length: {}\r\n", body.len()).bytes());
    }
    [&bytes[..], b"Connection: close\r\n\r\n", body].concat()
}

/// Includes the line end. Empty at the end of the input.
async fn read_line(reader: &mut Reader) -> io::Result<String> {
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).await?;
    Ok(String::from_utf8_lossy(&line).into_owned())
}

async fn read_head(reader: &mut Reader) -> io::Result<Option<(Fetched, Framing)>> {
    let line = read_line(reader).await?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let Some(status) = http1::parse_status(line.as_bytes()) else { return Ok(None) };
    let reason = line.splitn(3, ' ').nth(2).unwrap_or_default().trim().to_owned();
    let (mut response, mut framing) = (Fetched { status, reason, ..Fetched::default() }, Framing::UntilClose);
    loop {
        let line = read_line(reader).await?;
        if line.trim().is_empty() {
            return Ok(line.ends_with('\n').then_some((response, framing)));
        }
        let Some((name, value)) = line.split_once(':') else { continue };
        match (name.to_ascii_lowercase().as_str(), framing) {
            ("location", _) => response.location = Some(value.trim().to_owned()),
            ("transfer-encoding", _) if value.to_ascii_lowercase().contains("chunked") => {
                framing = Framing::Chunked;
            }
            ("content-length", Framing::UntilClose) => {
                framing = value.trim().parse().map_or(framing, Framing::Length);
            }
            _ => {}
        }
    }
}

async fn read_body(reader: &mut Reader, framing: Framing, body: &mut Vec<u8>) -> io::Result<usize> {
    match framing {
        Framing::Length(length) => reader.take(length).read_to_end(body).await,
        Framing::UntilClose => reader.read_to_end(body).await,
        Framing::Chunked => loop {
            let line = read_line(reader).await?;
            let digits = line.split(';').next().unwrap_or_default().trim();
            let size = u64::from_str_radix(digits, 16).unwrap_or(0);
            reader.take(size).read_to_end(body).await?;
            read_line(reader).await?;
            if size == 0 {
                return Ok(body.len());
            }
        },
    }
}

//! A byte-level HTTP/1.1 client. It adds, repairs and retries nothing, so a test controls every byte it sends.
//!
//! [`request`] and [`send`] use one connection per request and read until the server closes it. [`blocking`] has the
//! same functions without a runtime, and a keep-alive connection.

pub mod blocking;
pub mod mock;
pub mod receiver;
mod response;

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::wait::HANG;
pub use response::Response;

/// Encodes a request. `headers` are complete lines, each ending in CRLF.
///
/// `Host: localhost` is added unless `headers` names a host, and `Content-Length` if there is a body or the method
/// normally has one.
#[must_use]
pub fn encode(method: &str, path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    encode_for("localhost", method, path, headers, body)
}

fn encode_for(default_host: &str, method: &str, path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let has_host = headers.lines().any(|line| line.to_ascii_lowercase().starts_with("host:"));
    let host = if has_host { String::new() } else { format!("Host: {default_host}\r\n") };
    let mut head = format!("{method} {path} HTTP/1.1\r\n{host}{headers}");
    if !body.is_empty() || matches!(method, "POST" | "PUT") {
        head += &format!("Content-Length: {}\r\n", body.len());
    }
    [head.as_bytes(), b"\r\n", body].concat()
}

/// Sends one request with `Connection: close`. The arguments are those of [`encode`].
///
/// # Panics
/// See [`exchange`]; also when the server sends no response.
pub async fn request(addr: SocketAddr, method: &str, path: &str, headers: &str, body: &[u8]) -> Response {
    send(addr, &encode(method, path, &format!("Connection: close\r\n{headers}"), body), false).await
}

/// Sends `bytes` as they are and parses the response.
///
/// # Panics
/// See [`exchange`]; also when the server sends no response.
pub async fn send(addr: SocketAddr, bytes: &[u8], half_close: bool) -> Response {
    let received = exchange(addr, bytes, half_close).await;
    Response::parse(&received)
        .unwrap_or_else(|| panic!("no response from {addr}: {:?}", String::from_utf8_lossy(&received)))
}

/// Sends `bytes` and returns everything received until the server closes the connection. With `half_close` the
/// client shuts down its sending side after the last byte.
///
/// # Panics
/// When the connection is refused, or stays open for [`HANG`].
pub async fn exchange(addr: SocketAddr, bytes: &[u8], half_close: bool) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).await.unwrap_or_else(|e| panic!("connect to {addr}: {e}"));
    let (mut reader, mut writer) = stream.split();
    let mut received = Vec::new();
    // I/O errors are ignored: a server may respond and reset the connection before it has read the whole request.
    let writing = async {
        drop(writer.write_all(bytes).await);
        if half_close {
            drop(writer.shutdown().await);
        }
    };
    let both = async { tokio::join!(writing, reader.read_to_end(&mut received)) };
    assert!(tokio::time::timeout(HANG, both).await.is_ok(), "{addr} kept the connection open for {HANG:?}");
    received
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_length_are_added_only_where_needed() {
        for (method, headers, body, expected) in [
            ("GET", "", "", "GET /p HTTP/1.1\r\nHost: localhost\r\n\r\n"),
            ("GET", "host: a\r\n", "", "GET /p HTTP/1.1\r\nhost: a\r\n\r\n"),
            ("GET", "X-Host: a\r\n", "", "GET /p HTTP/1.1\r\nHost: localhost\r\nX-Host: a\r\n\r\n"),
            ("PUT", "Host: a\r\n", "", "PUT /p HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"),
            ("PATCH", "Host: a\r\n", "{}", "PATCH /p HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"),
        ] {
            assert_eq!(encode(method, "/p", headers, body.as_bytes()), expected.as_bytes(), "{expected}");
        }
    }
}

//! Clients for Consul's HTTP API and DNS, which check every response.

use std::cell::Cell;
use std::net::SocketAddr;

use futures_util::future::try_join_all;
use memchr::memmem;
use tokio::net::UdpSocket;

use crate::LabError;
use crate::bench::transport::{RESPONSE_TIMEOUT, Transport, http_response_end, wrong_response};

/// Concurrent requests while loading data.
const LOADERS: usize = 64;
/// The UDP size that queries offer.
const EDNS_BYTES: u16 = 4096;

/// A keep-alive connection with one request in flight.
pub(super) struct Http(Transport);

impl Http {
    pub(super) async fn open(address: SocketAddr) -> Result<Http, LabError> {
        Ok(Http(Transport::connect(address).await?))
    }

    pub(super) async fn send(&mut self, method: &str, path: &str, body: &str) -> Result<(), LabError> {
        let length =
            if body.is_empty() { String::new() } else { format!("content-length: {}\r\n", body.len()) };
        let request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{length}\r\n{body}");
        self.0.out.extend_from_slice(request.as_bytes());
        self.0.send().await
    }

    /// The next response, with its head. Any status but 200 is an error.
    pub(super) async fn receive(&mut self) -> Result<&[u8], LabError> {
        let response = self.0.read_response(response_end).await?;
        if !response.starts_with(b"HTTP/1.1 200") {
            return Err(wrong_response("the registry", "a request", response, "status 200"));
        }
        Ok(response)
    }

    pub(super) async fn call(&mut self, method: &str, path: &str, body: &str) -> Result<&[u8], LabError> {
        self.send(method, path, body).await?;
        self.receive().await
    }
}

/// Consul sends large bodies in chunks. JSON has no raw line ends, so only the last chunk looks like one.
fn response_end(bytes: &[u8]) -> Option<usize> {
    let head = &bytes[..memmem::find(bytes, b"\r\n\r\n")?];
    match memmem::find(head, b"Transfer-Encoding: chunked") {
        Some(_) => bytes[head.len()..].ends_with(b"\r\n0\r\n\r\n").then_some(bytes.len()),
        None => http_response_end(bytes),
    }
}

/// A response's `X-Consul-Index`, as our server spells it.
pub(super) fn index_of(response: &[u8]) -> Result<u64, LabError> {
    let text = String::from_utf8_lossy(response);
    let index = text.lines().find_map(|line| line.strip_prefix("x-consul-index: ")?.parse().ok());
    index.ok_or_else(|| wrong_response("the registry", "a read", response, "an index"))
}

/// Sends `count` requests concurrently. `request` gives the path and the body of each.
pub(super) async fn send_all(
    address: SocketAddr,
    method: &str,
    count: usize,
    request: impl Fn(usize) -> (String, String),
) -> Result<(), LabError> {
    let next = Cell::new(0);
    let loaders = (0..LOADERS).map(async |_| {
        let mut http = Http::open(address).await?;
        while next.get() < count {
            let (path, body) = request(next.replace(next.get() + 1));
            http.call(method, &path, &body).await?;
        }
        Ok(())
    });
    try_join_all(loaders).await.map(drop)
}

/// A UDP socket with one query in flight.
pub(super) struct Dns {
    socket: UdpSocket,
    buffer: Vec<u8>,
}

impl Dns {
    pub(super) async fn open(address: SocketAddr) -> Result<Dns, LabError> {
        let socket = UdpSocket::bind((address.ip(), 0)).await.map_err(LabError::io("bind a UDP socket"))?;
        socket.connect(address).await.map_err(LabError::io("connect a UDP socket"))?;
        Ok(Dns { socket, buffer: vec![0; EDNS_BYTES.into()] })
    }

    /// Returns the number of answers.
    pub(super) async fn query(&mut self, name: &str, record_type: u8) -> Result<usize, LabError> {
        // Id 1, one question and one additional record.
        let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend_from_slice(label.as_bytes());
        }
        let [size_high, size_low] = EDNS_BYTES.to_be_bytes();
        query.extend([0, 0, record_type, 0, 1]);
        query.extend([0, 0, 41, size_high, size_low, 0, 0, 0, 0, 0, 0]);
        self.socket.send(&query).await.map_err(LabError::io("send a DNS query"))?;
        let received = tokio::time::timeout(RESPONSE_TIMEOUT, self.socket.recv(&mut self.buffer)).await;
        received
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(LabError::io("read a DNS response"))?;
        Ok(u16::from_be_bytes([self.buffer[6], self.buffer[7]]).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunked_response_ends_at_its_last_chunk() {
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n[0\r\n1\r\n]\r\n0\r\n\r\n";
        let ends: Vec<_> = (0..=response.len()).filter_map(|cut| response_end(&response[..cut])).collect();
        assert_eq!(ends, [response.len()]);
    }
}

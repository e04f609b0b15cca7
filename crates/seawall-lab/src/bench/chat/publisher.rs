//! Non-blocking publisher: sends durable chat messages over keep-alive connections, POSTs to nchan, or PUBs
//! to NATS.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::scanner::{STAMP_DIGITS, STAMP_PREFIX};
use crate::LabError;

/// Length of a message's content, in characters.
pub(super) const CONTENT_LEN: usize = 200;
/// Largest response that is buffered.
const RESPONSE_MAX: usize = 64 * 1024;

/// Builds a message's content: its send time and number, padded to `length`.
pub(super) fn content(nanos: u64, number: u32, length: usize) -> Vec<u8> {
    let mut text = STAMP_PREFIX.to_vec();
    // Writing to a Vec does not fail.
    let _ = write!(text, "{nanos:0n$}:{number:0m$}:", n = STAMP_DIGITS[0], m = STAMP_DIGITS[1]);
    text.resize(text.len().max(length), b'x');
    text
}

/// Where and how messages are published.
#[derive(Debug, Clone)]
pub(super) enum PublishEndpoint {
    /// `POST` of a JSON message, with one connection per in-flight message.
    Chat { address: SocketAddr, channel: String, token: String, connections: usize },
    /// `POST` of the text.
    Nchan { address: SocketAddr, connections: usize },
    /// `PUB` on one connection.
    Nats { address: SocketAddr },
    /// Length-prefixed text on one connection.
    Ring { address: SocketAddr },
}

/// Sends messages and counts acknowledgements.
#[derive(Debug)]
pub(super) struct Publisher {
    endpoint: PublishEndpoint,
    connections: Vec<Connection>,
    free: Vec<usize>,
    queued: VecDeque<Vec<u8>>,
    acked: u64,
}

#[derive(Debug)]
struct Connection {
    /// `None` after the server has closed it, as servers do with idle connections.
    stream: Option<TcpStream>,
    out: Vec<u8>,
    response: Vec<u8>,
}

impl Publisher {
    /// Does not connect yet.
    pub(super) fn new(endpoint: PublishEndpoint) -> Publisher {
        let count = match &endpoint {
            PublishEndpoint::Chat { connections, .. } | PublishEndpoint::Nchan { connections, .. } => {
                *connections
            }
            PublishEndpoint::Nats { .. } | PublishEndpoint::Ring { .. } => 1,
        };
        let connections =
            (0..count).map(|_| Connection { stream: None, out: Vec::new(), response: Vec::new() }).collect();
        Publisher { endpoint, connections, free: Vec::new(), queued: VecDeque::new(), acked: 0 }
    }

    /// Opens any missing connections and passes each to `register` with its index.
    pub(super) fn connect(
        &mut self,
        mut register: impl FnMut(usize, &TcpStream) -> Result<(), LabError>,
    ) -> Result<(), LabError> {
        let address = match &self.endpoint {
            PublishEndpoint::Chat { address, .. }
            | PublishEndpoint::Nchan { address, .. }
            | PublishEndpoint::Nats { address }
            | PublishEndpoint::Ring { address } => *address,
        };
        for index in 0..self.connections.len() {
            // Connections are not polled between rounds, and the server may have closed an idle one.
            let is_closed = |stream: &TcpStream| matches!(stream.peek(&mut [0]), Ok(0));
            if self.is_http() && self.connections[index].stream.as_ref().is_some_and(is_closed) {
                self.read_response(index, &mut [0])?;
            }
            if self.connections[index].stream.is_some() {
                continue;
            }
            let stream = TcpStream::connect(address).map_err(LabError::io("connect a publisher"))?;
            stream.set_nodelay(true).map_err(LabError::io("set TCP_NODELAY"))?;
            stream.set_nonblocking(true).map_err(LabError::io("make a socket non-blocking"))?;
            register(index, &stream)?;
            self.connections[index].stream = Some(stream);
            self.free.push(index);
            if let PublishEndpoint::Nats { .. } = self.endpoint {
                self.connections[index].out = b"CONNECT {\"verbose\":false,\"pedantic\":false}\r\n".to_vec();
                self.flush(index)?;
            }
        }
        Ok(())
    }

    /// Sends a message, at once or as soon as a connection is free.
    pub(super) fn send(&mut self, nanos: u64, number: u32, length: usize) -> Result<(), LabError> {
        let text = content(nanos, number, length);
        match &self.endpoint {
            PublishEndpoint::Nats { .. } => {
                let out = &mut self.connections[0].out;
                out.extend_from_slice(format!("PUB m {}\r\n", text.len()).as_bytes());
                out.extend_from_slice(&text);
                out.extend_from_slice(b"\r\n");
                self.acked += 1;
                self.flush(0)
            }
            PublishEndpoint::Ring { .. } => {
                let out = &mut self.connections[0].out;
                out.extend_from_slice(&u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes());
                out.extend_from_slice(&text);
                self.acked += 1;
                self.flush(0)
            }
            PublishEndpoint::Chat { channel, token, .. } => {
                let path = format!("/api/v10/channels/{channel}/messages");
                let auth = format!("Authorization: Bot {token}\r\nContent-Type: application/json\r\n");
                let body = [b"{\"content\":\"", &text[..], b"\"}"].concat();
                self.post(&path, &auth, &body)
            }
            PublishEndpoint::Nchan { .. } => self.post("/pub", "", &text),
        }
    }

    fn post(&mut self, path: &str, headers: &str, body: &[u8]) -> Result<(), LabError> {
        let length = body.len();
        let head =
            format!("POST {path} HTTP/1.1\r\nHost: bench\r\n{headers}Content-Length: {length}\r\n\r\n");
        self.queued.push_back([head.as_bytes(), body].concat());
        self.dispatch_queued()
    }

    fn dispatch_queued(&mut self) -> Result<(), LabError> {
        while !self.queued.is_empty()
            && let Some(index) = self.free.pop()
        {
            self.connections[index].out = self.queued.pop_front().unwrap_or_default();
            self.flush(index)?;
        }
        Ok(())
    }

    /// Messages the server has acknowledged. For servers without acknowledgements, all sent messages.
    pub(super) fn acked(&self) -> u64 {
        self.acked
    }

    /// Whether every message has been written and acknowledged.
    pub(super) fn is_idle(&self) -> bool {
        self.queued.is_empty()
            && self.connections.iter().all(|connection| connection.out.is_empty())
            && (!self.is_http() || self.free.len() == self.connected())
    }

    fn connected(&self) -> usize {
        self.connections.iter().filter(|connection| connection.stream.is_some()).count()
    }

    fn is_http(&self) -> bool {
        matches!(self.endpoint, PublishEndpoint::Chat { .. } | PublishEndpoint::Nchan { .. })
    }

    pub(super) fn has_unsent_bytes(&self) -> bool {
        self.connections.iter().any(|connection| !connection.out.is_empty())
    }

    /// Retries the writes that hit a full socket.
    pub(super) fn flush_all(&mut self) -> Result<(), LabError> {
        (0..self.connections.len()).try_for_each(|index| self.flush(index))
    }

    fn flush(&mut self, index: usize) -> Result<(), LabError> {
        let Connection { stream: Some(stream), out, .. } = &mut self.connections[index] else {
            return Ok(());
        };
        while !out.is_empty() {
            match stream.write(out) {
                Ok(written) => drop(out.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(LabError::io("send a message")(error)),
            }
        }
        Ok(())
    }

    /// Reads the server's response on connection `index`.
    pub(super) fn read_response(&mut self, index: usize, buffer: &mut [u8]) -> Result<(), LabError> {
        let is_http = self.is_http();
        let Connection { stream: slot, out, response } = &mut self.connections[index];
        let Some(stream) = slot else { return Ok(()) };
        let count = match stream.read(buffer) {
            Ok(0) if is_http && self.free.contains(&index) => {
                *slot = None;
                self.free.retain(|free| *free != index);
                return Ok(());
            }
            Ok(0) => {
                return Err(LabError::io("keep the publisher connection open")(ErrorKind::ConnectionAborted));
            }
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(LabError::io("read a publish response")(error)),
        };
        response.extend_from_slice(&buffer[..count]);
        if !is_http {
            let text = String::from_utf8_lossy(response);
            if text.contains("-ERR") {
                return Err(LabError::parse("the NATS reply to a publish", text));
            }
            if text.contains("PING\r\n") {
                out.extend_from_slice(b"PONG\r\n");
            }
            response.clear();
            return self.flush(index);
        }
        match response_end(response)? {
            None => Ok(()),
            Some(end) if end == response.len() => {
                response.clear();
                self.acked += 1;
                self.free.push(index);
                self.dispatch_queued()
            }
            Some(_) => Err(LabError::parse("a publish response", "more than one response")),
        }
    }
}

/// The length of a successful response, or `None` while it is incomplete.
fn response_end(response: &[u8]) -> Result<Option<usize>, LabError> {
    let Some(head_len) = response.windows(4).position(|part| part == b"\r\n\r\n") else { return Ok(None) };
    let text = String::from_utf8_lossy(&response[..head_len]).to_ascii_lowercase();
    let length = text
        .split("\r\n")
        .find_map(|line| line.strip_prefix("content-length:"))
        .and_then(|length| length.trim().parse::<usize>().ok());
    let status = text.split(' ').nth(1).unwrap_or_default();
    let Some(end) = length.map(|length| head_len + 4 + length).filter(|end| *end <= RESPONSE_MAX) else {
        return Err(LabError::parse("the length of a publish response", text));
    };
    if !status.starts_with('2') {
        return Err(LabError::parse("a publish response (expected 2xx)", String::from_utf8_lossy(response)));
    }
    Ok((response.len() >= end).then_some(end))
}

#[cfg(test)]
mod tests {
    use super::super::scanner::{Stamp, stamp};
    use super::*;

    #[test]
    fn content_has_stamp_and_requested_length() {
        let text = content(1_234, 56, CONTENT_LEN);
        assert_eq!((text.len(), stamp(&text)), (CONTENT_LEN, Some(Stamp { nanos: 1_234, number: 56 })));
        assert!(text.iter().all(u8::is_ascii_graphic));
    }

    #[test]
    fn connection_closed_between_rounds_is_replaced() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut publisher = Publisher::new(PublishEndpoint::Nchan { address, connections: 1 });
        let connect = |publisher: &mut Publisher| {
            let mut opened = Vec::new();
            let register = |_, stream: &TcpStream| {
                opened.push(stream.try_clone().unwrap());
                Ok(())
            };
            publisher.connect(register).unwrap();
            opened
        };
        let mut first = connect(&mut publisher).remove(0);
        assert!(connect(&mut publisher).is_empty());
        drop(listener.accept().unwrap());
        first.set_nonblocking(false).unwrap();
        assert_eq!(first.read(&mut [0]).unwrap(), 0);
        assert_eq!(connect(&mut publisher).len(), 1);
        assert_eq!(publisher.free, [0]);
    }

    #[test]
    fn response_end_requires_length_and_success_status() {
        let good = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
        for cut in 0..good.len() {
            assert_eq!(response_end(&good[..cut]).unwrap(), None);
        }
        assert_eq!(response_end(good).unwrap(), Some(good.len()));
        assert!(response_end(b"HTTP/1.1 429 Too Many\r\ncontent-length: 0\r\n\r\n").is_err());
        assert!(response_end(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").is_err());
    }
}

//! Connects a subscriber: TCP, WebSocket upgrade, then authentication or subscription. Handshakes are
//! blocking and sequential, and are not measured.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::LabError;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// GUILDS, GUILD_MESSAGES and MESSAGE_CONTENT.
const INTENTS: u32 = 1 | 1 << 9 | 1 << 15;
/// Largest frame accepted during the handshake.
const FRAME_MAX: usize = 16 << 20;

#[derive(Debug, Clone)]
pub(super) enum SubscribeProtocol {
    /// HELLO, IDENTIFY, READY, then GUILD_CREATE for the only guild. Tokens are used round-robin.
    Session { address: SocketAddr, tokens: Vec<String> },
    /// NATS `SUB`, followed by a PING to confirm that it was processed.
    Subject { address: SocketAddr },
    /// The request path selects the subscription.
    Path { address: SocketAddr, path: &'static str },
}

#[derive(Debug)]
pub(super) struct Subscribed {
    pub stream: TcpStream,
    /// Bytes received after the last handshake response.
    pub unread: Vec<u8>,
    /// The last dispatch sequence number.
    pub seq: u64,
}

impl SubscribeProtocol {
    pub(super) fn subscribe(&self, i: usize) -> Result<Subscribed, LabError> {
        let (address, path) = match self {
            SubscribeProtocol::Session { address, .. } => (*address, "/?v=10&encoding=json"),
            SubscribeProtocol::Subject { address } => (*address, "/"),
            SubscribeProtocol::Path { address, path } => (*address, *path),
        };
        let stream = TcpStream::connect(address).map_err(LabError::io("connect a subscriber"))?;
        stream.set_nodelay(true).map_err(LabError::io("set TCP_NODELAY"))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).map_err(LabError::io("set a timeout"))?;
        let mut handshake = Handshake { stream, unread: Vec::new() };
        handshake.upgrade(path)?;
        let seq = match self {
            SubscribeProtocol::Session { tokens, .. } => handshake.identify(&tokens[i % tokens.len()])?,
            SubscribeProtocol::Subject { .. } => {
                handshake
                    .send(2, b"CONNECT {\"verbose\":false,\"pedantic\":false}\r\nSUB m 1\r\nPING\r\n")?;
                while !String::from_utf8_lossy(&handshake.read_frame()?).contains("PONG") {}
                0
            }
            SubscribeProtocol::Path { .. } => 0,
        };
        handshake.stream.set_nonblocking(true).map_err(LabError::io("make a socket non-blocking"))?;
        Ok(Subscribed { stream: handshake.stream, unread: handshake.unread, seq })
    }
}

struct Handshake {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Handshake {
    fn upgrade(&mut self, path: &str) -> Result<(), LabError> {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: bench\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        );
        self.stream
            .write_all(request.as_bytes())
            .map_err(LabError::io("send the WebSocket upgrade request"))?;
        loop {
            if let Some(end) = self.unread.windows(4).position(|part| part == b"\r\n\r\n") {
                let head: Vec<u8> = self.unread.drain(..end + 4).collect();
                if head.starts_with(b"HTTP/1.1 101") {
                    return Ok(());
                }
                let head = String::from_utf8_lossy(&head);
                return Err(LabError::parse("the WebSocket upgrade response (expected 101)", head));
            }
            self.read()?;
        }
    }

    fn identify(&mut self, token: &str) -> Result<u64, LabError> {
        let hello = self.read_frame()?;
        if !hello.windows(7).any(|part| part == b"\"op\":10") {
            return Err(LabError::parse("a HELLO", String::from_utf8_lossy(&hello)));
        }
        let identify = format!(
            "{{\"op\":2,\"d\":{{\"token\":\"Bot {token}\",\"intents\":{INTENTS},\"properties\":\
             {{\"os\":\"linux\",\"browser\":\"bench\",\"device\":\"bench\"}}}}}}"
        );
        self.send(1, identify.as_bytes())?;
        loop {
            let frame = self.read_frame()?;
            let event: serde_json::Value = serde_json::from_slice(&frame).unwrap_or_default();
            match (event["op"].as_u64(), event["t"].as_str()) {
                (Some(0), Some("GUILD_CREATE")) => return Ok(event["s"].as_u64().unwrap_or_default()),
                (Some(0), _) => {}
                _ => return Err(LabError::parse("READY and GUILD_CREATE", String::from_utf8_lossy(&frame))),
            }
        }
    }

    fn send(&mut self, opcode: u8, payload: &[u8]) -> Result<(), LabError> {
        self.stream.write_all(&encode_frame(opcode, payload)).map_err(LabError::io("send a handshake frame"))
    }

    /// Returns the next frame's payload.
    fn read_frame(&mut self) -> Result<Vec<u8>, LabError> {
        loop {
            if let Some((start, end)) = payload_range(&self.unread) {
                if end - start > FRAME_MAX || self.unread[0] & 0x0f == 8 {
                    return Err(LabError::parse("a handshake frame", String::from_utf8_lossy(&self.unread)));
                }
                let payload = self.unread[start..end].to_vec();
                self.unread.drain(..end);
                return Ok(payload);
            }
            self.read()?;
        }
    }

    fn read(&mut self) -> Result<(), LabError> {
        let mut buffer = [0; 4096];
        match self.stream.read(&mut buffer).map_err(LabError::io("read a handshake response"))? {
            0 => Err(LabError::parse("a handshake response", "unexpected end of stream")),
            count => {
                self.unread.extend_from_slice(&buffer[..count]);
                Ok(())
            }
        }
    }
}

/// The payload range of the first frame, once the frame is complete.
fn payload_range(bytes: &[u8]) -> Option<(usize, usize)> {
    let short_len = usize::from(*bytes.get(1)? & 0x7f);
    let (start, length): (usize, usize) = match short_len {
        126 => (4, usize::from(u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?))),
        127 => (10, usize::try_from(u64::from_be_bytes(bytes.get(2..10)?.try_into().ok()?)).ok()?),
        short_len => (2, short_len),
    };
    let end = start.checked_add(length)?;
    (bytes.len() >= end).then_some((start, end))
}

/// Encodes a client frame. The mask is zero, which is fine for a benchmark.
pub(super) fn encode_frame(opcode: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x80 | opcode];
    match u16::try_from(payload.len()) {
        Ok(short_len @ 0..126) => bytes.push(0x80 | short_len as u8),
        length => {
            bytes.push(0x80 | 126);
            bytes.extend(length.unwrap_or(u16::MAX).to_be_bytes());
        }
    }
    bytes.extend([0; 4]);
    bytes.extend_from_slice(payload);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_complete_only_with_last_byte() {
        for (head, start) in
            [(vec![0x81, 3], 2), (vec![0x81, 126, 0, 3], 4), (vec![0x81, 127, 0, 0, 0, 0, 0, 0, 0, 3], 10)]
        {
            let bytes = [&head[..], b"abc"].concat();
            assert_eq!(payload_range(&bytes), Some((start, start + 3)));
            assert!((0..bytes.len()).all(|cut| payload_range(&bytes[..cut]).is_none()));
        }
    }

    #[test]
    fn client_frames_are_masked() {
        assert_eq!(encode_frame(1, b"hi"), [0x81, 0x82, 0, 0, 0, 0, b'h', b'i']);
        assert_eq!(encode_frame(2, &[0; 300])[..4], [0x82, 0xfe, 1, 44]);
    }
}

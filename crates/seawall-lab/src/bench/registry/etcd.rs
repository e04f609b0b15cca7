//! Minimal gRPC client for the etcd baseline, supporting only put and read.
//!
//! A request is a HEADERS frame and a DATA frame with one message. A response ends with the trailers that
//! close its stream. A general-purpose client would use more CPU than the servers do, and only two messages
//! are needed:
//!
//! ```text
//! PutRequest    key = 1, value = 2
//! RangeRequest  key = 1, serializable = 7
//! ```

use std::net::SocketAddr;

use super::{Operation, VALUE};
use crate::LabError;
use crate::bench::transport::{Transport, wrong_response};

/// Frame types and flags (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_HEADER_LEN: usize = 9;
/// Our flow-control window. The server's window, 64 KiB, is many times what one connection's clients have in
/// flight.
const WINDOW_SIZE: u32 = 1 << 30;
/// The connection-level window starts at this size regardless of SETTINGS.
const INITIAL_WINDOW_SIZE: u32 = 65_535;

/// One connection, with one in-flight request per slot.
#[derive(Debug)]
pub(super) struct Connection {
    transport: Transport,
    slots: Vec<Slot>,
    next_stream: u32,
    /// Bytes received since the last WINDOW_UPDATE.
    window_used: u32,
}

#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    stream: u32,
    /// Response bytes received so far.
    bytes: usize,
}

impl Connection {
    pub(super) async fn open(address: SocketAddr, slots: usize) -> Result<Connection, LabError> {
        let mut transport = Transport::connect(address).await?;
        transport.out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // Setting 4 is SETTINGS_INITIAL_WINDOW_SIZE, the per-stream window.
        encode_frame(&mut transport.out, (SETTINGS, 0, 0), &[&[0, 4], &WINDOW_SIZE.to_be_bytes()]);
        let increment = (WINDOW_SIZE - INITIAL_WINDOW_SIZE).to_be_bytes();
        encode_frame(&mut transport.out, (WINDOW_UPDATE, 0, 0), &[&increment]);
        Ok(Connection { transport, slots: vec![Slot::default(); slots], next_stream: 1, window_used: 0 })
    }

    pub(super) fn queue_request(&mut self, operation: Operation, slot: usize, key: &str) {
        let mut message = Vec::with_capacity(2 * VALUE.len());
        encode_field(&mut message, 1, key.as_bytes());
        let method = match operation {
            Operation::Put => {
                encode_field(&mut message, 2, &VALUE);
                "/etcdserverpb.KV/Put"
            }
            Operation::Read => "/etcdserverpb.KV/Range",
            Operation::StaleRead => {
                message.extend_from_slice(&[7 << 3, 1]);
                "/etcdserverpb.KV/Range"
            }
        };
        let (stream, out) = (self.next_stream, &mut self.transport.out);
        // HPACK (RFC 7541): POST and http from the static table, then the path, content type and `te` as
        // literals.
        let (before, after) = (b"\x83\x86\x04", b"\x0f\x10\x10application/grpc\x00\x02te\x08trailers");
        let block: [&[u8]; 4] = [before, &[method.len() as u8], method.as_bytes(), after];
        encode_frame(out, (HEADERS, END_HEADERS, stream), &block);
        // gRPC message prefix: uncompressed flag and length.
        let length = (message.len() as u32).to_be_bytes();
        encode_frame(out, (DATA, END_STREAM, stream), &[&[0], &length, &message]);
        self.slots[slot] = Slot { stream, bytes: 0 };
        self.next_stream += 2;
    }

    /// Waits for a complete response and returns its slot.
    pub(super) async fn next_response(&mut self, operation: Operation) -> Result<usize, LabError> {
        loop {
            let raw_frame = self.transport.read_response(frame_end).await?;
            let (header, payload) = raw_frame.split_at(FRAME_HEADER_LEN);
            let (kind, flags) = (header[3], header[4]);
            let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
            let slot = self.slots.iter().position(|slot| slot.stream == stream);
            match (kind, slot) {
                (DATA, Some(slot)) => {
                    self.slots[slot].bytes += payload.len();
                    self.window_used += payload.len() as u32;
                    if self.window_used >= WINDOW_SIZE / 2 {
                        let increment = std::mem::take(&mut self.window_used).to_be_bytes();
                        encode_frame(&mut self.transport.out, (WINDOW_UPDATE, 0, 0), &[&increment]);
                    }
                }
                (HEADERS, Some(slot)) if flags & END_STREAM != 0 => {
                    let min_len = if operation == Operation::Put { 1 } else { VALUE.len() };
                    if self.slots[slot].bytes >= min_len {
                        return Ok(slot);
                    }
                    return Err(wrong_response("etcd", operation.name(), payload, "a whole message"));
                }
                (RST_STREAM | GOAWAY, _) => {
                    return Err(wrong_response("etcd", operation.name(), payload, "a response"));
                }
                (SETTINGS, _) if flags & ACK == 0 => {
                    encode_frame(&mut self.transport.out, (SETTINGS, ACK, 0), &[]);
                }
                (PING, _) if flags & ACK == 0 => {
                    let payload = payload.to_vec();
                    encode_frame(&mut self.transport.out, (PING, ACK, 0), &[&payload]);
                }
                _ => (),
            }
        }
    }
}

/// Appends a frame with the given type, flags, stream id and payload.
fn encode_frame(out: &mut Vec<u8>, (kind, flags, stream): (u8, u8, u32), payload: &[&[u8]]) {
    let length: usize = payload.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&(length as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    payload.iter().for_each(|part| out.extend_from_slice(part));
}

/// The length of the first frame, once it is complete.
fn frame_end(bytes: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes([0, *bytes.first()?, *bytes.get(1)?, *bytes.get(2)?]);
    let end = FRAME_HEADER_LEN + length as usize;
    (end <= bytes.len()).then_some(end)
}

/// Appends a length-delimited protobuf field.
fn encode_field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | 2);
    let mut remaining = bytes.len();
    while remaining >= 0x80 {
        out.push(remaining as u8 | 0x80);
        remaining >>= 7;
    }
    out.push(remaining as u8);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_ends_after_declared_length() {
        let mut out = Vec::new();
        encode_frame(&mut out, (DATA, END_STREAM, 5), &[b"ab", b"c"]);
        assert_eq!(out, b"\0\0\x03\0\x01\0\0\0\x05abc");
        assert_eq!(frame_end(&[&out[..], b"\0"].concat()), Some(out.len()));
        for cut in 0..out.len() {
            assert_eq!(frame_end(&out[..cut]), None, "{cut}");
        }
    }

    #[test]
    fn field_length_is_a_varint() {
        let mut out = Vec::new();
        encode_field(&mut out, 2, &VALUE);
        assert_eq!((&out[..3], out.len()), (&[0x12, 0x80, 0x02][..], 259));
    }
}

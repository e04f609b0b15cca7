//! Incremental WebSocket message decoder. The input may be split at any byte.

use std::ops::Range;

use super::close;
use super::frame::{self, Limits, Opcode, ParsedHeader, ProtocolError};

/// The default maximum message size, the same as that of Discord's gateway.
pub const MESSAGE_MAX: u32 = 4096;

/// The decoding state of one connection: 16 bytes, unless a frame or message is incomplete.
#[derive(Debug)]
pub struct Decoder {
    partial: Option<Box<Partial>>,
    message_max: u32,
    /// Set after a close frame or an error. Further input is ignored.
    is_closed: bool,
}

/// Buffered parts of an incomplete frame or message.
#[derive(Debug, Default)]
struct Partial {
    /// The beginning of a frame, still masked.
    frame: Vec<u8>,
    /// The fragments of a message received so far.
    message: Option<Message>,
}

#[derive(Debug)]
struct Message {
    opcode: Opcode,
    /// Unmasked.
    bytes: Vec<u8>,
}

/// A message or control frame from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'e> {
    /// A text message.
    Text(&'e str),
    /// A binary message.
    Binary(&'e [u8]),
    /// A ping. Respond with a pong that has the same payload.
    Ping(&'e [u8]),
    /// A response to a ping, or an unsolicited heartbeat.
    Pong(&'e [u8]),
    /// The client's close frame. Respond with a close frame.
    Close {
        /// The status code. If there is none, respond without one.
        code: Option<u16>,
        /// The human-readable reason.
        reason: &'e str,
    },
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder::new(MESSAGE_MAX)
    }
}

impl Decoder {
    /// Creates a decoder that accepts messages of up to `message_max` bytes.
    #[must_use]
    pub fn new(message_max: u32) -> Decoder {
        Decoder { partial: None, message_max, is_closed: false }
    }

    /// Decodes newly read bytes. Consume all events before feeding more: an incomplete frame is saved only
    /// when [`Events`] reaches it, so dropping [`Events`] early loses input.
    pub fn feed<'d>(&'d mut self, bytes: &'d mut [u8]) -> Events<'d> {
        Events { decoder: self, bytes, offset: 0, reassembled: Vec::new() }
    }

    /// Heap memory held for incomplete frames and messages, in bytes.
    #[must_use]
    pub fn heap_size(&self) -> usize {
        let Some(partial) = &self.partial else { return 0 };
        let message = partial.message.as_ref().map_or(0, |message| message.bytes.capacity());
        size_of::<Partial>() + partial.frame.capacity() + message
    }

    fn limits(&self) -> Limits {
        let message = self.partial.as_ref().and_then(|partial| partial.message.as_ref());
        Limits { partial_len: message.map(|message| message.bytes.len()), message_max: self.message_max }
    }

    /// Ignores all input after a close frame or an error; sections 1.4 and 7.1.7.
    fn end(&mut self) {
        self.is_closed = true;
        self.partial = None;
    }

    fn free_if_empty(&mut self) {
        if self.partial.as_ref().is_some_and(|p| p.frame.is_empty() && p.message.is_none()) {
            self.partial = None;
        }
    }
}

/// The events in the bytes of one read.
#[derive(Debug)]
#[must_use = "unconsumed events are lost"]
pub struct Events<'d> {
    decoder: &'d mut Decoder,
    bytes: &'d mut [u8],
    offset: usize,
    /// Backs the last event, if it was reassembled from pieces.
    reassembled: Vec<u8>,
}

/// A complete, unmasked payload.
enum Payload {
    /// A range of the caller's buffer.
    Borrowed(Range<usize>),
    /// Reassembled bytes, and the offset at which the payload starts.
    Owned(Vec<u8>, usize),
}

struct Frame {
    /// `None` for a continuation frame.
    opcode: Option<Opcode>,
    is_final: bool,
    payload: Payload,
}

impl Events<'_> {
    /// The next complete event, if any. Nothing follows an error.
    #[expect(
        clippy::should_implement_trait,
        reason = "an event borrows from `self`, which `Iterator` does not allow"
    )]
    pub fn next(&mut self) -> Option<Result<Event<'_>, ProtocolError>> {
        self.reassembled = Vec::new();
        if self.decoder.is_closed {
            return None;
        }
        let (opcode, payload) = match self.next_message() {
            Ok(None) => return None,
            Ok(Some(complete)) => complete,
            Err(error) => {
                self.decoder.end();
                return Some(Err(error));
            }
        };
        let payload = match payload {
            Payload::Borrowed(range) => &self.bytes[range],
            Payload::Owned(bytes, begin) => {
                self.reassembled = bytes;
                &self.reassembled[begin..]
            }
        };
        let event = event(opcode, payload);
        if matches!(event, Err(_) | Ok(Event::Close { .. })) {
            self.decoder.end();
        }
        Some(event)
    }

    /// The next complete message or control frame.
    fn next_message(&mut self) -> Result<Option<(Opcode, Payload)>, ProtocolError> {
        while let Some(Frame { opcode, is_final, payload }) = self.next_frame()? {
            match opcode {
                Some(opcode) if is_final => return Ok(Some((opcode, payload))),
                Some(opcode) => {
                    let bytes = match payload {
                        Payload::Borrowed(range) => self.bytes[range].to_vec(),
                        Payload::Owned(mut bytes, begin) => {
                            bytes.drain(..begin);
                            bytes
                        }
                    };
                    let partial = self.decoder.partial.get_or_insert_default();
                    partial.message = Some(Message { opcode, bytes });
                }
                None => {
                    let fragment = match &payload {
                        Payload::Borrowed(range) => &self.bytes[range.clone()],
                        Payload::Owned(bytes, begin) => &bytes[*begin..],
                    };
                    // `next_frame` has already rejected a continuation without a message.
                    let Some(partial) = &mut self.decoder.partial else { continue };
                    let Some(message) = &mut partial.message else { continue };
                    message.bytes.extend_from_slice(fragment);
                    if is_final && let Some(message) = partial.message.take() {
                        self.decoder.free_if_empty();
                        return Ok(Some((message.opcode, Payload::Owned(message.bytes, 0))));
                    }
                }
            }
        }
        Ok(None)
    }

    /// The next complete frame. An incomplete one is saved for the next call.
    fn next_frame(&mut self) -> Result<Option<Frame>, ProtocolError> {
        let limits = self.decoder.limits();
        if let Some(partial) = self.decoder.partial.as_mut().filter(|partial| !partial.frame.is_empty()) {
            // Copy only the missing bytes, so that later frames are decoded in place again.
            let head = loop {
                let (needed, head) = match frame::parse_header(&partial.frame, limits)? {
                    ParsedHeader::Incomplete(needed) => (needed, None),
                    ParsedHeader::Complete(head) => (head.frame_len, Some(head)),
                };
                let missing = needed - partial.frame.len();
                let copied = missing.min(self.bytes.len() - self.offset);
                partial.frame.extend_from_slice(&self.bytes[self.offset..self.offset + copied]);
                self.offset += copied;
                match head {
                    _ if copied < missing => return Ok(None),
                    Some(head) => break head,
                    None => {}
                }
            };
            let mut bytes = std::mem::take(&mut partial.frame);
            frame::unmask(&mut bytes[head.header_len..], head.key);
            self.decoder.free_if_empty();
            let payload = Payload::Owned(bytes, head.header_len);
            return Ok(Some(Frame { opcode: head.opcode, is_final: head.is_final, payload }));
        }
        let rest = &mut self.bytes[self.offset..];
        match frame::parse_header(rest, limits)? {
            ParsedHeader::Complete(head) if head.frame_len <= rest.len() => {
                frame::unmask(&mut rest[head.header_len..head.frame_len], head.key);
                let payload = Payload::Borrowed(self.offset + head.header_len..self.offset + head.frame_len);
                self.offset += head.frame_len;
                Ok(Some(Frame { opcode: head.opcode, is_final: head.is_final, payload }))
            }
            _ if rest.is_empty() => Ok(None),
            _ => {
                self.decoder.partial.get_or_insert_default().frame = rest.to_vec();
                self.offset = self.bytes.len();
                Ok(None)
            }
        }
    }
}

fn event(opcode: Opcode, payload: &[u8]) -> Result<Event<'_>, ProtocolError> {
    Ok(match opcode {
        Opcode::Text => Event::Text(std::str::from_utf8(payload).map_err(|_| ProtocolError::Text)?),
        Opcode::Binary => Event::Binary(payload),
        Opcode::Ping => Event::Ping(payload),
        Opcode::Pong => Event::Pong(payload),
        Opcode::Close => {
            let (code, reason) = close::parse(payload)?;
            Event::Close { code, reason }
        }
    })
}

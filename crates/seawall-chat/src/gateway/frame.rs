//! Encodes WebSocket frames. Each event is serialized once, and compressed once per compression in use.
//!
//! A [`Slot`] is an entry with its lazily built encodings. The sequence number, the only part that differs
//! between recipients, comes last in the JSON, so a frame is a header, a shared body and a short suffix.

use std::borrow::Cow;
use std::sync::OnceLock;

use bytes::Bytes;
use seawall_net::ws::{Opcode, header};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

pub use super::compress::Compression;
use super::compress::{self, ZLIB_HEADER, ZSTD_HEADER};
use super::cursor::has_content;
use super::entry::{Entry, EntryBody};
use crate::event::EventKind;

/// The compression state of one connection: two bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Codec {
    compression: Compression,
    /// Whether the stream header has been sent.
    header_sent: bool,
}

impl Codec {
    #[must_use]
    pub fn new(compression: Compression) -> Codec {
        Codec { compression, header_sent: false }
    }

    /// Returns the stream header on the first call, and nothing afterwards.
    fn take_header(&mut self) -> &'static [u8] {
        match self.compression {
            _ if std::mem::replace(&mut self.header_sent, true) => &[],
            Compression::None => &[],
            Compression::Zlib => &ZLIB_HEADER,
            Compression::Zstd => &ZSTD_HEADER,
        }
    }
}

/// An entry and its wire encodings.
#[derive(Debug)]
pub struct Slot {
    entry: Entry,
    full: Encoded,
    /// The encoding without message content. Unused for events that have none.
    redacted: OnceLock<Encoded>,
}

/// A dispatch up to its sequence number, as text and (on demand) deflated.
#[derive(Debug)]
struct Encoded {
    text: Bytes,
    deflated: OnceLock<Bytes>,
}

impl Encoded {
    fn new(text: Bytes) -> Encoded {
        Encoded { text, deflated: OnceLock::new() }
    }
}

/// A slot's size without its texts, including allocator overhead.
const SLOT_BYTES: usize = 384;

impl Slot {
    /// Wraps an entry. Its payload becomes a slice of the encoded text, so it is stored once.
    #[must_use]
    pub fn new(mut entry: Entry) -> Slot {
        let mut text = Bytes::new();
        if let EntryBody::Dispatch { t, d, .. } = &mut entry.body {
            let (encoded, offset) = prefix(*t, d);
            *d = encoded.slice(offset..offset + d.len());
            text = encoded;
        }
        Slot { entry, full: Encoded::new(text), redacted: OnceLock::new() }
    }

    #[must_use]
    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Upper bound on the slot's memory use, assuming that every encoding gets built.
    #[must_use]
    pub fn cost(&self) -> usize {
        let encodings = match &self.entry.body {
            EntryBody::Dispatch { t, .. } if has_content(*t) => 4,
            _ => 2,
        };
        SLOT_BYTES + encodings * self.full.text.len()
    }

    /// Returns the dispatch up to its sequence number, or `None` for other entries.
    fn encoded(&self, with_content: bool) -> Option<&Encoded> {
        let EntryBody::Dispatch { t, d, .. } = &self.entry.body else { return None };
        if with_content || !has_content(*t) {
            return Some(&self.full);
        }
        Some(self.redacted.get_or_init(|| Encoded::new(prefix(*t, &without_content(d)).0)))
    }

    /// Returns the dispatch's payload with or without message content, or `None` for other entries. A replay
    /// uses it to collect missed dispatches.
    #[must_use]
    pub fn payload(&self, with_content: bool) -> Option<Bytes> {
        match &self.entry.body {
            EntryBody::Dispatch { t, d, .. } if !with_content && has_content(*t) => {
                Some(without_content(d).into())
            }
            EntryBody::Dispatch { d, .. } => Some(d.clone()),
            _ => None,
        }
    }
}

/// Returns `{"op":0,"t":"…","d":…,"s":` and the offset of the payload in it.
fn prefix(t: EventKind, d: &[u8]) -> (Bytes, usize) {
    let name = t.name().as_bytes();
    let parts = [br#"{"op":0,"t":""#, name, br#"","d":"#, d, br#","s":"#];
    let offset = parts.iter().take(3).map(|p| p.len()).sum();
    (parts.concat().into(), offset)
}

/// Empties `content`, `embeds`, `attachments` and `components`, also in the referenced message. A malformed
/// payload becomes `{}`.
fn without_content(d: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(d.len());
    if redact(d, &mut out, REPLY_DEPTH_MAX).is_none() {
        out.clear();
        out.extend_from_slice(b"{}");
    }
    out
}

/// Maximum nesting of `referenced_message`. Discord sends one level.
const REPLY_DEPTH_MAX: u32 = 4;

fn redact(d: &[u8], out: &mut Vec<u8>, depth: u32) -> Option<()> {
    let fields = serde_json::Deserializer::from_slice(d).deserialize_map(FieldsVisitor).ok()?;
    out.push(b'{');
    for (index, (name, value)) in fields.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, &name).ok()?;
        out.push(b':');
        match &*name {
            "content" => out.extend_from_slice(br#""""#),
            "embeds" | "attachments" | "components" => out.extend_from_slice(b"[]"),
            "referenced_message" if value.get() != "null" => {
                redact(value.get().as_bytes(), out, depth.checked_sub(1)?)?;
            }
            _ => out.extend_from_slice(value.get().as_bytes()),
        }
    }
    out.push(b'}');
    Some(())
}

/// Collects an object's fields in order, leaving the values unparsed.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Vec<(Cow<'de, str>, &'de RawValue)>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(fields)
    }
}

/// Appends a dispatch frame with sequence number `seq`. Does nothing for other entries.
pub fn write_dispatch(out: &mut Vec<u8>, slot: &Slot, seq: u64, with_content: bool, codec: &mut Codec) {
    let Some(Encoded { text, deflated }) = slot.encoded(with_content) else { return };
    let mut digits = [0; SUFFIX_MAX];
    let suffix = suffix(seq, &mut digits);
    let stream_header = codec.take_header();
    let (opcode, len) = match codec.compression {
        Compression::None => (Opcode::Text, text.len() + suffix.len()),
        Compression::Zlib => {
            let deflated = deflated.get_or_init(|| compress::deflate(text));
            (Opcode::Binary, stream_header.len() + deflated.len() + compress::stored_len(suffix.len()))
        }
        Compression::Zstd => {
            let len = compress::raw_len(text.len()) + compress::raw_len(suffix.len());
            (Opcode::Binary, stream_header.len() + len)
        }
    };
    out.reserve(len + HEADER_MAX);
    header(opcode, len, out);
    out.extend_from_slice(stream_header);
    match codec.compression {
        Compression::None => {
            out.extend_from_slice(text);
            out.extend_from_slice(suffix);
        }
        Compression::Zlib => {
            out.extend_from_slice(deflated.get_or_init(|| compress::deflate(text)));
            compress::put_stored(out, suffix);
        }
        Compression::Zstd => {
            compress::put_raw(out, text);
            compress::put_raw(out, suffix);
        }
    }
}

/// Appends a frame that is not from the ring, such as HELLO, READY or a heartbeat ACK. `text` is the whole
/// payload.
pub fn write_control(out: &mut Vec<u8>, text: &str, codec: &mut Codec) {
    let text = text.as_bytes();
    let stream_header = codec.take_header();
    match codec.compression {
        Compression::None => {
            header(Opcode::Text, text.len(), out);
            out.extend_from_slice(text);
        }
        Compression::Zlib => {
            let deflated = compress::deflate(text);
            header(Opcode::Binary, stream_header.len() + deflated.len() + compress::stored_len(0), out);
            out.extend_from_slice(stream_header);
            out.extend_from_slice(&deflated);
            compress::put_stored(out, &[]);
        }
        Compression::Zstd => {
            header(Opcode::Binary, stream_header.len() + compress::raw_len(text.len()), out);
            out.extend_from_slice(stream_header);
            compress::put_raw(out, text);
        }
    }
}

/// Maximum size of a server's frame header.
const HEADER_MAX: usize = 10;
/// Twenty digits and a brace.
const SUFFIX_MAX: usize = 21;

/// Formats the sequence number and the closing brace.
fn suffix(seq: u64, digits: &mut [u8; SUFFIX_MAX]) -> &[u8] {
    let mut at = SUFFIX_MAX - 1;
    digits[at] = b'}';
    let mut rest = seq;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            return &digits[at..];
        }
    }
}

#[cfg(test)]
mod tests;

//! The WebSocket decoder.

use seawall_net::ws::{Decoder, Event, ProtocolError};

/// Small enough for inputs to exceed, and large enough for a length of two bytes.
const MESSAGE_MAX: u32 = 256;

pub(super) fn frames(input: &[u8]) {
    let (whole, _) = decode_split(input, &[], MESSAGE_MAX);
    for size in super::piece_sizes(input) {
        let cuts: Vec<usize> = (size..input.len()).step_by(size).collect();
        let (events, heap_size) = decode_split(input, &cuts, MESSAGE_MAX);
        assert_eq!(events, whole, "in pieces of {size}");
        assert!(heap_size <= 4 * MESSAGE_MAX as usize + 200, "{heap_size}");
    }

    for (index, event) in whole.iter().enumerate() {
        match event {
            OwnedEvent::Text(text) => assert!(text.len() <= MESSAGE_MAX as usize),
            OwnedEvent::Binary(bytes) => assert!(bytes.len() <= MESSAGE_MAX as usize),
            OwnedEvent::Ping(bytes) | OwnedEvent::Pong(bytes) => assert!(bytes.len() <= 125),
            OwnedEvent::Close(..) | OwnedEvent::Fault(_) => assert_eq!(index + 1, whole.len()),
        }
    }
}

/// An owned [`Event`] or error. The corpus files contain its `Debug` output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OwnedEvent {
    Text(String),
    Binary(Vec<u8>),
    Ping(Vec<u8>),
    Pong(Vec<u8>),
    Close(Option<u16>, String),
    Fault(ProtocolError),
}

pub(crate) fn text(s: &str) -> OwnedEvent {
    OwnedEvent::Text(s.to_owned())
}

pub(crate) fn feed(decoder: &mut Decoder, bytes: &[u8], decoded: &mut Vec<OwnedEvent>) {
    let mut buffer = bytes.to_vec();
    let mut events = decoder.feed(&mut buffer);
    while let Some(event) = events.next() {
        decoded.push(match event {
            Ok(Event::Text(s)) => text(s),
            Ok(Event::Binary(b)) => OwnedEvent::Binary(b.to_vec()),
            Ok(Event::Ping(b)) => OwnedEvent::Ping(b.to_vec()),
            Ok(Event::Pong(b)) => OwnedEvent::Pong(b.to_vec()),
            Ok(Event::Close { code, reason }) => OwnedEvent::Close(code, reason.to_owned()),
            Err(error) => OwnedEvent::Fault(error),
        });
    }
}

/// Decodes `bytes`, split at each offset in `cuts`. Returns the events and the decoder's heap size.
pub(crate) fn decode_split(bytes: &[u8], cuts: &[usize], message_max: u32) -> (Vec<OwnedEvent>, usize) {
    let (mut decoder, mut decoded, mut begin) = (Decoder::new(message_max), Vec::new(), 0);
    for end in cuts.iter().copied().chain([bytes.len()]) {
        feed(&mut decoder, &bytes[begin..end], &mut decoded);
        begin = end;
    }
    (decoded, decoder.heap_size())
}

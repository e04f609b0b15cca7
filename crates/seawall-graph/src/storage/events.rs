//! Encodes and decodes the change events that are committed with each write.
//!
//! An event's key is an object's id or an association's (`id1`, `atype`, `id2`), and its body starts with a
//! kind byte. The store appends the numbers that only the commit knows (version, count). If the statement
//! touched no row there are no numbers, and the event is ignored.
//!
//! ```text
//! object:  key id            body 0                        numbers version …
//! put:     key id1 atype id2 body 3 micros: u64 data…      numbers version count step
//! old put: key id1 atype id2 body 1 seconds: u32 data…     numbers version count step
//! delete:  key id1 atype id2 body 2                        numbers version count step
//! ```
//!
//! Keys are big-endian, bodies little-endian.

use bytes::Bytes;
use seawall_store::Event;

use super::plan::EdgeKey;
use crate::call::{AssocType, Data, Time, Version};
use crate::id::Id;
use crate::message::Change;

const TOPIC: &str = "graph";
/// The key is the new revision.
const SCHEMA_TOPIC: &str = "graph-schema";

const OBJECT: u8 = 0;
/// Only decoded: events from earlier releases stay in the change stream after an upgrade.
const PUT_SECONDS: u8 = 1;
const DELETE: u8 = 2;
const PUT: u8 = 3;

/// Length of the numbers that a list statement returns.
const LIST_NUMBERS_LEN: usize = 24;

/// An object was created, updated or deleted; statement `op` returns its version.
pub(super) fn object(id: Id, op: usize) -> Event {
    new_event(id.get().to_be_bytes().to_vec(), vec![OBJECT], op)
}

/// An association was added or overwritten.
pub(super) fn put(edge: EdgeKey, time: Time, data: &Data, op: usize) -> Event {
    let mut body = Vec::with_capacity(9 + data.bytes().len() + LIST_NUMBERS_LEN);
    body.push(PUT);
    body.extend_from_slice(&time.as_micros().to_le_bytes());
    body.extend_from_slice(data.bytes());
    new_event(key(edge), body, op)
}

pub(super) fn delete(edge: EdgeKey, op: usize) -> Event {
    new_event(key(edge), vec![DELETE], op)
}

pub(super) fn schema(revision: u64) -> Event {
    Event::new(SCHEMA_TOPIC, &revision.to_be_bytes(), Vec::new())
}

/// The schema revision that an event announces, if any.
pub(super) fn schema_revision(event: &Event) -> Option<u64> {
    event.key.first_chunk().filter(|_| event.topic == SCHEMA_TOPIC).map(|key| u64::from_be_bytes(*key))
}

fn key(edge: EdgeKey) -> Vec<u8> {
    let mut key = Vec::with_capacity(18);
    key.extend_from_slice(&edge.id1.get().to_be_bytes());
    key.extend_from_slice(&edge.atype.0.to_be_bytes());
    key.extend_from_slice(&edge.id2.get().to_be_bytes());
    key
}

fn new_event(key: Vec<u8>, body: Vec<u8>, op: usize) -> Event {
    Event { topic: TOPIC.to_owned(), key, body, numbers: Some(op) }
}

/// Decodes an event. `None` if nothing changed, or if this build does not know the event.
pub(super) fn decode(event: Event) -> Option<Change> {
    if event.topic != TOPIC {
        return None;
    }
    let (kind, rest) = event.body.split_first()?;
    if *kind == OBJECT {
        let id = id(&event.key)?;
        return Some(Change::Object { id, version: Version(number(rest, 0)?), new: None });
    }
    let (id1, rest_of_key) = event.key.split_at_checked(8)?;
    let (atype, id2) = rest_of_key.split_at_checked(2)?;
    let (id1, atype, id2) = (id(id1)?, AssocType(u16::from_be_bytes(atype.try_into().ok()?)), id(id2)?);
    let (payload, numbers) = rest.split_at_checked(rest.len().checked_sub(LIST_NUMBERS_LEN)?)?;
    let (version, count) = (Version(number(numbers, 0)?), number(numbers, 1)?);
    let put = match *kind {
        PUT => Some((Time::from_micros(u64::from_le_bytes(*payload.first_chunk()?)), 9)),
        PUT_SECONDS => Some((Time::from_seconds(u32::from_le_bytes(*payload.first_chunk()?)), 5)),
        DELETE if payload.is_empty() => None,
        _ => return None,
    };
    let end = event.body.len() - LIST_NUMBERS_LEN;
    let new = put.map(|(time, start)| (time, Data::from(Bytes::from(event.body).slice(start..end))));
    Some(Change::Edge { id1, atype, version, count, id2, new })
}

fn id(bytes: &[u8]) -> Option<Id> {
    Id::try_from(u64::from_be_bytes(bytes.try_into().ok()?)).ok()
}

/// The n-th appended number; `None` if it is missing or negative.
fn number(bytes: &[u8], n: usize) -> Option<u64> {
    let (number, _) = bytes.get(n * 8..)?.split_first_chunk::<8>()?;
    u64::try_from(i64::from_le_bytes(*number)).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id_of(number: u64) -> Id {
        Id::try_from(number).unwrap()
    }

    fn with_numbers(mut event: Event, numbers: &[i64]) -> Event {
        event.body.extend(numbers.iter().flat_map(|n| n.to_le_bytes()));
        event
    }

    #[test]
    fn events_round_trip() {
        let edge = EdgeKey { id1: id_of(7), atype: AssocType(300), id2: id_of(1 << 60) };
        let data = Data::from(b"fields".to_vec());
        let change = |new| Change::Edge {
            id1: edge.id1,
            atype: edge.atype,
            version: Version(5),
            count: 2,
            id2: edge.id2,
            new,
        };
        let time = Time::from_micros(9_000_001);
        let event = with_numbers(put(edge, time, &data, 0), &[5, 2, 1]);
        assert_eq!(decode(event), Some(change(Some((time, data.clone())))));
        let legacy = with_numbers(new_event(key(edge), b"\x01\x09\0\0\0fields".to_vec(), 0), &[5, 2, 1]);
        assert_eq!(decode(legacy), Some(change(Some((Time::from_seconds(9), data)))));
        assert_eq!(decode(with_numbers(delete(edge, 0), &[5, 2, -1])), Some(change(None)));
        let object = with_numbers(object(id_of(7), 0), &[3, 7]);
        let expected = Change::Object { id: id_of(7), version: Version(3), new: None };
        assert_eq!(decode(object), Some(expected));
    }

    #[test]
    fn event_without_numbers_is_ignored() {
        let edge = EdgeKey { id1: id_of(7), atype: AssocType(1), id2: id_of(8) };
        assert_eq!(decode(delete(edge, 0)), None);
        assert_eq!(decode(object(id_of(7), 0)), None);
    }

    proptest! {
        #[test]
        fn fuzz_arbitrary_events_decode_without_panic(
            is_graph_topic in any::<bool>(),
            key in proptest::collection::vec(any::<u8>(), 0..24),
            body in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            let topic = if is_graph_topic { TOPIC } else { "other" };
            let decoded = decode(Event::new(topic, &key, body));
            prop_assert!(is_graph_topic || decoded.is_none());
        }

        /// Events that are nearly valid, but truncated.
        #[test]
        fn fuzz_truncated_events_decode_without_panic(kind in 0_u8..4, len in 0_usize..48, key in 0_usize..20) {
            let mut body = vec![1; len];
            if let Some(first) = body.first_mut() {
                *first = kind;
            }
            let _ = decode(Event::new(TOPIC, &vec![1; key], body));
        }
    }
}

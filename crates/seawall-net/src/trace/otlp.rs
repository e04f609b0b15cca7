//! The few protobuf messages of OTLP's trace service. The field numbers are those of opentelemetry-proto v1.

use std::collections::{BTreeMap, BTreeSet};

use super::http::ROUTE;
use super::span::{ERROR_TYPE, SpanData, Value};
use crate::varint;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// Bits of `Span.flags`, above the trace flags.
const HAS_IS_REMOTE: u32 = 0x100;
const IS_REMOTE: u32 = 0x200;
const STATUS_ERROR: u64 = 2;

#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(mut self, number: u64) -> Message {
        varint::put(&mut self.0, number);
        self
    }

    fn raw(mut self, bytes: &[u8]) -> Message {
        self.0.extend_from_slice(bytes);
        self
    }

    fn tag(self, field: u64, wire_type: u64) -> Message {
        self.varint(field << 3 | wire_type)
    }

    fn number(self, field: u64, number: u64) -> Message {
        self.tag(field, VARINT).varint(number)
    }

    fn bytes(self, field: u64, bytes: &[u8]) -> Message {
        self.tag(field, DELIMITED).varint(bytes.len() as u64).raw(bytes)
    }

    fn message(self, field: u64, message: Message) -> Message {
        self.bytes(field, &message.0)
    }

    /// A `KeyValue` with an `AnyValue`.
    fn attribute(self, field: u64, key: &str, value: &Value) -> Message {
        let value = match value {
            Value::Text(text) => Message::default().bytes(1, text.as_bytes()),
            Value::Number(number) => Message::default().number(3, number.cast_unsigned()),
        };
        self.message(field, Message::default().bytes(1, key.as_bytes()).message(2, value))
    }
}

/// An `ExportTraceServiceRequest` with one resource for each system. `process` has the attributes that they share.
pub(super) fn encode_request(spans: &[SpanData], process: &BTreeMap<String, String>) -> Vec<u8> {
    let systems: BTreeSet<&str> = spans.iter().map(|span| span.system).collect();
    let add_system = |request: Message, system: &str| {
        let mut attributes = process.clone();
        attributes.entry("service.name".to_owned()).or_insert_with(|| format!("seawall-{system}"));
        let resource = attributes.into_iter().fold(Message::default(), |resource, (key, text)| {
            resource.attribute(1, &key, &Value::Text(text.into()))
        });
        let scope = Message::default().bytes(1, b"seawall").bytes(2, env!("CARGO_PKG_VERSION").as_bytes());
        let own = spans.iter().filter(|span| span.system == system);
        let scope_spans =
            own.fold(Message::default().message(1, scope), |all, span| all.message(2, encode_span(span)));
        request.message(1, Message::default().message(1, resource).message(2, scope_spans))
    };
    systems.into_iter().fold(Message::default(), add_system).0
}

fn encode_span(span: &SpanData) -> Message {
    let name = match span.get(ROUTE) {
        Some(Value::Text(route)) => format!("{} {route}", span.name),
        _ => span.name.to_string(),
    };
    let mut message = Message::default()
        .bytes(1, &span.ids.trace)
        .bytes(2, &span.ids.span_id().to_be_bytes())
        .bytes(3, span.state.as_deref().unwrap_or_default().as_bytes())
        .bytes(5, name.as_bytes())
        .number(6, span.kind as u64);
    for (field, time) in [(7, span.start), (8, span.end)] {
        message = message.tag(field, FIXED_64).raw(&time.to_le_bytes());
    }
    let mut flags = u32::from(span.ids.flags) | HAS_IS_REMOTE;
    if let Some(parent) = span.parent {
        message = message.bytes(4, &parent.span_id.to_be_bytes());
        flags |= if parent.is_remote { IS_REMOTE } else { 0 };
    }
    message = span.attributes.iter().fold(message, |message, (key, value)| message.attribute(9, key, value));
    if span.get(ERROR_TYPE).is_some() {
        message = message.message(15, Message::default().number(3, STATUS_ERROR));
    }
    message.tag(16, FIXED_32).raw(&flags.to_le_bytes())
}

/// The number of rejected spans in an `ExportTraceServiceResponse`, and the collector's explanation.
pub(super) fn decode_rejection(response: &[u8]) -> Option<(u64, &[u8])> {
    let (_, partial_success) = find_field(response, 1)?;
    Some((find_field(partial_success, 1)?.0, find_field(partial_success, 2).unwrap_or_default().1))
}

/// The message of the `google.rpc.Status` that is the body of an error.
pub(super) fn decode_error(response: &[u8]) -> &[u8] {
    find_field(response, 2).unwrap_or_default().1
}

/// A field's value if it is a varint, and its contents if it is not.
fn find_field(mut message: &[u8], field: u64) -> Option<(u64, &[u8])> {
    loop {
        let tag = varint::take_wrapping(&mut message)?;
        let (number, len) = match tag & 7 {
            VARINT => (varint::take_wrapping(&mut message)?, 0),
            FIXED_64 => (0, 8),
            DELIMITED => (0, varint::take_wrapping(&mut message)?),
            FIXED_32 => (0, 4),
            _ => return None,
        };
        let contents = message.split_off(..usize::try_from(len).ok()?)?;
        if tag >> 3 == field {
            return Some((number, contents));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rejection_is_found_behind_unknown_fields_and_not_in_a_truncated_response(rejected: u64, reason: Vec<u8>) {
            let partial_success = Message::default().bytes(2, &reason).number(1, rejected);
            let unknown = Message::default().number(7, u64::MAX).tag(8, FIXED_32).raw(b"1234");
            let response = unknown.message(1, partial_success).0;
            prop_assert_eq!(decode_rejection(&response), Some((rejected, &reason[..])));
            prop_assert_eq!(decode_rejection(&response[..response.len() - 1]), None);
            prop_assert!(decode_error(&reason).len() <= reason.len());
        }
    }
}

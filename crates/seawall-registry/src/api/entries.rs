//! Writes KV entries as compact JSON. serde_json would search the base64 of each value for characters to escape, which
//! takes longer than encoding it.

use base64::Engine;
use bytes::Bytes;

use crate::machine::{Entry, Shared};

/// Space reserved for an entry's field names and numbers.
const FIELDS_BYTES: usize = 128;

pub(super) fn compact(entries: &[(String, Shared<Entry>)]) -> Bytes {
    let sizes = entries.iter().map(|(key, entry)| FIELDS_BYTES + key.len() + base64_len(&entry.value));
    let mut body = Vec::with_capacity(sizes.sum());

    body.push(b'[');
    for (position, (key, entry)) in entries.iter().enumerate() {
        if position > 0 {
            body.push(b',');
        }
        write_entry(&mut body, key, entry);
    }
    body.push(b']');
    Bytes::from(body)
}

fn write_entry(body: &mut Vec<u8>, key: &str, entry: &Entry) {
    body.extend_from_slice(b"{\"LockIndex\":");
    write_number(body, entry.lock_index);
    body.extend_from_slice(b",\"Key\":");
    write_text(body, key);
    body.extend_from_slice(b",\"Flags\":");
    write_number(body, entry.flags);
    body.extend_from_slice(b",\"Value\":");
    write_value(body, &entry.value);

    if let Some(session) = &entry.session {
        body.extend_from_slice(b",\"Session\":");
        write_text(body, session);
    }

    body.extend_from_slice(b",\"CreateIndex\":");
    write_number(body, entry.created);
    body.extend_from_slice(b",\"ModifyIndex\":");
    write_number(body, entry.modified);
    body.push(b'}');
}

fn write_number(body: &mut Vec<u8>, number: u64) {
    body.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn write_text(body: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(body, text).expect("a string always serializes");
}

fn write_value(body: &mut Vec<u8>, value: &[u8]) {
    if value.is_empty() {
        return body.extend_from_slice(b"null");
    }

    body.push(b'"');
    let start = body.len();
    body.resize(start + base64_len(value), 0);
    engine().encode_slice(value, &mut body[start..]).expect("the space was just added");
    body.push(b'"');
}

fn base64_len(value: &[u8]) -> usize {
    value.len().div_ceil(3) * 4
}

/// Uses AVX2 if the processor has it.
#[cfg(target_arch = "x86_64")]
fn engine() -> &'static impl Engine {
    use std::sync::LazyLock;

    use base64::engine::{Simd, general_purpose};

    static ENGINE: LazyLock<Simd> = LazyLock::new(|| Simd::standard(general_purpose::PAD));
    LazyLock::force(&ENGINE)
}

#[cfg(not(target_arch = "x86_64"))]
fn engine() -> &'static impl Engine {
    &base64::engine::general_purpose::STANDARD
}

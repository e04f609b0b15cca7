//! Small JSON objects with a format version and a checksum. They are never encrypted, so that listing and pruning
//! need no key.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::VERSION;
use crate::Error;

#[derive(Serialize, Deserialize)]
struct Document<'a> {
    format: u32,
    #[serde(borrow)]
    body: &'a RawValue,
    /// Of the text of `body`.
    sha256: String,
}

#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

fn wrap(format: u32, body: &RawValue) -> Vec<u8> {
    let digest = ring::digest::digest(&ring::digest::SHA256, body.get().as_bytes());
    let sha256 = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    serde_json::to_vec(&Document { format, body, sha256 }).expect("it has only text and a number")
}

pub(crate) fn encode_document(body: &impl Serialize) -> Vec<u8> {
    encode_document_as(VERSION, body)
}

pub(crate) fn encode_document_as(format: u32, body: &impl Serialize) -> Vec<u8> {
    wrap(
        format,
        &serde_json::value::to_raw_value(body).expect("documents have no maps with other keys than text"),
    )
}

pub(crate) fn decode_document<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, Error> {
    let damaged = |error: serde_json::Error| Error::damaged(key, error);
    let Versioned { format } = serde_json::from_slice(bytes).map_err(damaged)?;
    if format > VERSION {
        return Err(Error::TooNew { key: key.to_owned(), found: format });
    }
    let document: Document<'_> = serde_json::from_slice(bytes).map_err(damaged)?;
    if format == 0 || wrap(format, document.body) != bytes {
        return Err(Error::damaged(key, "its checksum does not match"));
    }
    serde_json::from_str(document.body.get()).map_err(damaged)
}

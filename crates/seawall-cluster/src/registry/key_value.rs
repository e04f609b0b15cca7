//! An entry of the registry's key-value store.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Response, StatusCode};
use serde::{Deserialize, Deserializer, de};

use super::request::KeyPath;

/// A key and its value.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct KeyValue {
    /// The full name.
    #[serde(default)]
    pub key: String,
    /// The stored bytes.
    #[serde(default, deserialize_with = "from_base64")]
    pub value: Vec<u8>,
    /// The index of the last change, for compare-and-set.
    pub modify_index: u64,
    /// A number that the writer stored with the value.
    #[serde(default)]
    pub flags: u64,
    /// How often the key has been locked since it was created.
    #[serde(default)]
    pub lock_index: u64,
    session: Option<String>,
}

impl KeyValue {
    /// The API path of a key or a prefix.
    #[must_use]
    pub fn path(key: &str) -> String {
        KeyPath::new(key).get().path
    }

    /// Parses the response to a `GET` of [`KeyValue::path`]. Status 404 means that there are no keys.
    ///
    /// # Errors
    /// The body is malformed.
    pub fn parse(response: &Response<Bytes>) -> Result<Vec<KeyValue>, String> {
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(Vec::new());
        }
        serde_json::from_slice(response.body())
            .map_err(|error| format!("invalid response from the registry: {error}"))
    }

    /// The session that holds the key's lock.
    #[must_use]
    pub fn session(&self) -> Option<&str> {
        self.session.as_deref().filter(|session| !session.is_empty())
    }
}

/// The registry sends an empty value as `null`.
fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    STANDARD.decode(text.unwrap_or_default()).map_err(de::Error::custom)
}

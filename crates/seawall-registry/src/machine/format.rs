//! The encoding of commands and snapshots: a format version, then the value.

use bytes::Bytes;

use super::command::Command;

/// Format version of commands and snapshots. Newer builds read older formats, never the reverse.
pub(crate) const FORMAT: u8 = 2;
/// The legacy format: the same structures as JSON.
pub(crate) const FORMAT_JSON: u8 = 1;

/// Space reserved for field names and numbers.
const FIELDS_BYTES: usize = 64;

#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let payload = match command {
        Command::Put { key, value, .. } => key.len() + value.len(),
        _ => 0,
    };
    let mut bytes = Vec::with_capacity(FIELDS_BYTES + payload);
    bytes.push(FORMAT);

    // Writing to memory cannot fail, and all our types have a known length.
    rmp_serde::encode::write_named(&mut bytes, command).expect("commands are always serializable");
    bytes.into()
}

/// Decodes a command or a snapshot.
pub(crate) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&FORMAT, packed)) => rmp_serde::from_slice(packed).map_err(|error| error.to_string()),
        Some((&FORMAT_JSON, json)) => serde_json::from_slice(json).map_err(|error| error.to_string()),
        Some((&found, _)) if found > FORMAT => Err(format!(
            "found format version {found}; this build reads up to {FORMAT}: start the newer build"
        )),
        _ => Err("unknown format version".into()),
    }
}

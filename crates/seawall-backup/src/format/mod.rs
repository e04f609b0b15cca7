//! The stored format of snapshots, segments and the small JSON objects that describe them.
//!
//! ```text
//! object = [age]( zstd frames of records, then a skippable frame with the SHA-256 of those frames )
//! ```
//!
//! So `age -d | zstd -d` gives the records.

mod document;
mod envelope;
mod records;

pub(crate) use document::{decode_document, encode_document, encode_document_as};
pub(crate) use envelope::{Sealer, unseal};
pub(crate) use records::{Checkpoint, Record, RecordReader, RecordWriter};

/// Raised when an older build could misread a repository. Format 1 has no sequence numbers, and uploaded files in its
/// snapshots.
pub(crate) const VERSION: u32 = 2;

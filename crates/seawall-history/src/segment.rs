//! The description of a segment, as the index in SQL has it. `hk` is the shard-key hash.

use seawall_store::{Mismatch, Row, Value};
use serde::{Deserialize, Serialize};

/// Some messages of one channel, stored as one immutable value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Segment {
    pub hk: i64,
    pub channel: i64,
    /// The id of its oldest message.
    pub first_id: i64,
    /// The id of its newest message.
    pub last_id: i64,
    /// The day of its oldest message, counted from 1970. With the channel, it is the partition key.
    pub bucket: i64,
    /// Random, because versions repeat after lost commits.
    pub id: i64,
    /// One more than the version of the channel's index that it was built from. Also its write timestamp.
    pub version: i64,
    pub messages: i64,
    /// The length of its body.
    pub bytes: i64,
    /// The [`checksum`] of its body.
    pub checksum: i64,
}

/// CRC-32.
#[must_use]
pub fn checksum(body: &[u8]) -> i64 {
    crc32fast::hash(body).into()
}

impl Segment {
    /// The columns of the index, in the order of the table.
    pub const COLUMNS: &str =
        "hk, channel_id, first_id, last_id, bucket, id, version, messages, bytes, checksum";

    /// Parses a row that starts with [`Segment::COLUMNS`].
    pub fn from_row(row: &Row) -> Result<Segment, Mismatch> {
        Ok(Segment {
            hk: row.int(0)?,
            channel: row.int(1)?,
            first_id: row.int(2)?,
            last_id: row.int(3)?,
            bucket: row.int(4)?,
            id: row.int(5)?,
            version: row.int(6)?,
            messages: row.int(7)?,
            bytes: row.int(8)?,
            checksum: row.int(9)?,
        })
    }

    /// The values of [`Segment::COLUMNS`].
    #[must_use]
    pub fn values(&self) -> Vec<Value> {
        let Segment { hk, channel, first_id, last_id, bucket, id, version, messages, bytes, checksum } =
            *self;
        [hk, channel, first_id, last_id, bucket, id, version, messages, bytes, checksum]
            .map(Value::Int)
            .into()
    }

    /// A name that no other segment ever has.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}-{}-{:016x}", self.channel, self.bucket, self.id)
    }

    /// Whether `body` is this segment's.
    #[must_use]
    pub fn matches(&self, body: &[u8]) -> bool {
        body.len() as i64 == self.bytes && checksum(body) == self.checksum
    }
}

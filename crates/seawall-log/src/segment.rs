//! The on-disk format of a segment: written by [`SegmentHeader::encode`] and [`encode_record`], validated by
//! [`read`].

use bytes::Bytes;

use super::disk::SECTOR;
use crate::limits;

/// Alignment of all headers and records. A header never spans two sectors, so it is written atomically.
pub(super) const UNIT: usize = 32;

/// Stored in every segment header; higher versions are rejected.
pub(super) const FORMAT: u16 = 1;

const MAGIC: [u8; 8] = *b"seawall\n";

/// Part of every record header, so that a header is never all zeros.
const RECORD_MAGIC: [u8; 4] = *b"rec\n";

/// Bodies are XORed with this on disk. Zeros are common in payloads, but on disk they must mean "never
/// written": a zeroed sector distinguishes a torn write from corruption.
const BODY_MASK: u8 = 0x9D;

/// The first [`UNIT`] bytes of a file. Their layout stays the same in every format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Increases with every segment and is never reused.
    pub(super) sequence: u64,
    /// The index of the first record. Older segments are ignored from this index on.
    pub(super) first: u64,
    /// Whether all older segments are ignored.
    pub(super) is_reset: bool,
}

/// Why a segment header cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    TooNew(u16),
    Damaged,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; UNIT] {
        let mut bytes = [0; UNIT];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[10] = self.is_reset.into();
        bytes[12..20].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.first.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..28]);
        bytes[28..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; UNIT]) -> Result<SegmentHeader, HeaderError> {
        if bytes[..8] != MAGIC || crc32c::crc32c(&bytes[..28]) != u32_at(bytes, 28) {
            return Err(HeaderError::Damaged);
        }
        let format = u16::from_le_bytes([bytes[8], bytes[9]]);
        if format > FORMAT {
            return Err(HeaderError::TooNew(format));
        }
        Ok(SegmentHeader { sequence: u64_at(bytes, 12), first: u64_at(bytes, 20), is_reset: bytes[10] == 1 })
    }
}

/// Appends a record to `bytes`, which will be written to the segment at `offset`.
pub(super) fn encode_record(
    bytes: &mut Vec<u8>,
    offset: u64,
    sequence: u64,
    index: u64,
    synced: u64,
    body: &[u8],
) {
    let at = bytes.len();
    bytes.resize(at + UNIT, 0);
    bytes.extend(body.iter().map(|byte| byte ^ BODY_MASK));
    bytes.resize(at + UNIT + body.len().next_multiple_of(UNIT), BODY_MASK);
    let checksum = crc32c::crc32c(&bytes[at + UNIT..]);
    let header = &mut bytes[at..at + UNIT];
    header[4..8].copy_from_slice(&RECORD_MAGIC);
    header[8..12].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[12..16].copy_from_slice(&checksum.to_le_bytes());
    header[16..24].copy_from_slice(&index.to_le_bytes());
    header[24..].copy_from_slice(&synced.to_le_bytes());
    let checksum = header_checksum(header, sequence, offset + at as u64);
    header[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// The body and the length of the record that `bytes` start with, for a reader that follows a file as it grows.
/// `None` unless it is complete and intact.
#[must_use]
pub fn peek_record(bytes: &[u8]) -> Option<(Vec<u8>, usize)> {
    let header = bytes.get(..UNIT).filter(|header| header[4..8] == RECORD_MAGIC)?;
    let len = u32_at(header, 8) as usize;
    let padded = bytes[UNIT..].get(..len.next_multiple_of(UNIT))?;
    let body = padded[..len].iter().map(|byte| byte ^ BODY_MASK);
    (crc32c::crc32c(padded) == u32_at(header, 12)).then(|| (body.collect(), UNIT + padded.len()))
}

/// Also covers the record's position, so that data from another file or offset is never mistaken for it.
fn header_checksum(header: &[u8], sequence: u64, offset: u64) -> u32 {
    let checksum = crc32c::crc32c(&header[4..UNIT]);
    let checksum = crc32c::crc32c_append(checksum, &sequence.to_le_bytes());
    crc32c::crc32c_append(checksum, &offset.to_le_bytes())
}

/// The location of a corrupt record that was once durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) offset: u64,
    pub(super) index: u64,
}

#[derive(Debug)]
struct RecordHeader {
    len: usize,
    checksum: u32,
    index: u64,
    synced: u64,
}

/// The result of parsing at a record boundary.
enum Parsed {
    /// A record, and the offset of the next one.
    Record(RecordHeader, usize),
    /// No record, or a torn write.
    Unwritten,
    /// Corruption that a crash cannot cause.
    Damaged,
}

/// A range of a segment's bytes, with its position.
struct SegmentSlice<'a> {
    bytes: &'a [u8],
    sequence: u64,
    offset: u64,
}

impl SegmentSlice<'_> {
    /// Parses a record header, if it is intact and belongs at this position.
    fn header(&self, at: usize) -> Option<RecordHeader> {
        let bytes = self.bytes.get(at..at + UNIT)?;
        let len = u32_at(bytes, 8) as usize;
        let is_valid = bytes[4..8] == RECORD_MAGIC
            && len <= limits::RECORD_BYTES_MAX
            && header_checksum(bytes, self.sequence, self.offset + at as u64) == u32_at(bytes, 0);
        let checksum = u32_at(bytes, 12);
        is_valid.then(|| RecordHeader { len, checksum, index: u64_at(bytes, 16), synced: u64_at(bytes, 24) })
    }

    fn parse_record(&self, at: usize, index: u64) -> Parsed {
        if self.bytes.get(at..at + UNIT).is_none_or(is_zeroed) {
            return Parsed::Unwritten;
        }
        // `u64::MAX` is never used as an index, so there is always a next one.
        let is_expected = |header: &RecordHeader| header.index == index && index < u64::MAX;
        let Some(header) = self.header(at).filter(is_expected) else { return Parsed::Damaged };
        let begin = at + UNIT;
        let end = begin + header.len.next_multiple_of(UNIT);
        match self.bytes.get(begin..end) {
            None => Parsed::Unwritten,
            Some(body) if crc32c::crc32c(body) == header.checksum => Parsed::Record(header, end),
            Some(body) if lacks_a_sector(body, self.offset as usize + begin) => Parsed::Unwritten,
            Some(_) => Parsed::Damaged,
        }
    }

    /// Whether a record after `at` marks the missing record `index` as durable. A later record alone proves
    /// nothing: until a sync completes, sectors reach the disk in any order.
    fn was_synced(&self, at: usize, index: u64) -> bool {
        let later = (at..self.bytes.len()).step_by(UNIT).skip(1);
        later.filter_map(|at| self.header(at)).any(|header| header.synced > index)
    }
}

fn is_zeroed(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Whether the part of `body` in any one sector was never written.
fn lacks_a_sector(body: &[u8], offset: usize) -> bool {
    let (first, rest) = body.split_at(body.len().min(SECTOR - offset % SECTOR));
    !first.is_empty() && is_zeroed(first) || rest.chunks(SECTOR).any(is_zeroed)
}

/// The valid records of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    /// The start of each record and the end of the last, in multiples of [`UNIT`].
    pub(super) bounds: Vec<u32>,
    /// Records from this index on may not be durable, or may be left over from a crash.
    pub(super) unsynced_from: Option<u64>,
}

/// Validates a whole segment: up to record `until`, where the next segment starts, or to the last record of
/// the newest segment.
pub(super) fn read(bytes: &[u8], segment: &SegmentHeader, until: Option<u64>) -> Result<Contents, Damage> {
    let file = SegmentSlice { bytes, sequence: segment.sequence, offset: 0 };
    let (mut at, mut index, mut synced) = (UNIT, segment.first, segment.first);
    let mut bounds = vec![1];
    while until != Some(index) {
        match file.parse_record(at, index) {
            Parsed::Record(header, end) => {
                (at, index, synced) = (end, index + 1, synced.max(header.synced));
                bounds.push((at / UNIT) as u32);
            }
            // Only the newest segment can have a torn tail: older ones were fully synced before it was
            // created.
            Parsed::Unwritten if until.is_none() && synced <= index && !file.was_synced(at, index) => break,
            Parsed::Unwritten | Parsed::Damaged => return Err(Damage { offset: at as u64, index }),
        }
    }
    let is_durable = until.is_some() || synced == index && at == bytes.len();
    Ok(Contents { bounds, unsynced_from: (!is_durable).then_some(synced) })
}

/// Decodes the records in `bytes`. The first has index `index` and is at `offset` in the file.
pub(super) fn records(
    mut bytes: Vec<u8>,
    sequence: u64,
    offset: u64,
    mut index: u64,
) -> Result<Vec<Bytes>, Damage> {
    let slice = SegmentSlice { bytes: &bytes, sequence, offset };
    let (mut at, mut bodies) = (0, Vec::new());
    while at < bytes.len() {
        let Parsed::Record(header, end) = slice.parse_record(at, index) else {
            return Err(Damage { offset: offset + at as u64, index });
        };
        bodies.push(at + UNIT..at + UNIT + header.len);
        (at, index) = (end, index + 1);
    }
    bytes.iter_mut().for_each(|byte| *byte ^= BODY_MASK);
    let bytes = Bytes::from(bytes);
    Ok(bodies.into_iter().map(|body| bytes.slice(body)).collect())
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn any_segment_header() -> impl Strategy<Value = SegmentHeader> {
        let first = prop_oneof![1_u64..5, (u64::MAX - 3)..=u64::MAX];
        (0_u64..2, first, any::<bool>()).prop_map(|(sequence, first, is_reset)| SegmentHeader {
            sequence,
            first,
            is_reset,
        })
    }

    #[derive(Debug, Clone)]
    enum Part {
        /// A record with valid checksums, possibly at the wrong position.
        Record {
            sequence: u64,
            shift: u64,
            skip: u64,
            synced: u64,
            body: Vec<u8>,
        },
        Bytes(Vec<u8>),
        Zeros(usize),
        Cut(usize),
    }

    fn part() -> impl Strategy<Value = Part> {
        let rarely = || prop_oneof![9 => Just(0_u64), 1 => any::<u64>()];
        let record = (0_u64..2, rarely(), rarely(), 0_u64..9, vec(any::<u8>(), 0..600));
        prop_oneof![
            9 => record.prop_map(|(sequence, shift, skip, synced, body)| {
                Part::Record { sequence, shift, skip, synced, body }
            }),
            1 => vec(any::<u8>(), 0..70).prop_map(Part::Bytes),
            1 => (0_usize..700).prop_map(Part::Zeros),
            1 => (0_usize..700).prop_map(Part::Cut),
        ]
    }

    proptest! {
        #[test]
        fn fuzz_segment_is_read_consistently_or_rejected(
            segment in any_segment_header(),
            parts in vec(part(), 0..9),
            until in proptest::option::of(0_u64..9),
        ) {
            let mut bytes = segment.encode().to_vec();
            prop_assert_eq!(SegmentHeader::decode(&segment.encode()), Ok(segment));
            for (i, part) in parts.into_iter().enumerate() {
                match part {
                    Part::Record { sequence, shift, skip, synced, body } => {
                        let index = segment.first.wrapping_add(i as u64).wrapping_add(skip);
                        encode_record(&mut bytes, shift / 2, sequence, index, segment.first.saturating_add(synced), &body);
                    }
                    Part::Bytes(more) => bytes.extend(more),
                    Part::Zeros(count) => bytes.resize(bytes.len() + count, 0),
                    Part::Cut(count) => bytes.truncate(bytes.len().saturating_sub(count).max(UNIT)),
                }
            }
            let until = until.map(|records| segment.first.saturating_add(records));
            if let Ok(contents) = read(&bytes, &segment, until) {
                let next = segment.first + (contents.bounds.len() as u64 - 1);
                prop_assert!(until.is_none_or(|until| until == next));
                prop_assert!(contents.unsynced_from.is_none_or(|from| (segment.first..=next).contains(&from)));
                let end = contents.bounds[contents.bounds.len() - 1] as usize * UNIT;
                let records = records(bytes[UNIT..end].to_vec(), segment.sequence, UNIT as u64, segment.first);
                prop_assert_eq!(records.map(|records| records.len()), Ok(contents.bounds.len() - 1));
            }
        }

        #[test]
        fn fuzz_random_segment_header_is_rejected(bytes: [u8; UNIT]) {
            prop_assert_eq!(SegmentHeader::decode(&bytes), Err(HeaderError::Damaged));
        }
    }

    #[test]
    fn distinguishes_newer_format_from_corruption() {
        let mut bytes = SegmentHeader { sequence: 1, first: 1, is_reset: true }.encode();
        bytes[8] = FORMAT as u8 + 1;
        assert_eq!(SegmentHeader::decode(&bytes), Err(HeaderError::Damaged));
        let checksum = crc32c::crc32c(&bytes[..28]);
        bytes[28..].copy_from_slice(&checksum.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&bytes), Err(HeaderError::TooNew(FORMAT + 1)));
    }
}

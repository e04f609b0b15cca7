//! Tickets for read-your-writes: a record of a client's recent writes, which later reads must reflect.
//!
//! A ticket lists keys and versions instead of one global position (FlightTracker, OSDI 2020), so a lagging
//! cache misses only on the few keys that this client wrote. Beyond [`TICKET_KEYS_MAX`] keys the oldest are
//! evicted, and the cache must instead have reached the ticket's position in the key's shard. If the ticket
//! also overflows `SHARDS_MAX` shards, reads go to the store until it expires.
//!
//! ## Wire format
//!
//! ```text
//! 1 | now: u32 | eviction age: u8 | keys: u8 | shards: u8
//!   | keys × (hash: u64, version: u48, age: u8) | shards × (number: u16, position: u48, age: u8)
//! ```
//!
//! Little-endian, as base64url without padding: at most 1,484 characters, so it fits a header. Ages are
//! seconds before `now`; an eviction age of 255 means that no key was evicted. Tickets are not signed: a
//! forged one can only demand versions that do not exist yet, and gets the store's state, as a critical read
//! would.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use seawall_policy::Wall;
use seawall_store::Position;

use crate::call::{Key, Version};
use crate::limits::{TICKET_KEYS_MAX, TICKET_TTL};
use crate::message::{ChangeRecord, Changeset};

const SHARDS_MAX: usize = 16;
/// First byte of the wire format.
const FORMAT_VERSION: u8 = 1;
/// Bytes before the first key.
const HEADER_LEN: usize = 8;
/// Bytes of a key entry.
const KEY_ENTRY_LEN: usize = 15;
/// Bytes of a shard entry.
const SHARD_ENTRY_LEN: usize = 9;
/// The age that means "never".
const NEVER: u8 = u8::MAX;
pub const TEXT_MAX: usize =
    (HEADER_LEN + TICKET_KEYS_MAX * KEY_ENTRY_LEN + SHARDS_MAX * SHARD_ENTRY_LEN).div_ceil(3) * 4;

/// The key versions and shard positions that a client's reads must reflect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ticket {
    keys: Vec<KeyEntry>,
    /// The position of the latest write to each shard.
    shards: Vec<ShardEntry>,
    /// Write time of the newest evicted key. Shard positions apply until it expires.
    evicted_at: Option<u32>,
    /// Whether a shard position was evicted. If so, reads bypass the caches while positions apply.
    shard_evicted: bool,
    /// Every write went through the follower that serves the reads, and is in its cache ahead of the change stream.
    is_local: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyEntry {
    hash: u64,
    version: u64,
    /// Seconds since 1970.
    at: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ShardEntry {
    shard: u16,
    position: u64,
    at: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ticket")]
pub struct InvalidTicket;

impl Ticket {
    /// A ticket for writes and reads on one follower. It requires no position until another is merged into it.
    pub(crate) fn local() -> Ticket {
        Ticket { is_local: true, ..Ticket::default() }
    }

    pub fn record(&mut self, changeset: &Changeset, wall: Wall) {
        self.record_changes(&changeset.changes, wall);
    }

    pub(crate) fn record_changes(&mut self, changes: &[ChangeRecord], wall: Wall) {
        let now = seconds(wall);
        self.remove_expired(now);
        for record in changes {
            let key = record.change.key();
            self.add_key(KeyEntry { hash: key.hash(), version: record.change.version().0, at: now });
            match u16::try_from(record.shard) {
                Ok(shard) => self.add_shard(ShardEntry { shard, position: record.position.0, at: now }),
                Err(_) => self.shard_evicted = true,
            }
        }
        self.evict_excess();
    }

    /// Merges `other` into this ticket, keeping the newer entry for each key.
    pub fn merge(&mut self, other: &Ticket, wall: Wall) {
        let now = seconds(wall);
        self.remove_expired(now);
        let mut other = other.clone();
        other.remove_expired(now);
        other.keys.iter().for_each(|entry| self.add_key(*entry));
        other.shards.iter().for_each(|entry| self.add_shard(*entry));
        self.evicted_at = self.evicted_at.max(other.evicted_at);
        self.shard_evicted |= other.shard_evicted;
        self.is_local = false;
        self.evict_excess();
    }

    /// Whether the ticket may constrain reads of `key`. Needs no clock, because most reads are of keys that
    /// the client did not write.
    #[must_use]
    pub fn may_constrain(&self, key: Key) -> bool {
        let contains = |hash| self.keys.iter().any(|entry| entry.hash == hash);
        (self.evicted_at.is_some() && !self.is_local) || (!self.keys.is_empty() && contains(key.hash()))
    }

    /// The minimum version that a read of `key` must see; 0 if any will do.
    #[must_use]
    pub fn version(&self, key: Key, wall: Wall) -> Version {
        if self.keys.is_empty() {
            return Version(0);
        }
        let (hash, now) = (key.hash(), seconds(wall));
        let entry = self.keys.iter().find(|entry| entry.hash == hash && is_live(entry.at, now));
        entry.map_or(Version(0), |entry| Version(entry.version))
    }

    /// The position in `shard` that a cache must have reached; the maximum [`Position`] if the store must be
    /// read.
    #[must_use]
    pub fn position(&self, shard: u32, wall: Wall) -> Position {
        let now = seconds(wall);
        if self.is_local || !self.evicted_at.is_some_and(|at| is_live(at, now)) {
            return Position(0);
        }
        if self.shard_evicted {
            return Position(u64::MAX);
        }
        let entry =
            self.shards.iter().find(|entry| u32::from(entry.shard) == shard && is_live(entry.at, now));
        Position(entry.map_or(0, |entry| entry.position))
    }

    /// Encodes the ticket as base64url, at most [`TEXT_MAX`] characters.
    #[must_use]
    pub fn text(&self) -> String {
        let times = self.keys.iter().map(|entry| entry.at).chain(self.shards.iter().map(|entry| entry.at));
        let now = times.chain(self.evicted_at).max().unwrap_or(0);
        // An entry too old for a one-byte age expired long ago.
        let age = |at: u32| u8::try_from(now - at).ok().filter(|age| *age != NEVER);
        let eviction_age = self.evicted_at.and_then(age).unwrap_or(NEVER);
        let keys = self.keys.iter().filter_map(|entry| Some((entry, age(entry.at)?)));
        let shards = self.shards.iter().filter_map(|entry| Some((entry, age(entry.at)?)));
        let (mut body, mut counts) = (Vec::new(), [0_u8; 2]);
        for (entry, age) in keys {
            body.extend_from_slice(&entry.hash.to_le_bytes());
            body.extend_from_slice(&entry.version.min(U48_MAX).to_le_bytes()[..6]);
            body.push(age);
            counts[0] += 1;
        }
        for (entry, age) in shards {
            body.extend_from_slice(&entry.shard.to_le_bytes());
            body.extend_from_slice(&entry.position.min(U48_MAX).to_le_bytes()[..6]);
            body.push(age);
            counts[1] += 1;
        }
        let mut bytes = Vec::with_capacity(HEADER_LEN + body.len());
        bytes.push(FORMAT_VERSION);
        bytes.extend_from_slice(&now.to_le_bytes());
        bytes.push(eviction_age);
        bytes.push(counts[0]);
        bytes.push(counts[1] | if self.shard_evicted { SHARD_EVICTED } else { 0 });
        bytes.extend_from_slice(&body);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a ticket.
    ///
    /// # Errors
    /// The text is too long, not base64url, or not in the wire format. A modified ticket may still be valid.
    pub fn parse(text: &str) -> Result<Ticket, InvalidTicket> {
        if text.len() > TEXT_MAX {
            return Err(InvalidTicket);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidTicket)?;
        Ticket::decode(&bytes).ok_or(InvalidTicket)
    }

    /// Whether the ticket constrains no read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.evicted_at.is_none()
    }

    fn decode(bytes: &[u8]) -> Option<Ticket> {
        let (header, body) = bytes.split_first_chunk::<HEADER_LEN>()?;
        let [format, n0, n1, n2, n3, eviction_age, keys, shards] = *header;
        let (shard_evicted, shards) = (shards & SHARD_EVICTED != 0, usize::from(shards & !SHARD_EVICTED));
        let (now, keys) = (u32::from_le_bytes([n0, n1, n2, n3]), usize::from(keys));
        let is_valid = format == FORMAT_VERSION && keys <= TICKET_KEYS_MAX && shards <= SHARDS_MAX;
        if !is_valid || body.len() != keys * KEY_ENTRY_LEN + shards * SHARD_ENTRY_LEN {
            return None;
        }
        let (key_bytes, shard_bytes) = body.split_at(keys * KEY_ENTRY_LEN);
        let time_of = |age: u8| now.checked_sub(u32::from(age));
        let keys = key_bytes.as_chunks::<KEY_ENTRY_LEN>().0.iter().map(|entry| {
            Some(KeyEntry {
                hash: read_le(&entry[..8]),
                version: read_le(&entry[8..14]),
                at: time_of(entry[14])?,
            })
        });
        let shards = shard_bytes.as_chunks::<SHARD_ENTRY_LEN>().0.iter().map(|entry| {
            Some(ShardEntry {
                shard: read_le(&entry[..2]) as u16,
                position: read_le(&entry[2..8]),
                at: time_of(entry[8])?,
            })
        });
        Some(Ticket {
            keys: keys.collect::<Option<_>>()?,
            shards: shards.collect::<Option<_>>()?,
            evicted_at: if eviction_age == NEVER { None } else { Some(time_of(eviction_age)?) },
            shard_evicted,
            is_local: false,
        })
    }

    fn add_key(&mut self, new: KeyEntry) {
        match self.keys.iter_mut().find(|entry| entry.hash == new.hash) {
            Some(entry) => {
                // The entry expires with the newer of the two.
                *entry =
                    KeyEntry { version: entry.version.max(new.version), at: entry.at.max(new.at), ..new };
            }
            None => self.keys.push(new),
        }
    }

    fn add_shard(&mut self, new: ShardEntry) {
        match self.shards.iter_mut().find(|entry| entry.shard == new.shard) {
            Some(entry) => {
                *entry = ShardEntry {
                    position: entry.position.max(new.position),
                    at: entry.at.max(new.at),
                    ..new
                };
            }
            None => self.shards.push(new),
        }
    }

    /// Evicts the oldest entries beyond the limits.
    fn evict_excess(&mut self) {
        if self.keys.len() > TICKET_KEYS_MAX {
            self.keys.sort_by_key(|entry| std::cmp::Reverse(entry.at));
            let newest_evicted = self.keys.drain(TICKET_KEYS_MAX..).map(|entry| entry.at).max();
            self.evicted_at = self.evicted_at.max(newest_evicted);
        }
        if self.shards.len() > SHARDS_MAX {
            self.shards.sort_by_key(|entry| std::cmp::Reverse(entry.at));
            self.shards.truncate(SHARDS_MAX);
            self.shard_evicted = true;
        }
    }

    /// Removes expired entries, which every follower has applied by now.
    fn remove_expired(&mut self, now: u32) {
        self.keys.retain(|entry| is_live(entry.at, now));
        self.shards.retain(|entry| is_live(entry.at, now));
        self.evicted_at = self.evicted_at.filter(|at| is_live(*at, now));
        self.shard_evicted &= !self.shards.is_empty();
    }
}

/// The largest 48-bit value.
const U48_MAX: u64 = (1 << 48) - 1;
/// Flag in the shard count byte.
const SHARD_EVICTED: u8 = 0x80;

fn read_le(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn seconds(wall: Wall) -> u32 {
    u32::try_from(wall.0.max(0) / 1000).unwrap_or(u32::MAX)
}

/// Clocks differ and can be set back, so a time more than the TTL in the future also counts as expired.
fn is_live(at: u32, now: u32) -> bool {
    at.abs_diff(now) < TICKET_TTL.as_secs() as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::call::{AssocType, WriteResult};
    use crate::id::Id;
    use crate::message::Change;

    const NOW: Wall = Wall(1_795_000_000_000);

    fn key(number: u64) -> Key {
        Key::Object(Id::try_from(number).unwrap())
    }

    fn changeset(number: u64, version: u64, shard: u32, at: u64) -> Changeset {
        let change = Change::Object { id: key(number).id(), version: Version(version), new: None };
        let changes = vec![ChangeRecord { shard, position: Position(at), change }];
        Changeset { result: WriteResult::ObjectUpdated(Version(version)), changes, replayed: false }
    }

    fn later(seconds: i64) -> Wall {
        Wall(NOW.0 + seconds * 1000)
    }

    fn round_trip(ticket: &Ticket) -> Ticket {
        let text = ticket.text();
        assert!(text.len() <= 1500, "{} characters", text.len());
        let parsed = Ticket::parse(&text).unwrap();
        assert_eq!(&parsed, ticket);
        parsed
    }

    #[test]
    fn write_is_tracked_for_one_minute() {
        let mut ticket = Ticket::default();
        assert!(round_trip(&ticket).is_empty());
        ticket.record(&changeset(7, 3, 0, 100), NOW);
        ticket.record(&changeset(7, 2, 0, 90), NOW);
        let ticket = round_trip(&ticket);
        assert!(!ticket.is_empty());
        assert_eq!(ticket.version(key(7), NOW), Version(3));
        assert_eq!(ticket.version(key(7), later(59)), Version(3));
        assert_eq!(ticket.version(key(7), later(60)), Version(0));
        assert_eq!(ticket.version(key(8), NOW), Version(0));
        assert!(ticket.may_constrain(key(7)) && !ticket.may_constrain(key(8)));
        assert_eq!(ticket.version(Key::List(key(7).id(), AssocType(0)), NOW), Version(0));
        assert_eq!(ticket.position(0, NOW), Position(0), "no key was evicted");
    }

    #[test]
    fn local_ticket_requires_positions_only_elsewhere_or_after_a_merge() {
        let mut ticket = Ticket::local();
        (1..=70).for_each(|n| ticket.record(&changeset(n, 5, 0, n), NOW));
        assert_eq!(ticket.position(0, NOW), Position(0));
        assert!(!ticket.may_constrain(key(99)));
        assert_eq!(Ticket::parse(&ticket.text()).unwrap().position(0, NOW), Position(70));

        let mut other = Ticket::default();
        other.record(&changeset(99, 1, 0, 71), NOW);
        ticket.merge(&other, NOW);
        assert_eq!(ticket.position(0, NOW), Position(71));
        assert!(ticket.may_constrain(key(99)));
    }

    #[test]
    fn positions_replace_oldest_keys_beyond_64() {
        let mut ticket = Ticket::default();
        for n in 1..=70 {
            ticket.record(&changeset(n, 5, (n % 3) as u32, 1000 + n), later(n as i64 / 10));
        }
        let ticket = round_trip(&ticket);
        let now = later(7);
        assert_eq!((1..=70).filter(|n| ticket.version(key(*n), now) == Version(5)).count(), TICKET_KEYS_MAX);
        assert_eq!(ticket.version(key(70), now), Version(5));
        assert_eq!(ticket.position(1, now), Position(1070));
        assert!(ticket.may_constrain(key(999)), "it may be an evicted key");
        assert_eq!(ticket.position(2, now), Position(1068));
        assert_eq!(ticket.position(5, now), Position(0), "nothing was written there");
        // The evicted keys expire a minute after they were written.
        assert_eq!(ticket.position(1, later(60)), Position(0));
    }

    #[test]
    fn beyond_16_shards_reads_go_to_the_store() {
        let mut ticket = Ticket::default();
        for n in 1..=200 {
            ticket.record(&changeset(n, 5, (n % 40) as u32, 1000 + n), NOW);
        }
        let ticket = round_trip(&ticket);
        assert_eq!(ticket.position(39, NOW), Position(u64::MAX));
        assert_eq!(ticket.position(39, later(60)), Position(0));
    }

    #[test]
    fn merge_keeps_the_newer_entry() {
        let (mut ticket, mut other) = (Ticket::default(), Ticket::default());
        ticket.record(&changeset(1, 3, 0, 100), NOW);
        ticket.record(&changeset(2, 9, 0, 101), NOW);
        other.record(&changeset(1, 4, 0, 102), later(10));
        other.record(&changeset(3, 1, 1, 7), later(10));
        ticket.merge(&other, later(20));
        let versions = [1, 2, 3].map(|n| ticket.version(key(n), later(20)).0);
        assert_eq!(versions, [4, 9, 1]);
        ticket.merge(&Ticket::default(), later(65));
        let versions = [1, 2, 3].map(|n| ticket.version(key(n), later(65)).0);
        assert_eq!(versions, [4, 0, 1]);
    }

    #[test]
    fn longest_ticket_fits_in_a_header() {
        const { assert!(TEXT_MAX <= 1500) };
        let mut ticket = Ticket::default();
        for n in 1..=300 {
            ticket.record(&changeset(n, U48_MAX - n, (n % 30) as u32, U48_MAX), NOW);
        }
        round_trip(&ticket);
    }

    #[test]
    fn invalid_tickets_are_rejected() {
        let mut ticket = Ticket::default();
        ticket.record(&changeset(7, 3, 0, 100), NOW);
        let text = ticket.text();
        for invalid in [
            "",
            "x",
            "AA",
            "not base64!",
            &text[1..],
            &text[..text.len() - 1],
            &format!("{text}AAAA"),
            &format!("{text}="),
        ] {
            assert_eq!(Ticket::parse(invalid), Err(InvalidTicket), "{invalid:?}");
        }
        assert_eq!(Ticket::parse(&"A".repeat(100_000)), Err(InvalidTicket));
    }

    proptest! {
        /// Any client input is either rejected or a usable ticket.
        #[test]
        fn fuzz_arbitrary_bytes_are_rejected_or_harmless(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            is_ticket in any::<bool>(),
            wall in any::<i64>(),
        ) {
            let mut bytes = bytes;
            if is_ticket && bytes.len() >= HEADER_LEN {
                // Fix the length and format byte so that the body is parsed.
                let keys = (bytes.len() - HEADER_LEN) / KEY_ENTRY_LEN;
                bytes.truncate(HEADER_LEN + keys * KEY_ENTRY_LEN);
                (bytes[0], bytes[6], bytes[7]) = (FORMAT_VERSION, keys as u8, bytes[7] & SHARD_EVICTED);
            }
            let text = URL_SAFE_NO_PAD.encode(&bytes);
            if let Ok(ticket) = Ticket::parse(&text) {
                _ = (ticket.version(key(7), Wall(wall)), ticket.position(0, Wall(wall)), ticket.is_empty());
                let mut merged = Ticket::default();
                merged.record(&changeset(7, 3, 0, 100), NOW);
                merged.merge(&ticket, NOW);
                prop_assert!(merged.version(key(7), NOW) >= Version(3), "merging never weakens a ticket");
                prop_assert!(merged.keys.len() <= TICKET_KEYS_MAX && merged.text().len() <= TEXT_MAX);
                prop_assert!(Ticket::parse(&merged.text()).is_ok());
            }
        }

        /// A ticket with one changed character is rejected or stays about the same size.
        #[test]
        fn fuzz_tampered_ticket_is_rejected_or_harmless(at in 0..200_usize, to in any::<char>(), writes in 0..20_u64) {
            let mut ticket = Ticket::default();
            for n in 1..=writes {
                ticket.record(&changeset(n, n, 0, n), NOW);
            }
            let mut text = ticket.text().chars().collect::<Vec<_>>();
            let len = text.len();
            text[at % len] = to;
            if let Ok(parsed) = Ticket::parse(&text.into_iter().collect::<String>()) {
                prop_assert!(parsed.keys.len() as u64 <= writes + 1);
            }
        }
    }
}

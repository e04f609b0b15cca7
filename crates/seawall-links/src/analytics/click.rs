//! The encoding of one click, in memory and in the journal.
//!
//! A record is the visitor, a header, the link and the referrer's host. In memory the visitor is an 8-byte hash of
//! address and user agent. Before a record is stored, that is salted and cut to a 2-byte [`Observation`].

use siphasher::sip::SipHasher13;

use super::agent::Agent;
use super::sketch::Observation;

const HEADER_LEN: usize = 11;
/// The minutes at which the parts of an hour start. In every time zone, days start at one of them.
pub(super) const PART_MINUTES: [i64; 3] = [0, 15, 30];
/// A record has the part in two bits that no [`Agent`] uses.
pub(super) const PART_BITS: u16 = 3 << PART_SHIFT;
const PART_SHIFT: u32 = 12;

/// What is known of a click, apart from the visitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Click<'a> {
    /// Since 1970.
    pub(super) hour: u32,
    /// A position in [`PART_MINUTES`].
    pub(super) part: u16,
    pub(super) agent: Agent,
    /// Zeros if unknown.
    pub(super) country: [u8; 2],
    /// `code` or `code@domain`.
    pub(super) link: &'a [u8],
    /// Empty if there is none.
    pub(super) referrer: &'a [u8],
}

impl<'a> Click<'a> {
    /// Since 1970, in UTC.
    pub(super) fn day(&self) -> u32 {
        self.hour / 24
    }

    /// Appends a record. `domain` is added to the link.
    pub(super) fn write(&self, visitor: &[u8], domain: Option<&str>, out: &mut Vec<u8>) {
        let link_len = self.link.len() + domain.map_or(0, |domain| domain.len() + 1);
        let [h0, h1, h2, h3] = self.hour.to_le_bytes();
        let [a0, a1] = (self.agent.0 | self.part << PART_SHIFT).to_le_bytes();
        let ([c0, c1], [l0, l1]) = (self.country, (link_len as u16).to_le_bytes());
        out.extend_from_slice(visitor);
        out.extend_from_slice(&[h0, h1, h2, h3, a0, a1, c0, c1, l0, l1, self.referrer.len() as u8]);
        out.extend_from_slice(self.link);
        if let Some(domain) = domain {
            out.push(b'@');
            out.extend_from_slice(domain.as_bytes());
        }
        out.extend(self.referrer.iter().map(u8::to_ascii_lowercase));
    }

    /// Takes a record with an `N`-byte visitor from the start of `bytes`.
    pub(super) fn read<const N: usize>(bytes: &mut &'a [u8]) -> Option<([u8; N], Click<'a>)> {
        let (visitor, rest) = bytes.split_first_chunk::<N>()?;
        let (&[h0, h1, h2, h3, a0, a1, c0, c1, l0, l1, referrer_len], rest) =
            rest.split_first_chunk::<HEADER_LEN>()?;
        let (link, rest) = rest.split_at_checked(u16::from_le_bytes([l0, l1]).into())?;
        let (referrer, rest) = rest.split_at_checked(referrer_len.into())?;
        *bytes = rest;

        let hour = u32::from_le_bytes([h0, h1, h2, h3]);
        let bits = u16::from_le_bytes([a0, a1]);
        let part = (bits & PART_BITS) >> PART_SHIFT;
        Some((
            *visitor,
            Click { hour, part, agent: Agent(bits & !PART_BITS), country: [c0, c1], link, referrer },
        ))
    }

    /// Appends the record for the journal. The link's hash is part of the visitor's, so that nothing stored connects
    /// one person's clicks on two links.
    pub(super) fn write_salted(&self, visitor: [u8; 8], link_hash: i64, salt: &[u8; 16], out: &mut Vec<u8>) {
        let input = (i64::from_le_bytes(visitor) ^ link_hash).to_le_bytes();
        let observation = Observation::of(SipHasher13::new_with_key(salt).hash(&input));
        self.write(&observation.0.to_le_bytes(), None, out);
    }
}

/// The records of a buffer.
pub(super) fn unsalted(mut bytes: &[u8]) -> impl Iterator<Item = ([u8; 8], Click<'_>)> {
    std::iter::from_fn(move || Click::read(&mut bytes))
}

/// Takes a record from the start of a journal row.
pub(super) fn read_salted<'a>(bytes: &mut &'a [u8]) -> Option<(Observation, Click<'a>)> {
    Click::read(bytes).map(|(visitor, click)| (Observation(u16::from_le_bytes(visitor)), click))
}

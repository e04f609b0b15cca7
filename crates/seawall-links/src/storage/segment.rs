//! The stored format of the search index: immutable segments, each an inverted index of a few thousand links.
//!
//! A search matches any part of a word, so a link has about 60 terms. A row for each would cost a create far more than
//! the link itself. The engines' own trigram indexes need an extension, or tables that cannot be moved and split.
//!
//! A segment numbers its links from the newest. It is written in one transaction, as one row for each [`Part`].

use seawall_net::varint;
use seawall_policy::Wall;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::terms::Term;

/// A chunk's links are the bits of one word of [`Matches`].
const CHUNK_LINKS: usize = 64;
const CHUNKS: usize = 64;
/// The links of a full segment. Fewer than this stay pending.
pub const LINKS_MAX: usize = CHUNKS * CHUNK_LINKS;
/// They average little over 3 bytes at worst, which keeps a segment within the store's limit on a batch.
const POSTINGS_MAX: usize = 300_000;

const SLICES: usize = 512;
/// A posting is this many bits of a term's digest, followed by a link's number.
const TERM_BITS: u32 = 15;
const LINK_BITS: u32 = LINKS_MAX.ilog2();
/// A row's id is its part's number, followed by this many bits of a hash of its segment.
const SEGMENT_BITS: u32 = 53;
pub(super) const SEGMENT_MASK: i64 = (1 << SEGMENT_BITS) - 1;

/// A link's creation time and shard-key hash.
pub(super) type SortKey = (Wall, i64);

/// One bit for each link of a segment.
pub(super) type Matches = [u64; CHUNKS];

#[derive(Debug, Clone, Copy)]
pub(super) enum Part {
    /// The postings of some terms, in order, as LEB128 differences.
    Slice(usize),
    /// The sort keys of consecutive links.
    Chunk(usize),
    /// The first and the last sort key of each chunk.
    Bounds,
}

impl Part {
    pub(super) fn of(term: Term) -> Part {
        Part::Slice(locate(term).0)
    }

    /// The same part of all segments is one range of ids.
    pub(super) fn row_id(self, segment: i64) -> i64 {
        let number = match self {
            Part::Slice(slice) => slice,
            Part::Chunk(chunk) => SLICES + chunk,
            Part::Bounds => SLICES + CHUNKS,
        };
        ((number as i64) << SEGMENT_BITS) | segment
    }
}

/// A term's slice, and its posting for link 0.
fn locate(term: Term) -> (usize, u64) {
    let digest = term.digest();
    ((digest >> 32) as usize % SLICES, (digest >> (64 - TERM_BITS)) << LINK_BITS)
}

pub(super) struct Builder {
    links: Vec<SortKey>,
    slices: Vec<Vec<u64>>,
    postings: usize,
}

impl Builder {
    pub(super) fn new() -> Builder {
        Builder { links: Vec::new(), slices: vec![Vec::new(); SLICES], postings: 0 }
    }

    /// Adds the next older link. Returns false if it does not fit.
    pub(super) fn add(&mut self, key: SortKey, terms: &[Term]) -> bool {
        let mut located: Vec<_> = terms.iter().copied().map(locate).collect();
        located.sort_unstable();
        located.dedup();
        if self.links.len() == LINKS_MAX || self.postings + located.len() > POSTINGS_MAX {
            return false;
        }

        self.postings += located.len();
        for (slice, first) in located {
            self.slices[slice].push(first + self.links.len() as u64);
        }
        self.links.push(key);
        true
    }

    /// The id and the body of each row. Equal segments have equal ids, so writing one again changes nothing.
    pub(super) fn finish(self) -> Vec<(i64, Vec<u8>)> {
        let mut parts = Vec::new();
        for (slice, postings) in self.slices.into_iter().enumerate() {
            parts.push((Part::Slice(slice), encode_postings(postings)));
        }

        let mut bounds = Vec::new();
        for (chunk, keys) in self.links.chunks(CHUNK_LINKS).enumerate() {
            parts.push((Part::Chunk(chunk), encode_keys(keys)));
            bounds.extend([keys[0], keys[keys.len() - 1]]);
        }
        parts.push((Part::Bounds, encode_keys(&bounds)));

        let hash = parts.iter().fold(0_u64, |hash, (_, body)| xxh3_64_with_seed(body, hash));
        let segment = hash.cast_signed() & SEGMENT_MASK;
        parts.retain(|(_, body)| !body.is_empty());
        parts.into_iter().map(|(part, body)| (part.row_id(segment), body)).collect()
    }
}

fn encode_postings(mut postings: Vec<u64>) -> Vec<u8> {
    postings.sort_unstable();

    let mut body = Vec::new();
    let mut previous = 0;
    for posting in postings {
        varint::put(&mut body, posting - previous);
        previous = posting;
    }
    body
}

/// The links that have `term`, from its slice. `None` if that is damaged.
pub(super) fn decode_matches(mut slice: &[u8], term: Term) -> Option<Matches> {
    let (_, first) = locate(term);
    let mut matches: Matches = [0; CHUNKS];
    let mut posting = 0_u64;

    while !slice.is_empty() {
        let (step, rest) = varint::split(slice)?;
        slice = rest;
        posting = posting.checked_add(step)?;

        let Some(link) = posting.checked_sub(first) else { continue };
        let Some(chunk) = matches.get_mut(link as usize / CHUNK_LINKS) else { break };
        *chunk |= 1_u64 << (link as usize % CHUNK_LINKS);
    }
    Some(matches)
}

fn encode_keys(keys: &[SortKey]) -> Vec<u8> {
    keys.iter().flat_map(|(time, hk)| [time.0, *hk]).flat_map(i64::to_le_bytes).collect()
}

/// One key of a [`Part::Chunk`] or of [`Part::Bounds`].
pub(super) fn decode_key(body: &[u8], at: usize) -> Option<SortKey> {
    let (numbers, _) = body.as_chunks::<8>();
    let number = |at: usize| numbers.get(at).copied().map(i64::from_le_bytes);
    Some((Wall(number(2 * at)?), number(2 * at + 1)?))
}

#[cfg(test)]
mod tests {
    use seawall_policy::Rng;
    use seawall_store::limits::{BATCH_BYTES_MAX, BATCH_OPS_MAX};

    use super::*;

    #[test]
    fn full_segment_fits_in_a_batch_and_finds_its_last_link() {
        for (terms_per_link, has_all_links) in [(1, true), (80, false)] {
            let mut rng = Rng::new(1);
            let mut builder = Builder::new();
            let mut added = Vec::new();
            loop {
                let terms: Vec<Term> = (0..terms_per_link).map(|_| Term::Trigram(rng.next_u64())).collect();
                if !builder.add((Wall(0), -(added.len() as i64)), &terms) {
                    break;
                }
                added.push(terms[0]);
            }
            assert_eq!(added.len() == LINKS_MAX, has_all_links);

            let rows = builder.finish();
            let bytes: usize = rows.iter().map(|(_, body)| 32 + body.len()).sum();
            assert!(rows.len() <= BATCH_OPS_MAX && bytes <= BATCH_BYTES_MAX, "{bytes}");

            let body =
                |part: Part| &rows.iter().find(|row| row.0 & !SEGMENT_MASK == part.row_id(0)).unwrap().1;
            let last = added.len() - 1;
            let matches = decode_matches(body(Part::of(added[last])), added[last]).unwrap();
            assert_eq!(matches[last / CHUNK_LINKS], 1 << (last % CHUNK_LINKS));

            let key = decode_key(body(Part::Chunk(last / CHUNK_LINKS)), last % CHUNK_LINKS);
            assert_eq!(key, Some((Wall(0), -(last as i64))));
        }
    }
}

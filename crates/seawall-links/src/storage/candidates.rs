//! Searches a shard's [segments](super::segment). `hk` is the shard-key hash.
//!
//! A segment only proposes links. They may have been edited since, or be on another shard after a split, so each is
//! read from where it is now.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use seawall_policy::priority::Priority;
use seawall_store::{Row, Rows, Shard, Sql, Value};

use super::row::{self, columns};
use super::segment::{Matches, Part, SEGMENT_MASK, SortKey, decode_key, decode_matches};
use super::{Cursor, Scan, Search, Storage, StorageError, Term};
use crate::link::StoredLink;

/// Terms that a search looks up.
const TERMS_MAX: usize = 64;
/// So few links cost less to read than to narrow down by another term.
const FEW_LINKS: u32 = 8;
/// Rows of [`SLICES`]. One rarely exceeds 10 KB, and a result may have 16 MB.
const PAGE_ROWS: usize = 256;
/// The number of values in `list!`.
const LIST_LEN: usize = 32;

macro_rules! list {
    () => {
        "($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16,
          $17, $18, $19, $20, $21, $22, $23, $24, $25, $26, $27, $28, $29, $30, $31, $32)"
    };
}

const SLICES: Sql = Sql {
    name: "one slice of all segments",
    text: "SELECT id, body FROM links_segments WHERE id > $1 AND id <= $2 ORDER BY id LIMIT $3",
};
const PARTS: Sql = Sql {
    name: "parts of segments",
    text: concat!("SELECT id, body FROM links_segments WHERE id IN ", list!()),
};
const LINKS: Sql = Sql {
    name: "the links that segments propose",
    text: concat!("SELECT ", columns!(), " FROM links WHERE hk IN ", list!()),
};

/// By segment. One without a match is left out.
type SegmentMatches = HashMap<i64, Matches>;

/// A chunk with at least one match.
struct Chunk {
    row_id: i64,
    newest: SortKey,
    matches: u64,
}

impl Storage {
    /// About `max` of the newest links before `after` that had the search's terms when they were indexed.
    pub(super) async fn scan_segments(
        &self,
        shard: &Shard,
        search: &Search<'_>,
        after: Option<&Cursor>,
        max: usize,
    ) -> Result<Scan, StorageError> {
        let start = after.map(|after| self.sort_key(after));
        let matches = self.intersect(shard, &search.terms).await?;
        let chunks = self.chunks(shard, &matches, start).await?;
        // The cursor's own key comes again, because the same code on another domain can share it.
        let keys = self.newest_keys(shard, &chunks, start, max + 1).await?;
        let mut links = self.proposed_links(&keys).await?;
        let examined = links.len();

        let mut next = None;
        if let Some(&(created_at, hk)) = keys.first().filter(|_| keys.len() > max) {
            let ids = links.iter().map(|link| &link.id).filter(|id| self.hk(&id.code) == hk);
            let id = ids.min_by_key(|id| id.to_string()).ok_or_else(damaged)?;
            next = Some(Cursor { created_at, id: id.clone() });
        }

        let after = after.map(|after| self.order(after));
        links.retain(|link| {
            link.deleted_at.is_none()
                && (search.url.is_empty() || link.url == search.url)
                && after.as_ref().is_none_or(|after| self.order(&Cursor::from(link)) < *after)
        });
        Ok(Scan { links, next, examined })
    }

    async fn intersect(&self, shard: &Shard, terms: &[Term]) -> Result<SegmentMatches, StorageError> {
        let mut found: Option<SegmentMatches> = None;
        for &term in terms.iter().take(TERMS_MAX) {
            let slices = match &found {
                Some(found) if count(found) <= FEW_LINKS => break,
                Some(found) if found.len() <= LIST_LEN => {
                    self.read_list(shard, &PARTS, row_ids(found, Part::of(term))).await?
                }
                _ => self.read_slices(shard, Part::of(term)).await?,
            };
            found = Some(narrow(found.as_ref(), &slices, term)?);
        }
        Ok(found.unwrap_or_default())
    }

    /// The chunks that have a match and reach back to `start`, newest first. Those of different segments may overlap.
    async fn chunks(
        &self,
        shard: &Shard,
        found: &SegmentMatches,
        start: Option<SortKey>,
    ) -> Result<Vec<Chunk>, StorageError> {
        let mut chunks = Vec::new();
        for row in self.read_list(shard, &PARTS, row_ids(found, Part::Bounds)).await? {
            let segment = row.int(0)? & SEGMENT_MASK;
            let bounds = row.blob(1)?;
            let words = found.get(&segment).ok_or_else(damaged)?;

            for (at, &matches) in words.iter().enumerate().filter(|(_, matches)| **matches != 0) {
                let newest = decode_key(bounds, 2 * at).ok_or_else(damaged)?;
                let oldest = decode_key(bounds, 2 * at + 1).ok_or_else(damaged)?;
                if start.is_none_or(|start| oldest <= start) {
                    chunks.push(Chunk { row_id: Part::Chunk(at).row_id(segment), newest, matches });
                }
            }
        }
        chunks.sort_unstable_by_key(|chunk| Reverse(chunk.newest));
        Ok(chunks)
    }

    /// The `max` highest keys up to `start`.
    async fn newest_keys(
        &self,
        shard: &Shard,
        chunks: &[Chunk],
        start: Option<SortKey>,
        max: usize,
    ) -> Result<BTreeSet<SortKey>, StorageError> {
        let mut keys: BTreeSet<SortKey> = BTreeSet::new();
        for some in chunks.chunks(LIST_LEN) {
            if keys.len() == max && keys.first() >= Some(&some[0].newest) {
                break;
            }

            let ids = some.iter().map(|chunk| chunk.row_id).collect();
            let rows = self.read_list(shard, &PARTS, ids).await?;
            for chunk in some {
                let row = rows.iter().find(|row| row.int(0) == Ok(chunk.row_id)).ok_or_else(damaged)?;
                for at in (0..64_usize).filter(|at| (chunk.matches >> *at) & 1 == 1) {
                    let key = decode_key(row.blob(1)?, at).ok_or_else(damaged)?;
                    if start.is_none_or(|start| key <= start) {
                        keys.insert(key);
                    }
                }
            }
            while keys.len() > max {
                keys.pop_first();
            }
        }
        Ok(keys)
    }

    async fn proposed_links(&self, keys: &BTreeSet<SortKey>) -> Result<Vec<StoredLink>, StorageError> {
        let mut by_shard = BTreeMap::<u32, Vec<i64>>::new();
        for &(_, hk) in keys {
            by_shard.entry(self.shards.index_of(hk)).or_default().push(hk);
        }

        let mut links = Vec::new();
        for (shard, hashes) in by_shard {
            links.extend(row::parse_all(&self.read_list(self.shards.get(shard), &LINKS, hashes).await?)?);
        }
        Ok(links)
    }

    async fn read_slices(&self, shard: &Shard, part: Part) -> Result<Rows, StorageError> {
        let mut rows = Rows::new();
        let mut next = Some(part.row_id(0) - 1);
        while let Some(after) = next {
            let args = [after, part.row_id(SEGMENT_MASK), PAGE_ROWS as i64].map(Value::Int).to_vec();
            let page = self.read(Priority::P3, shard, &SLICES, args).await?.rows;
            next = page.get(PAGE_ROWS - 1).map(|last| last.int(0)).transpose()?;
            rows.extend(page);
        }
        Ok(rows)
    }

    async fn read_list(
        &self,
        shard: &Shard,
        sql: &'static Sql,
        list: Vec<i64>,
    ) -> Result<Rows, StorageError> {
        let mut rows = Rows::new();
        for some in list.chunks(LIST_LEN) {
            let mut args: Vec<Value> = some.iter().copied().map(Value::Int).collect();
            args.resize(LIST_LEN, Value::Int(some[0]));
            rows.extend(self.read(Priority::P3, shard, sql, args).await?.rows);
        }
        Ok(rows)
    }
}

/// The links among `earlier` that have `term`. `None` stands for all links.
fn narrow(
    earlier: Option<&SegmentMatches>,
    slices: &[Row],
    term: Term,
) -> Result<SegmentMatches, StorageError> {
    let mut found = SegmentMatches::with_capacity(slices.len());
    for row in slices {
        let segment = row.int(0)? & SEGMENT_MASK;
        let allowed = earlier.and_then(|earlier| earlier.get(&segment));
        if earlier.is_some() && allowed.is_none() {
            continue;
        }

        let mut matches = decode_matches(row.blob(1)?, term).ok_or_else(damaged)?;
        if let Some(allowed) = allowed {
            matches.iter_mut().zip(allowed).for_each(|(word, allowed)| *word &= *allowed);
        }
        if matches.iter().any(|word| *word != 0) {
            found.insert(segment, matches);
        }
    }
    Ok(found)
}

fn count(found: &SegmentMatches) -> u32 {
    found.values().flatten().map(|word| word.count_ones()).sum()
}

fn row_ids(found: &SegmentMatches, part: Part) -> Vec<i64> {
    found.keys().map(|segment| part.row_id(*segment)).collect()
}

fn damaged() -> StorageError {
    StorageError::Failed("the search index is damaged".to_owned())
}

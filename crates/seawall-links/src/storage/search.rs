//! Reads of many links: in key order, or newest first with a text filter.
//!
//! A search first walks the links by age, which soon fills a page if many match. If few do, it goes on in the
//! [segments](super::candidates), and walks only the links that are [pending](super::indexer). A walk takes a bounded
//! window of rows per statement, so that none comes near the read timeout and opens the breaker that redirects depend on.

use std::collections::BTreeMap;
use std::fmt;

use seawall_policy::Wall;
use seawall_policy::priority::Priority;
use seawall_store::{Shard, Sql, Value};

use super::indexer::is_pending;
use super::row::{self, columns};
use super::segment::SortKey;
use super::signature::Signature;
use super::{Storage, StorageError, Term};
use crate::link::{LinkId, StoredLink, Verdict};

/// Rows that one statement examines, in about 20 ms if no signature rules any out.
const WINDOW: i64 = 5000;
/// The segments are faster than a walk that finds less than one link in this many rows.
const ROWS_PER_MATCH_MAX: i64 = 16;

const PAGE: Sql = Sql {
    name: "a page of links",
    text: concat!(
        "SELECT ",
        columns!(),
        " FROM links WHERE (hk, code) > ($1, $2) AND deleted_at IS NULL ORDER BY hk, code LIMIT $3"
    ),
};

/// The statements of a scan over one index.
struct Statements {
    window_end: Sql,
    matches: Sql,
    count: Sql,
}

macro_rules! statements {
    ($prefix:expr) => {
        Statements {
            window_end: Sql {
                name: "the end of a search window",
                text: concat!(
                    "SELECT created_at, code FROM links WHERE ",
                    $prefix,
                    " AND (created_at, hk, code) < ($2, $3, $4)
                     ORDER BY created_at DESC, hk DESC, code DESC LIMIT 1 OFFSET $5"
                ),
            },
            // A difference, so that indexes alone can answer it.
            count: Sql {
                name: "count the links in a search window",
                text: concat!(
                    "SELECT (SELECT COUNT(*) FROM links WHERE ",
                    $prefix,
                    " AND (created_at, hk, code) < ($2, $3, $4) AND (created_at, hk, code) >= ($5, $6, $7))
                     - (SELECT COUNT(*) FROM links WHERE deleted_at IS NOT NULL AND ",
                    $prefix,
                    " AND (created_at, hk, code) < ($2, $3, $4) AND (created_at, hk, code) >= ($5, $6, $7))"
                ),
            },
            matches: Sql {
                name: "search links",
                text: concat!(
                    "SELECT ",
                    columns!(),
                    " FROM links WHERE ",
                    $prefix,
                    " AND (created_at, hk, code) < ($2, $3, $4) AND (created_at, hk, code) >= ($5, $6, $7)
                     AND ((text_0 & $11) = $11 OR text_version <> version)
                     AND ((text_1 & $12) = $12 OR text_version <> version)
                     AND ((text_2 & $13) = $13 OR text_version <> version)
                     AND ((text_3 & $14) = $14 OR text_version <> version)
                     AND (deleted_at IS NOT NULL) = $10 AND ($15 = '' OR url = $15)
                     AND (lower(code) LIKE $8 OR lower(url) LIKE $8 OR lower(title) LIKE $8 OR lower(tags) LIKE $8)
                     ORDER BY created_at DESC, hk DESC, code DESC LIMIT $9"
                ),
            },
        }
    };
}

static ALL: Statements = statements!("$1 = ''");
static DELETED: Statements = statements!("$1 = '' AND deleted_at IS NOT NULL");
static PENDING: Statements = statements!(concat!("$1 = '' AND ", is_pending!()));
static BY_OWNER: Statements = statements!("owner = $1");
static BY_REVIEW: Statements = statements!("review = $1");

/// The links that a scan covers.
#[derive(Debug, Clone, Copy)]
pub enum Index<'a> {
    All,
    Owner(&'a str),
    Review(Verdict),
    /// The only one with deleted links.
    Deleted,
    /// Those that the segments do not have in their current version.
    Pending,
}

impl<'a> Index<'a> {
    /// With their first argument.
    fn statements(self) -> (&'static Statements, &'a str) {
        match self {
            Index::All => (&ALL, ""),
            Index::Deleted => (&DELETED, ""),
            Index::Pending => (&PENDING, ""),
            Index::Owner(owner) => (&BY_OWNER, owner),
            Index::Review(verdict) => (&BY_REVIEW, verdict.as_str()),
        }
    }
}

/// What the store can do of a search. It may return links that do not match, and even some outside of `index`.
pub(crate) struct Search<'a> {
    pub(crate) index: Index<'a>,
    /// Terms that every match has. Rare ones should come first.
    pub(crate) terms: Vec<Term>,
    /// Text that every match contains, in lower case, for what `terms` cannot rule out.
    pub(crate) words: String,
    /// The exact target, unless it is empty.
    pub(crate) url: &'a str,
    /// Whether a step has found too few links to go on walking.
    pub(crate) uses_segments: bool,
}

/// Up to [`WINDOW`] consecutive entries of an index.
struct Window {
    /// `$1` to `$7` of a statement.
    args: Vec<Value>,
    /// `None` in the last window.
    end: Option<Cursor>,
}

/// A position in the order from newest to oldest. Displayed as `MILLISECONDS~ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub created_at: Wall,
    pub id: LinkId,
}

impl Cursor {
    #[must_use]
    pub fn parse(text: &str) -> Option<Cursor> {
        let (ms, id) = text.split_once('~')?;
        Some(Cursor { created_at: Wall(ms.parse().ok()?), id: LinkId::parse(id)? })
    }
}

impl From<&StoredLink> for Cursor {
    fn from(link: &StoredLink) -> Cursor {
        Cursor { created_at: link.created_at, id: link.id.clone() }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}~{}", self.created_at.0, self.id)
    }
}

/// One step of a search.
#[derive(Debug)]
pub struct Scan {
    /// Newest first.
    pub links: Vec<StoredLink>,
    /// Where to continue; `None` at the end.
    pub next: Option<Cursor>,
    /// A lower bound on the rows that the store has looked at.
    pub examined: usize,
}

impl Storage {
    /// Returns at most `max` links after `after`, ordered by shard and then by shard-key hash. The order is
    /// arbitrary but stable, so concurrent changes never repeat or skip a link.
    pub async fn page(&self, after: Option<&LinkId>, max: usize) -> Result<Vec<StoredLink>, StorageError> {
        let after = after.map(|id| (self.hk(&id.code), id.to_string()));
        let first = after.as_ref().map(|(hk, _)| self.shards.index_of(*hk));
        let mut links = Vec::new();
        for &index in self.list_order.iter().skip_while(|index| first.is_some_and(|first| first != **index)) {
            let (hk, code) =
                after.clone().filter(|_| Some(index) == first).unwrap_or((i64::MIN, String::new()));
            let args = vec![hk.into(), code.into(), Value::Int((max - links.len()) as i64)];
            links.extend(row::parse_all(
                &self.read(Priority::P3, self.shards.get(index), &PAGE, args).await?.rows,
            )?);
            if links.len() >= max {
                break;
            }
        }
        Ok(links)
    }

    /// The next step of a search: about `max` links of each shard that are older than `after`.
    pub(crate) async fn scan(
        &self,
        search: &mut Search<'_>,
        after: Option<&Cursor>,
        max: usize,
    ) -> Result<Scan, StorageError> {
        let has_segments = !search.terms.is_empty() && matches!(search.index, Index::All | Index::Owner(_));
        let index = if search.uses_segments { Index::Pending } else { search.index };
        let is_trial = has_segments && !search.uses_segments;
        let rows = if is_trial { WINDOW.min(ROWS_PER_MATCH_MAX * max as i64) } else { WINDOW };

        let mut scans = Vec::new();
        for shard in 0..self.shards.len() {
            let shard = self.shards.get(shard);
            scans.push(self.walk(shard, index, search, after, rows, max).await?);
            // In this order, because a link enters a segment before it stops being pending.
            if search.uses_segments {
                scans.push(self.scan_segments(shard, search, after, max).await?);
            }
        }

        let scan = self.merge(scans);
        search.uses_segments |= has_segments && scan.links.len() < max;
        Ok(scan)
    }

    /// The result is complete only as far back as every scan has got.
    fn merge(&self, scans: Vec<Scan>) -> Scan {
        let next = scans.iter().filter_map(|scan| scan.next.clone()).max_by_key(|end| self.order(end));
        let end = next.as_ref().map(|end| self.order(end));
        let examined = scans.iter().map(|scan| scan.examined).sum();

        let links = scans.into_iter().flat_map(|scan| scan.links);
        let mut links: BTreeMap<_, _> = links.map(|link| (self.order(&Cursor::from(&link)), link)).collect();
        if let Some(end) = &end {
            links = links.split_off(end);
        }
        Scan { links: links.into_values().rev().collect(), next, examined }
    }

    pub(super) fn sort_key(&self, at: &Cursor) -> SortKey {
        (at.created_at, self.hk(&at.id.code))
    }

    /// Sorts as the indexes do.
    pub(super) fn order(&self, at: &Cursor) -> (SortKey, String) {
        (self.sort_key(at), at.id.to_string())
    }

    /// At most `max` links among the next `rows` of `index`.
    async fn walk(
        &self,
        shard: &Shard,
        index: Index<'_>,
        search: &Search<'_>,
        after: Option<&Cursor>,
        rows: i64,
        max: usize,
    ) -> Result<Scan, StorageError> {
        let Search { terms, words, url, .. } = search;
        let (statements, _) = index.statements();
        let Window { mut args, end } = self.window(shard, index, after, rows).await?;

        // The databases agree on the case of ASCII only, and this needs no escaping.
        let word =
            words.split(|c: char| !c.is_ascii_alphanumeric()).max_by_key(|run| run.len()).unwrap_or_default();
        args.push(format!("%{word}%").into());
        args.push(Value::Int(max as i64));
        args.push(matches!(index, Index::Deleted).into());
        args.extend(Signature::of(terms).values());
        args.push(Value::from(*url));

        let links = row::parse_all(&self.read(Priority::P3, shard, &statements.matches, args).await?.rows)?;
        let examined = if end.is_some() && links.len() < max { rows as usize } else { links.len() };
        let next = links.last().filter(|_| links.len() == max).map(Cursor::from).or(end);
        Ok(Scan { links, next, examined })
    }

    /// The number of links in `index`, without deleted ones. It walks them all; prefer [`Storage::count_by_domain`].
    pub(crate) async fn count_links(&self, index: Index<'_>) -> Result<usize, StorageError> {
        let (statements, _) = index.statements();
        let mut count = 0;
        for shard in 0..self.shards.len() {
            let shard = self.shards.get(shard);
            let mut after = None;
            loop {
                let Window { args, end } = self.window(shard, index, after.as_ref(), WINDOW).await?;
                let found = self.read(Priority::P3, shard, &statements.count, args).await?;
                count += found.rows.first().map_or(Ok(0), |row| row.int(0))? as usize;

                after = end;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(count)
    }

    async fn window(
        &self,
        shard: &Shard,
        index: Index<'_>,
        after: Option<&Cursor>,
        rows: i64,
    ) -> Result<Window, StorageError> {
        let (statements, prefix) = index.statements();
        let bound = |cursor: Option<&Cursor>, open: i64| -> [Value; 3] {
            match cursor {
                Some(at) => [at.created_at.0.into(), self.hk(&at.id.code).into(), at.id.to_string().into()],
                None => [open.into(), open.into(), "".into()],
            }
        };
        let start = || std::iter::once(prefix.into()).chain(bound(after, i64::MAX));

        let args = start().chain([Value::Int(rows - 1)]).collect();
        let end = match self.read(Priority::P3, shard, &statements.window_end, args).await?.rows.first() {
            Some(row) => Some(Cursor { created_at: Wall(row.int(0)?), id: row::parse_id(row.text(1)?)? }),
            None => None,
        };
        Ok(Window { args: start().chain(bound(end.as_ref(), i64::MIN)).collect(), end })
    }
}

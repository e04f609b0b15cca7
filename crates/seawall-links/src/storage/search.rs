//! Reads of many links: in key order, or newest first with a text filter.
//!
//! A search walks an index that has each link's [`Signature`]. It takes a bounded window of rows per statement, so
//! that no statement comes near the read timeout and opens the breaker that redirects depend on.

use std::fmt;

use seawall_policy::Wall;
use seawall_policy::priority::Priority;
use seawall_store::{Shard, Sql, Value};

use super::row::{self, columns};
use super::signature::Signature;
use super::{Storage, StorageError};
use crate::link::{LinkId, StoredLink, Verdict};

/// Rows that one statement examines, in about 20 ms if no signature rules any out.
const WINDOW: i64 = 5000;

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
    ($prefix:literal) => {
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
}

impl<'a> Index<'a> {
    /// With their first argument.
    fn statements(self) -> (&'static Statements, &'a str) {
        match self {
            Index::All => (&ALL, ""),
            Index::Deleted => (&DELETED, ""),
            Index::Owner(owner) => (&BY_OWNER, owner),
            Index::Review(verdict) => (&BY_REVIEW, verdict.as_str()),
        }
    }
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

    /// Scans one window of each shard for at most `max` links each that are older than `after` and may contain
    /// all of `words`, which are in lower case. `url` is their exact target, unless it is empty.
    pub async fn scan(
        &self,
        index: Index<'_>,
        words: &str,
        url: &str,
        after: Option<&Cursor>,
        max: usize,
    ) -> Result<Scan, StorageError> {
        let mut scans = Vec::new();
        for shard in 0..self.shards.len() {
            scans.push(self.scan_shard(shard, index, words, url, after, max).await?);
        }
        // Rows that tie have the same hash, and so come from one shard and keep its order.
        let order = |created_at: Wall, id: &LinkId| (created_at, self.hk(&id.code));
        // The result is complete only as far back as every shard was scanned.
        let next = scans
            .iter()
            .filter_map(|scan| scan.next.clone())
            .max_by_key(|end| order(end.created_at, &end.id));
        let end = next.as_ref().map(|end| order(end.created_at, &end.id));
        let examined = scans.iter().map(|scan| scan.examined).sum();
        let mut links: Vec<_> = scans.into_iter().flat_map(|scan| scan.links).collect();
        links.retain(|link| Some(order(link.created_at, &link.id)) >= end);
        links.sort_by_key(|link| std::cmp::Reverse(order(link.created_at, &link.id)));
        Ok(Scan { links, next, examined })
    }

    async fn scan_shard(
        &self,
        shard: u32,
        index: Index<'_>,
        words: &str,
        url: &str,
        after: Option<&Cursor>,
        max: usize,
    ) -> Result<Scan, StorageError> {
        let shard = self.shards.get(shard);
        let (statements, _) = index.statements();
        let Window { mut args, end } = self.window(shard, index, after).await?;

        // The databases agree on the case of ASCII only, and this needs no escaping.
        let word =
            words.split(|c: char| !c.is_ascii_alphanumeric()).max_by_key(|run| run.len()).unwrap_or_default();
        args.push(format!("%{word}%").into());
        args.push(Value::Int(max as i64));
        args.push(matches!(index, Index::Deleted).into());
        args.extend(Signature::of(words).values());
        args.push(url.into());

        let links = row::parse_all(&self.read(Priority::P3, shard, &statements.matches, args).await?.rows)?;
        let examined = if end.is_some() && links.len() < max { WINDOW as usize } else { links.len() };
        let next = links.last().filter(|_| links.len() == max).map(Cursor::from).or(end);
        Ok(Scan { links, next, examined })
    }

    /// The number of links in `index`, without deleted ones.
    pub(crate) async fn count_links(&self, index: Index<'_>) -> Result<usize, StorageError> {
        let (statements, _) = index.statements();
        let mut count = 0;
        for shard in 0..self.shards.len() {
            let shard = self.shards.get(shard);
            let mut after = None;
            loop {
                let Window { args, end } = self.window(shard, index, after.as_ref()).await?;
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
    ) -> Result<Window, StorageError> {
        let (statements, prefix) = index.statements();
        let bound = |cursor: Option<&Cursor>, open: i64| -> [Value; 3] {
            match cursor {
                Some(at) => [at.created_at.0.into(), self.hk(&at.id.code).into(), at.id.to_string().into()],
                None => [open.into(), open.into(), "".into()],
            }
        };
        let start = || std::iter::once(prefix.into()).chain(bound(after, i64::MAX));

        let args = start().chain([Value::Int(WINDOW - 1)]).collect();
        let end = match self.read(Priority::P3, shard, &statements.window_end, args).await?.rows.first() {
            Some(row) => Some(Cursor { created_at: Wall(row.int(0)?), id: row::parse_id(row.text(1)?)? }),
            None => None,
        };
        Ok(Window { args: start().chain(bound(end.as_ref(), i64::MIN)).collect(), end })
    }
}

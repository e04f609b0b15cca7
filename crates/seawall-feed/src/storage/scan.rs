//! Reads the rows of some hash ranges in pages, from a table whose key is `hk`, a user and one more integer.

use seawall_cluster::ownership::{RANGES, Range, View};
use seawall_store::{Row, Sql, Value};

use super::{Storage, StorageError, hk_user};
use crate::id::Id;

const PAGE_SIZE: usize = 1_000;

/// A set of hash ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeSet([bool; RANGES]);

impl RangeSet {
    pub const EMPTY: RangeSet = RangeSet([false; RANGES]);
    pub const ALL: RangeSet = RangeSet([true; RANGES]);

    /// The ranges that this process has a term for.
    #[must_use]
    pub fn owned(view: &View) -> RangeSet {
        Range::all().filter(|range| view.term(*range).is_some()).collect()
    }

    /// The ranges that are not also in `other`.
    #[must_use]
    pub fn without(&self, other: &RangeSet) -> RangeSet {
        RangeSet(std::array::from_fn(|i| self.0[i] && !other.0[i]))
    }

    #[must_use]
    pub fn has_user(&self, user: Id) -> bool {
        self.has(hk_user(user))
    }

    fn has(&self, hk: i64) -> bool {
        self.0[Range::of(hk).index()]
    }

    /// The first key at or after `key` that is in one of the ranges.
    fn seek(&self, key: [i64; 3]) -> Option<[i64; 3]> {
        let range = Range::all().find(|range| *range >= Range::of(key[0]) && self.0[range.index()])?;
        Some(key.max([range.bounds().0, 0, 0]))
    }
}

impl FromIterator<Range> for RangeSet {
    fn from_iter<I: IntoIterator<Item = Range>>(ranges: I) -> RangeSet {
        let mut set = RangeSet::EMPTY;
        ranges.into_iter().for_each(|range| set.0[range.index()] = true);
        set
    }
}

/// The position of a scan.
pub(crate) struct Scan {
    ranges: RangeSet,
    after: Option<[i64; 3]>,
}

impl Scan {
    pub(crate) fn new(ranges: RangeSet) -> Scan {
        Scan { ranges, after: ranges.seek([i64::MIN, 0, 0]) }
    }

    /// Returns the next page, which may be empty, or `None` at the end. `sql` takes the previous key and a limit, and
    /// returns the key's columns first.
    pub(super) async fn next(
        &mut self,
        storage: &Storage,
        sql: &'static Sql,
    ) -> Result<Option<Vec<(Id, Row)>>, StorageError> {
        let Some(after) = self.after else { return Ok(None) };
        let rows = storage.merged(sql, after.map(Value::from).into(), PAGE_SIZE).await?;
        self.after = match rows.get(PAGE_SIZE - 1) {
            Some(last) => self.ranges.seek([last.int(0)?, last.int(1)?, last.int(2)?]),
            None => None,
        };
        let mut page = Vec::new();
        for row in rows {
            if let Ok(user) = Id::try_from(row.int(1)?)
                && self.ranges.has(row.int(0)?)
            {
                page.push((user, row));
            }
        }
        Ok(Some(page))
    }
}

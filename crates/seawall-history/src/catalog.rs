//! The list of an installation's segments, from which the collector finds those that SQL does not name.
//!
//! It is in the keyspace because a list in SQL would lose entries with lost commits, and those segments would escape
//! erasure. It has a fixed number of partitions because a table scan times out when a node fails.

use std::time::Duration;

use scylla::statement::Consistency;
use seawall_policy::Wall;
use seawall_store::installation::Identity;
use serde::{Deserialize, Serialize};

use crate::{Client, Error, Segment};

/// Partitions. A billion messages in full segments put about 15,000 entries in each.
const SLOTS: i32 = 256;
/// Clusters limit the partitions that one query may name.
const SLOTS_PER_QUERY: usize = 16;
const PAGE_ENTRIES: usize = 500;
/// `keep_unused` is counted in this many periods, at most one per observation. So a step of the clock, or time in which
/// no collector ran, shortens it by one period at most.
const PERIODS: i32 = 5;

/// For how long a segment has been without an index row. The default means that it is in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unused {
    /// The start of the current period.
    since_ms: i64,
    /// The current period, from 1.
    period: i32,
}

impl Unused {
    /// The state after the segment has been found unused again; `None` once that has lasted for `keep`.
    #[must_use]
    pub fn observed_at(self, now: Wall, keep: Duration) -> Option<Unused> {
        let period_ms = keep.as_millis() as i64 / i64::from(PERIODS);
        if self.period > 0 && now.0.saturating_sub(self.since_ms) < period_ms {
            return Some(Unused { since_ms: self.since_ms.min(now.0), ..self });
        }
        (self.period < PERIODS).then(|| Unused { since_ms: now.0, period: self.period + 1 })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatalogEntry {
    pub segment: Segment,
    pub unused: Unused,
}

/// A position in the catalog. The default is its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogCursor {
    slot: i32,
    after: Option<i64>,
}

#[derive(Debug)]
pub struct CatalogPage {
    /// May be empty before the end.
    pub entries: Vec<CatalogEntry>,
    /// `None` at the end.
    pub next: Option<CatalogCursor>,
}

impl Client {
    pub async fn catalog(&self, owner: &Identity, cursor: CatalogCursor) -> Result<CatalogPage, Error> {
        let select = format!(
            "SELECT segment, unused_since, unused_period FROM {} WHERE {}{} LIMIT {PAGE_ENTRIES}",
            self.table("catalog"),
            partition(owner, cursor.slot),
            cursor.after.map(|id| format!(" AND id > {id}")).unwrap_or_default(),
        );
        let rows = self.connection.read::<(String, i64, i32)>(select, Consistency::LocalQuorum).await?;

        let mut entries = Vec::with_capacity(rows.len());
        for (segment, since_ms, period) in rows {
            let segment = serde_json::from_str(&segment).map_err(Error::malformed)?;
            entries.push(CatalogEntry { segment, unused: Unused { since_ms, period } });
        }

        let next = match entries.get(PAGE_ENTRIES - 1) {
            Some(last) => CatalogCursor { after: Some(last.segment.id), ..cursor },
            None => CatalogCursor { slot: cursor.slot + 1, after: None },
        };
        Ok(CatalogPage { entries, next: (next.slot < SLOTS).then_some(next) })
    }

    pub async fn is_catalog_empty(&self, owner: &Identity) -> Result<bool, Error> {
        let slots = Vec::from_iter((0..SLOTS).map(|slot| slot.to_string()));
        for some in slots.chunks(SLOTS_PER_QUERY) {
            let select = format!(
                "SELECT id FROM {} WHERE installation = '{}' AND slot IN ({}) LIMIT 1",
                self.table("catalog"),
                owner.installation(),
                some.join(", ")
            );
            if !self.connection.read::<(i64,)>(select, Consistency::LocalQuorum).await?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a segment's whole entry, so that a race with its deletion leaves no partial row.
    pub async fn mark(&self, owner: &Identity, segment: &Segment, unused: Unused) -> Result<(), Error> {
        let insert = format!(
            "INSERT INTO {} (installation, slot, id, segment, unused_since, unused_period) VALUES (?, ?, ?, ?, ?, ?)",
            self.table("catalog")
        );
        let installation = owner.installation().to_string();
        let description = serde_json::to_string(segment).map_err(Error::malformed)?;
        let values = (installation, slot(segment), segment.id, description, unused.since_ms, unused.period);
        self.connection.write(insert, values).await
    }

    pub(crate) async fn unlist(&self, owner: &Identity, segment: &Segment) -> Result<(), Error> {
        let partition = partition(owner, slot(segment));
        let delete =
            format!("DELETE FROM {} WHERE {partition} AND id = {}", self.table("catalog"), segment.id);
        self.connection.write(delete, ()).await
    }
}

fn slot(segment: &Segment) -> i32 {
    segment.id.rem_euclid(SLOTS.into()) as i32
}

fn partition(owner: &Identity, slot: i32) -> String {
    format!("installation = '{}' AND slot = {slot}", owner.installation())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_survives_retries_and_clock_steps() {
        let cases: [(&[i64], bool); 6] = [
            (&[10, 30, 50, 70, 90, 110], true),
            (&[10, 30, 50, 70, 90, 109], false),
            // A pass is retried, and the clock jumps ahead.
            (&[10, 11, 12, 13, 14, 15, 9000, 9001], false),
            // The clock was behind for a moment.
            (&[9000, 9010, 10, 9030, 9040, 9050], false),
            // It was ahead.
            (&[9000, 10, 30, 50, 70, 90], false),
            (&[9000, 10, 30, 50, 70, 90, 110], true),
        ];
        let keep = Duration::from_millis(100);
        for (times, has_expired) in cases {
            let unused =
                times.iter().try_fold(Unused::default(), |unused, at| unused.observed_at(Wall(*at), keep));
            assert_eq!(unused.is_none(), has_expired, "{times:?}");
        }
    }
}

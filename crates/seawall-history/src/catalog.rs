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
const PAGE_ENTRIES: usize = 500;
/// Consecutive passes that must find a segment unused, so that a jump of the clock alone deletes nothing.
const PASSES_MIN: i32 = 4;

/// For how long a segment has been without an index row. The default means that it is in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unused {
    since_ms: i64,
    passes: i32,
}

impl Unused {
    /// The state after one more pass has found the segment unused.
    #[must_use]
    pub fn observed_at(self, now: Wall) -> Unused {
        let since_ms = if self.passes == 0 { now.0 } else { self.since_ms.min(now.0) };
        Unused { since_ms, passes: self.passes.saturating_add(1).min(PASSES_MIN) }
    }

    #[must_use]
    pub fn has_expired(self, keep: Duration, now: Wall) -> bool {
        self.passes >= PASSES_MIN && now.0.saturating_sub(self.since_ms) >= keep.as_millis() as i64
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
            "SELECT segment, unused_since, unused_passes FROM {} WHERE {}{} LIMIT {PAGE_ENTRIES}",
            self.table("catalog"),
            partition(owner, cursor.slot),
            cursor.after.map(|id| format!(" AND id > {id}")).unwrap_or_default(),
        );
        let rows = self.connection.read::<(String, i64, i32)>(select, Consistency::LocalQuorum).await?;

        let mut entries = Vec::with_capacity(rows.len());
        for (segment, since_ms, passes) in rows {
            let segment = serde_json::from_str(&segment).map_err(Error::malformed)?;
            entries.push(CatalogEntry { segment, unused: Unused { since_ms, passes } });
        }

        let next = match entries.get(PAGE_ENTRIES - 1) {
            Some(last) => CatalogCursor { after: Some(last.segment.id), ..cursor },
            None => CatalogCursor { slot: cursor.slot + 1, after: None },
        };
        Ok(CatalogPage { entries, next: (next.slot < SLOTS).then_some(next) })
    }

    /// Writes a segment's whole entry, so that a race with its deletion leaves no partial row.
    pub async fn mark(&self, owner: &Identity, segment: &Segment, unused: Unused) -> Result<(), Error> {
        let insert = format!(
            "INSERT INTO {} (installation, slot, id, segment, unused_since, unused_passes) VALUES (?, ?, ?, ?, ?, ?)",
            self.table("catalog")
        );
        let installation = owner.installation().to_string();
        let description = serde_json::to_string(segment).map_err(Error::malformed)?;
        let values = (installation, slot(segment), segment.id, description, unused.since_ms, unused.passes);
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
    fn expiry_needs_both_time_and_passes() {
        let cases: [(&[i64], bool); 5] = [
            (&[10, 40, 80, 110], true),
            (&[10, 40, 80, 109], false),
            (&[10, 11, 12, 13, 14, 15], false),
            // The clock jumps ahead, or was ahead.
            (&[10, 1_000_000], false),
            (&[1_000_000, 10, 60, 110], true),
        ];
        for (passes, expected) in cases {
            let unused = passes.iter().fold(Unused::default(), |unused, at| unused.observed_at(Wall(*at)));
            let now = Wall(*passes.last().unwrap());
            assert_eq!(unused.has_expired(Duration::from_millis(100), now), expected, "{passes:?}");
        }
    }
}

//! Takes over the click counts of imported links.

use std::collections::BTreeMap;

use seawall_store::{Op, Sql};

use super::schema::link_hk;
use super::store::{StoreError, Tables};
use super::{Analytics, StatsError, with_retries};
use crate::api::import::ImportLink;
use crate::link::LinkId;

/// Not a sum: an import may be repeated, or read this installation's own export.
const RAISE_TOTAL: Sql = Sql {
    name: "raise a link's total",
    text: "INSERT INTO analytics_totals (hk, link, clicks) VALUES ($1, $2, $3)
           ON CONFLICT (hk, link) DO UPDATE SET clicks = $3 WHERE analytics_totals.clicks < $3",
};

impl Analytics {
    /// What to tell the user if `links` have click counts that cannot be kept.
    pub(crate) fn import_note<'a>(&self, mut links: impl Iterator<Item = &'a ImportLink>) -> Option<String> {
        let note =
            "click counts left out, because analytics are off: set links.analytics.enabled and import again";
        (self.pipeline.is_none() && links.any(|link| link.clicks > Some(0))).then(|| note.to_owned())
    }

    /// Raises each link's lifetime clicks to at least its count. With analytics off, links have no counts.
    pub(crate) async fn import_totals(&self, totals: &[(LinkId, u64)]) -> Result<(), StatsError> {
        let Some(pipeline) = self.pipeline.as_deref().filter(|_| !totals.is_empty()) else { return Ok(()) };
        with_retries(|| async { raise(&pipeline.store.tables().await?, totals).await }).await
    }
}

async fn raise(tables: &Tables, totals: &[(LinkId, u64)]) -> Result<(), StoreError> {
    let mut by_shard = BTreeMap::<u32, (i64, Vec<Op>)>::new();
    for (id, clicks) in totals {
        let link = id.to_string();
        let hk = link_hk(&link);
        let (_, ops) = by_shard.entry(tables.set.index_of(hk)).or_insert((hk, Vec::new()));
        ops.push(Op::any(&RAISE_TOTAL, vec![hk.into(), link.into(), clicks.cast_signed().into()]));
    }

    for (hk, ops) in by_shard.into_values() {
        tables.write(hk, ops).await?;
    }
    Ok(())
}

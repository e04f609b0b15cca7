//! Reads the statistics of many links at once. The caller's access to them must have been checked.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use seawall_store::{Mismatch, Rows, Sql, Value};

use super::day::Day;
use super::report::{PAGE_DAYS, Sums};
use super::schema::link_hk;
use super::{Analytics, HOUR_MS, Pipeline, StatsError, Visits, with_retries};
use crate::caller::Caller;
use crate::link::LinkId;

/// The number of links in `in_batch!`.
const BATCH_LINKS: usize = 64;

macro_rules! in_batch {
    () => {
        "hk = $1 AND link IN (
         $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17,
         $18, $19, $20, $21, $22, $23, $24, $25, $26, $27, $28, $29, $30, $31, $32, $33,
         $34, $35, $36, $37, $38, $39, $40, $41, $42, $43, $44, $45, $46, $47, $48, $49,
         $50, $51, $52, $53, $54, $55, $56, $57, $58, $59, $60, $61, $62, $63, $64, $65)"
    };
}

const TOTALS: Sql = Sql {
    name: "read the totals of a batch of links",
    text: concat!("SELECT link, clicks FROM analytics_totals WHERE ", in_batch!()),
};
const DAYS: Sql = Sql {
    name: "read the days of a batch of links",
    text: concat!(
        "SELECT link, day, counters FROM analytics_days WHERE ",
        in_batch!(),
        " AND day BETWEEN $66 AND $67 AND (link <> $68 OR day > $69) ORDER BY link, day LIMIT $70"
    ),
};

/// Links of one bucket.
struct Batch {
    hk: i64,
    /// Each link's position in the caller's list.
    links: HashMap<String, usize>,
}

impl Batch {
    fn split(links: &[LinkId]) -> Vec<Batch> {
        let mut buckets = BTreeMap::<i64, Vec<(String, usize)>>::new();
        for (at, link) in links.iter().map(LinkId::to_string).enumerate() {
            buckets.entry(link_hk(&link)).or_default().push((link, at));
        }

        let mut batches = Vec::new();
        for (hk, links) in buckets {
            batches.extend(
                links.chunks(BATCH_LINKS).map(|links| Batch { hk, links: links.iter().cloned().collect() }),
            );
        }
        batches
    }

    async fn read(
        &self,
        pipeline: &Pipeline,
        sql: &'static Sql,
        more: Vec<Value>,
    ) -> Result<Rows, StatsError> {
        let mut args: Vec<Value> = vec![self.hk.into()];
        args.extend(self.links.keys().map(|link| Value::from(link.as_str())));
        args.resize(1 + BATCH_LINKS, Value::Null);
        args.extend(more);

        with_retries(|| async { pipeline.store.tables().await?.read(self.hk, sql, args.clone()).await }).await
    }

    fn position(&self, link: &str) -> Result<usize, StatsError> {
        self.links.get(link).copied().ok_or(StatsError::Unavailable)
    }
}

/// Receives a link's position, a day since 1970 and its counters.
type OnDay<'a> = dyn FnMut(usize, i64, &Day<'_>) -> Result<(), StatsError> + Send + 'a;

impl Analytics {
    /// Fails if analytics are off, or closed to the caller.
    pub(crate) fn check(&self, caller: &Caller) -> Result<(), StatsError> {
        self.pipeline(caller).map(|_| ())
    }

    /// Like [`Analytics::totals`], but fails if the store does. With analytics off, no click is counted.
    pub(crate) async fn lifetime_clicks(
        &self,
        links: &[LinkId],
        caller: &Caller,
    ) -> Result<Vec<u64>, StatsError> {
        let mut totals = vec![0; links.len()];
        if self.pipeline.is_none() {
            return Ok(totals);
        }

        for batch in Batch::split(links) {
            for row in batch.read(self.pipeline(caller)?, &TOTALS, Vec::new()).await? {
                totals[batch.position(row.text(0)?)?] = row.int(1)?.cast_unsigned();
            }
        }
        Ok(totals)
    }

    /// Returns each link's clicks in the period of `sums`.
    pub(crate) async fn add_stats(
        &self,
        links: &[LinkId],
        sums: &mut Sums<'_>,
        caller: &Caller,
    ) -> Result<Vec<u64>, StatsError> {
        let mut clicks = vec![0; links.len()];
        let days = sums.period.days();
        self.each_day(links, days, caller, &mut |at, date, day| {
            clicks[at] += sums.add(date, day);
            sums.bound_referrers();
            Ok(())
        })
        .await?;
        Ok(clicks)
    }

    /// Adds the clicks of every hour that starts within `times`, in milliseconds since 1970.
    pub(crate) async fn add_visits(
        &self,
        links: &[LinkId],
        times: &RangeInclusive<i64>,
        visits: &mut Visits,
        caller: &Caller,
    ) -> Result<(), StatsError> {
        let days = (times.start() / (24 * HOUR_MS), times.end() / (24 * HOUR_MS));
        self.each_day(links, days, caller, &mut |_, date, day| visits.add(date, day, times)).await
    }

    async fn each_day(
        &self,
        links: &[LinkId],
        (first, last): (i64, i64),
        caller: &Caller,
        on_day: &mut OnDay<'_>,
    ) -> Result<(), StatsError> {
        let pipeline = self.pipeline(caller)?;
        for mut batch in Batch::split(links) {
            let mut link = String::new();
            let mut date = 0_i64;
            loop {
                let more = vec![
                    first.into(),
                    last.into(),
                    link.as_str().into(),
                    date.into(),
                    (PAGE_DAYS as i64).into(),
                ];
                let rows = batch.read(pipeline, &DAYS, more).await?;

                for row in &rows {
                    if row.text(0)? != link {
                        // It is complete, so the next page leaves it out.
                        batch.links.remove(&link);
                        link = row.text(0)?.to_owned();
                    }
                    date = row.int(1)?;
                    let day = Day::decode(row.blob(2)?).ok_or(StatsError::Unavailable)?;
                    on_day(batch.position(&link)?, date, &day)?;
                }
                if rows.len() < PAGE_DAYS {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl From<Mismatch> for StatsError {
    fn from(error: Mismatch) -> StatsError {
        tracing::debug!(%error, "cannot use the analytics store");
        StatsError::Unavailable
    }
}

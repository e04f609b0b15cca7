//! Deletes what must not stay: past days' salts, statistics beyond the retention, and those of deleted links.

use std::time::Duration;

use seawall_policy::Wall;
use seawall_store::{ExpiryDelay, Freshness, Op, ShardSet, Sql, Value};

use super::day_of;
use super::journal::SALT_HK;
use super::report::totals;
use super::schema::{BUCKETS, bucket_hk, link_hk};
use super::store::{StoreError, Tables};

const DAY_MS: i64 = 24 * 3600 * 1000;
/// A salt outlives its day by this long, for processes whose clocks are behind.
const SALT_GRACE_MS: i64 = 5 * 60 * 1000;
/// No process is expected to repeat a write after this many days.
const WRITER_DAYS: i64 = 30;
/// Rows per statement, so that no flush waits behind a long one.
const STEP_ROWS: usize = 1000;

const SALTS: Sql = Sql { name: "delete old salts", text: "DELETE FROM analytics_salts WHERE day < $1" };
const WRITERS: Sql = Sql { name: "forget old writers", text: "DELETE FROM analytics_writers WHERE day < $1" };
const OLDEST_EXPIRED: Sql = Sql {
    name: "look for expired statistics",
    text: "SELECT day FROM analytics_days WHERE hk = $1 AND day < $2 ORDER BY day LIMIT 1",
};
const EXPIRE: Sql = Sql {
    name: "delete expired statistics",
    text: "DELETE FROM analytics_days WHERE (hk, link, day) IN
           (SELECT hk, link, day FROM analytics_days WHERE hk = $1 AND day < $2 LIMIT $3)",
};
/// Makes a fold fail that has read the rows which are being deleted.
const NEW_VERSION: Sql = Sql {
    name: "change a bucket's version",
    text: "UPDATE analytics_buckets SET version = version + 1 WHERE hk = $1",
};
const ERASE_DAYS: Sql = Sql {
    name: "delete a link's statistics",
    text: "DELETE FROM analytics_days WHERE hk = $1 AND link = $2",
};
const ERASE_TOTAL: Sql =
    Sql { name: "delete a link's total", text: "DELETE FROM analytics_totals WHERE hk = $1 AND link = $2" };
/// On the link store.
const DELETED: Sql = Sql {
    name: "list deleted links",
    text: "SELECT deleted_at, hk, code FROM links WHERE deleted_at IS NOT NULL AND (deleted_at, hk, code) > ($1, $2, $3)
           ORDER BY deleted_at, hk, code LIMIT $4",
};

/// A day expires once all of it is older than `retention`, unless that is zero.
pub(super) async fn expire(
    tables: &Tables,
    retention: Duration,
    now: Wall,
    expiry: &mut ExpiryDelay,
) -> Result<(), StoreError> {
    // The salts go even if this fails.
    let first_kept = first_kept_day(tables, retention, now, expiry).await;

    let day_before = |ms: i64| i64::from(day_of(Wall(now.0.saturating_sub(ms))));
    tables.write(SALT_HK, vec![Op::any(&SALTS, vec![day_before(SALT_GRACE_MS).into()])]).await?;
    for shard in tables.set.iter() {
        tables
            .write(shard.hk_min(), vec![Op::any(&WRITERS, vec![(day_before(0) - WRITER_DAYS).into()])])
            .await?;
    }

    let Some(first_kept) = first_kept? else { return Ok(()) };
    for hk in (0..BUCKETS).map(bucket_hk) {
        while !tables.read(hk, &OLDEST_EXPIRED, vec![hk.into(), first_kept.into()]).await?.is_empty() {
            tables
                .write(
                    hk,
                    vec![Op::any(&EXPIRE, [hk, first_kept, STEP_ROWS as i64].map(Value::from).to_vec())],
                )
                .await?;
        }
    }
    Ok(())
}

/// `None` if no day may be deleted yet.
async fn first_kept_day(
    tables: &Tables,
    retention: Duration,
    now: Wall,
    expiry: &mut ExpiryDelay,
) -> Result<Option<i64>, StoreError> {
    if retention.is_zero() {
        return Ok(None);
    }
    let cutoff = Wall(now.0.saturating_sub(retention.as_millis().try_into().unwrap_or(i64::MAX)));

    let mut oldest = i64::from(day_of(cutoff));
    for hk in (0..BUCKETS).map(bucket_hk) {
        let rows = tables.read(hk, &OLDEST_EXPIRED, vec![hk.into(), oldest.into()]).await?;
        if let Some(row) = rows.first() {
            oldest = row.int(0)?;
        }
    }

    let end_of_oldest = Wall((oldest + 1) * DAY_MS - 1);
    let confirmed = expiry.confirm(Some(end_of_oldest), cutoff, tables.clock.now());
    Ok(confirmed.map(|cutoff| i64::from(day_of(cutoff))))
}

/// Deletes a link's rows, but not its clicks that are still in the journal.
pub(super) async fn erase(tables: &Tables, link: &str) -> Result<(), StoreError> {
    let hk = link_hk(link);
    let of_link = |sql| Op::any(sql, vec![hk.into(), link.into()]);
    let ops = vec![Op::any(&NEW_VERSION, vec![hk.into()]), of_link(&ERASE_DAYS), of_link(&ERASE_TOTAL)];
    tables.write(hk, ops).await.map(drop)
}

/// Erases the links that were deleted since `since`. Returns false if the link store could not be read.
///
/// A delete cannot do that itself: the two stores share no transaction, and clicks may still be on their way.
pub(super) async fn erase_deleted(
    tables: &Tables,
    links: &ShardSet,
    since: Wall,
) -> Result<bool, StoreError> {
    for shard in links.iter() {
        let mut after = Some(vec![since.0.into(), i64::MIN.into(), "".into()]);
        while let Some(mut args) = after {
            args.push((STEP_ROWS as i64).into());
            let Ok(page) = shard.read(Freshness::Primary, &DELETED, args).await else { return Ok(false) };
            let ids =
                page.rows.iter().map(|row| row.text(2).map(str::to_owned)).collect::<Result<Vec<_>, _>>()?;
            for (link, total) in ids.iter().zip(totals(tables, &ids).await?) {
                if total.is_some() {
                    erase(tables, link).await?;
                }
            }
            after = page.rows.get(STEP_ROWS - 1).map(|row| row.values().to_vec());
        }
    }
    Ok(true)
}

//! The tables of the analytics store.
//!
//! Links are hashed into [`BUCKETS`] buckets, and all rows of a bucket have one `hk`. A journal row can therefore hold
//! clicks of many links, and still stay with their counters when a shard is split.

use seawall_store::Migration;

/// The shard set's name: its files are `analytics-0.db` and so on.
pub const SET: &str = "analytics";

/// Part of the stored format. It is also the most shards that can share the work.
pub(super) const BUCKETS: usize = 64;
const BUCKET_SHIFT: u32 = 64 - BUCKETS.ilog2();

/// The bucket of a link's hash.
pub(super) fn bucket(hash: i64) -> usize {
    (hash.cast_unsigned() >> BUCKET_SHIFT) as usize
}

/// Spreads the buckets evenly over the range of hashes.
pub(super) fn bucket_hk(bucket: usize) -> i64 {
    (bucket as i64) << BUCKET_SHIFT
}

/// The `hk` of the rows of `code` or `code@domain`.
pub(super) fn link_hk(link: &str) -> i64 {
    bucket_hk(bucket(seawall_store::hk(link.as_bytes())))
}

pub const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "
        -- last_seq numbers the journal's rows. Those up to fold_to are folded, unless fold_done says how far
        -- an unfinished fold of them has got. Every change of a bucket's counters increases version.
        CREATE TABLE analytics_buckets (
            hk BIGINT NOT NULL,
            last_seq BIGINT NOT NULL,
            fold_to BIGINT NOT NULL,
            fold_done BIGINT NOT NULL,
            version BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );
        CREATE TABLE analytics_journal (
            hk BIGINT NOT NULL,
            seq BIGINT NOT NULL,
            clicks BYTEA NOT NULL,
            PRIMARY KEY (hk, seq)
        );
        -- The last chunk that each process has added to a bucket's journal, and on which day.
        CREATE TABLE analytics_writers (
            hk BIGINT NOT NULL,
            writer BIGINT NOT NULL,
            chunk BIGINT NOT NULL,
            day BIGINT NOT NULL,
            PRIMARY KEY (hk, writer)
        );
        CREATE TABLE analytics_days (
            hk BIGINT NOT NULL,
            link TEXT NOT NULL,
            day BIGINT NOT NULL,
            counters BYTEA NOT NULL,
            sketch BYTEA NOT NULL,
            PRIMARY KEY (hk, link, day)
        );
        CREATE INDEX analytics_days_by_age ON analytics_days (hk, day);
        CREATE TABLE analytics_totals (
            hk BIGINT NOT NULL,
            link TEXT NOT NULL,
            clicks BIGINT NOT NULL,
            PRIMARY KEY (hk, link)
        );
        CREATE TABLE analytics_salts (
            hk BIGINT NOT NULL,
            day BIGINT NOT NULL,
            salt BYTEA NOT NULL,
            PRIMARY KEY (hk, day)
        );",
    },
    Migration { version: 2, sql: crate::notifications::SCHEMA },
];

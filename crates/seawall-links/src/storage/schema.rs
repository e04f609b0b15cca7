//! The tables of the link store.

use seawall_store::Migration;

/// The shard set's name: its files are `links-0.db` and so on.
pub const SET: &str = "links";

pub const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "
        CREATE TABLE links (
            hk BIGINT NOT NULL,
            code TEXT NOT NULL,
            url TEXT NOT NULL,
            created_at BIGINT NOT NULL,
            deleted_at BIGINT,
            PRIMARY KEY (hk, code)
        );
        -- One row: the first unleased number of the shard's counter.
        CREATE TABLE links_block (
            hk BIGINT NOT NULL,
            next BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );
        -- One row, on the first shard: the key that all codes are generated with.
        CREATE TABLE links_secret (
            hk BIGINT NOT NULL,
            secret BYTEA NOT NULL,
            PRIMARY KEY (hk)
        );",
    },
    Migration {
        version: 2,
        // The column `code` holds `code@domain` for a link on another domain than the default one.
        sql: "
        ALTER TABLE links ADD title TEXT;
        ALTER TABLE links ADD tags TEXT;
        ALTER TABLE links ADD owner TEXT;
        ALTER TABLE links ADD settings TEXT;
        ALTER TABLE links ADD review TEXT;
        ALTER TABLE links ADD review_reason TEXT;
        ALTER TABLE links ADD updated_at BIGINT;
        ALTER TABLE links ADD version BIGINT NOT NULL DEFAULT 0;
        ALTER TABLE links ADD visits BIGINT NOT NULL DEFAULT 0;
        ALTER TABLE links ADD follow_up_at BIGINT;
        ALTER TABLE links ADD follow_up BIGINT;
        CREATE INDEX links_by_time ON links (created_at, hk, code);
        CREATE INDEX links_by_owner ON links (owner, created_at, hk, code) WHERE owner IS NOT NULL;
        CREATE INDEX links_by_review ON links (review, created_at, hk, code) WHERE review IS NOT NULL;
        CREATE INDEX links_by_follow_up ON links (follow_up_at) WHERE follow_up_at IS NOT NULL;
        CREATE INDEX links_deleted ON links (deleted_at, hk, code) WHERE deleted_at IS NOT NULL;
        CREATE TABLE links_keys (
            hk BIGINT NOT NULL,
            id TEXT NOT NULL,
            secret_hash TEXT NOT NULL,
            name TEXT NOT NULL,
            level TEXT NOT NULL,
            all_links BIGINT NOT NULL,
            domain TEXT,
            created_at BIGINT NOT NULL,
            expires_at BIGINT,
            revoked_at BIGINT,
            PRIMARY KEY (hk, id)
        );
        CREATE INDEX links_keys_by_hash ON links_keys (hk, secret_hash);",
    },
    Migration { version: 3, sql: seawall_store::outbox::SCHEMA },
    Migration { version: 4, sql: super::signature::MIGRATION },
    Migration { version: 5, sql: super::indexer::MIGRATION },
];

//! The feed's SQL schema.

use seawall_store::Migration;

/// Name of the shard set. Its files are `feed-0.db` and so on.
pub const SET: &str = "feed";

pub const SCHEMA: &[Migration] = &[Migration {
    version: 1,
    sql: "
        -- made_by identifies the sign-up request, so that a retry succeeds instead of finding the handle taken.
        CREATE TABLE feed_handles (
            hk BIGINT NOT NULL,
            handle TEXT NOT NULL,
            user_id BIGINT NOT NULL,
            made_by BYTEA NOT NULL,
            PRIMARY KEY (hk, handle)
        );
        -- Only hashes are stored, so a copy of the database grants no logins.
        CREATE TABLE feed_tokens (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            hash BYTEA NOT NULL,
            created_at BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id, hash)
        );
        -- Background jobs. Each shard has one queue, at its first shard-key hash.
        CREATE TABLE feed_jobs (
            hk BIGINT NOT NULL,
            priority BIGINT NOT NULL,
            id BIGINT NOT NULL,
            body TEXT NOT NULL,
            PRIMARY KEY (hk, priority, id)
        );
        -- The id is that of the job that created it, so a repeated job adds no duplicate.
        CREATE TABLE feed_notices (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            id BIGINT NOT NULL,
            body TEXT NOT NULL,
            PRIMARY KEY (hk, user_id, id)
        );
        CREATE TABLE feed_models (
            hk BIGINT NOT NULL,
            version BIGINT NOT NULL,
            created_at BIGINT NOT NULL,
            text TEXT NOT NULL,
            PRIMARY KEY (hk, version)
        );
        -- One row, on shard 0: the active model.
        CREATE TABLE feed_model_in_use (
            hk BIGINT NOT NULL,
            version BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );
        -- One row, on shard 0: the serving process's lease.
        CREATE TABLE feed_lease (
            hk BIGINT NOT NULL,
            holder TEXT NOT NULL,
            address TEXT NOT NULL,
            renewed_at BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );",
}, Migration {
    version: 2,
    sql: "
        -- Equal for repeats of one action, such as a like that is undone and redone. NULL in rows of version 1.
        ALTER TABLE feed_notices ADD COLUMN dedup_key TEXT;
        CREATE UNIQUE INDEX feed_notices_dedup ON feed_notices (hk, user_id, dedup_key);",
}, Migration {
    version: 3,
    sql: "
        CREATE TABLE feed_deletions (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            handle TEXT,
            requested_at BIGINT NOT NULL,
            finished_at BIGINT,
            items BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id)
        );
        CREATE INDEX feed_deletions_user ON feed_deletions (user_id);
        CREATE INDEX feed_deletions_pending ON feed_deletions (requested_at) WHERE finished_at IS NULL;
        -- At most one row, at a fixed hash: the progress of the running erasure.
        CREATE TABLE feed_erasure (
            hk BIGINT NOT NULL,
            state TEXT NOT NULL,
            PRIMARY KEY (hk)
        );",
},
    Migration { version: 4, sql: concat!("ALTER TABLE feed_lease ADD COLUMN secret TEXT NOT NULL DEFAULT '';", seawall_cluster::ownership_migration!("feed_lease")) },
    Migration { version: 5, sql: "
        -- Bit N of hours is set if the user read their home feed in hour N of that day, in UTC.
        CREATE TABLE feed_activity (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            day BIGINT NOT NULL,
            hours BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id, day)
        );
        -- Notifications that wait for the next batch.
        CREATE TABLE feed_held_notifications (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            id BIGINT NOT NULL,
            body TEXT NOT NULL,
            PRIMARY KEY (hk, user_id, id)
        );" },
    Migration { version: 6, sql: seawall_accounts::SCHEMA },
    Migration { version: 7, sql: "
        -- For people search: each word of a user's handle and name. In all_words, a space precedes every word.
        CREATE TABLE feed_people (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            word TEXT NOT NULL,
            all_words TEXT NOT NULL,
            PRIMARY KEY (hk, user_id, word)
        );
        CREATE INDEX feed_people_word ON feed_people (word);
        ALTER TABLE feed_handles ADD COLUMN is_indexed BIGINT NOT NULL DEFAULT 0;
        CREATE INDEX feed_handles_unindexed ON feed_handles (hk) WHERE is_indexed = 0;
        -- The newest notification that a user has seen.
        CREATE TABLE feed_read_marks (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            notification_id BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id)
        );" },
    Migration { version: 8, sql: seawall_media::table::SCHEMA },
    Migration { version: 9, sql: seawall_store::outbox::SCHEMA },
    Migration { version: 10, sql: "
        -- The users whose tokens were ever revoked all at once. Repeating their sign-up yields no token.
        -- The last two columns are set only while the user is deactivated.
        CREATE TABLE feed_revocations (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            deactivated_at BIGINT,
            password_hash TEXT,
            PRIMARY KEY (hk, user_id)
        );
        -- Set by the API on a token that descends from a password, and not from the token of a sign-up.
        ALTER TABLE feed_tokens ADD COLUMN is_from_password BIGINT NOT NULL DEFAULT 0;
        CREATE INDEX feed_handles_user ON feed_handles (user_id);" },
    Migration { version: 11, sql: "
        -- Posts whose comments, reactions and shares are yet to be deleted. attempts counts the requests to delete it.
        CREATE TABLE feed_deleted_posts (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            post_id BIGINT NOT NULL,
            attempts BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id, post_id)
        );" },
    Migration { version: 12, sql: seawall_accounts::IDENTITY_SCHEMA },
    Migration { version: 13, sql: super::user_flags::SCHEMA },
    Migration { version: 14, sql: super::reports::SCHEMA },
    Migration { version: 15, sql: super::reserved_handles::SCHEMA },
    Migration { version: 16, sql: super::people::REINDEX },
    Migration { version: 17, sql: super::locks::SCHEMA },
    Migration { version: 18, sql: super::removals::SCHEMA },
    Migration { version: 19, sql: super::removals::BLOCKS_SCHEMA },
];

/// Where the processes record who owns each range.
pub const OWNERSHIP: &seawall_cluster::ownership::Statements =
    seawall_cluster::ownership_table!("feed_lease");

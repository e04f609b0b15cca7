//! The database schema.
//!
//! A guild's rows share the guild's shard-key hash (`hk`), a DM's rows the channel's, and a user's rows the
//! user's, so each decision is one batch on one shard. Five lookup tables are secondary indexes into other
//! shards (`chat_homes`, `chat_user_guilds`, `chat_user_directs`, `chat_user_groups`, `chat_invite_codes`). Their rows are
//! written before their targets, and stale ones are harmless.
//!
//! Profiles are denormalized into members, messages, bans and DMs, because a guild or a page of history must
//! be one scan on one shard, and users are on other shards.

use seawall_store::Migration;

/// The shard set's name: files are `chat-0.db` and so on.
pub const SET: &str = "chat";

pub const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "
        CREATE TABLE chat_users (
            hk BIGINT NOT NULL,
            id BIGINT NOT NULL,
            username TEXT NOT NULL,
            global_name TEXT,
            avatar TEXT,
            bot BOOLEAN NOT NULL,
            flags BIGINT NOT NULL,
            created_at BIGINT NOT NULL,
            PRIMARY KEY (hk, id)
        );
        -- Claimed before the user is written, so that a username is unique across shards.
        CREATE TABLE chat_names (
            hk BIGINT NOT NULL,
            name TEXT NOT NULL,
            user_id BIGINT NOT NULL,
            PRIMARY KEY (hk, name)
        );
        -- Only hashes are stored, so a copy of the database reveals no token.
        CREATE TABLE chat_tokens (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            hash BYTEA NOT NULL,
            created_at BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id, hash)
        );
        CREATE TABLE chat_user_guilds (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id, guild_id)
        );
        -- The row of the older user determines the DM channel of a pair of users.
        CREATE TABLE chat_user_directs (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            other_id BIGINT NOT NULL,
            channel_id BIGINT NOT NULL,
            is_open BOOLEAN NOT NULL,
            PRIMARY KEY (hk, user_id, other_id)
        );
        -- Maps a channel to its guild, or to none for a DM. Never updated.
        CREATE TABLE chat_homes (
            hk BIGINT NOT NULL,
            channel_id BIGINT NOT NULL,
            guild_id BIGINT,
            PRIMARY KEY (hk, channel_id)
        );
        CREATE TABLE chat_invite_codes (
            hk BIGINT NOT NULL,
            code TEXT NOT NULL,
            guild_id BIGINT NOT NULL,
            PRIMARY KEY (hk, code)
        );

        CREATE TABLE chat_directs (
            hk BIGINT NOT NULL,
            channel_id BIGINT NOT NULL,
            recipients TEXT NOT NULL,
            PRIMARY KEY (hk, channel_id)
        );

        CREATE TABLE chat_guilds (
            hk BIGINT NOT NULL,
            id BIGINT NOT NULL,
            name TEXT NOT NULL,
            icon TEXT,
            owner_id BIGINT NOT NULL,
            description TEXT,
            system_channel_id BIGINT,
            PRIMARY KEY (hk, id)
        );
        CREATE TABLE chat_roles (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            id BIGINT NOT NULL,
            name TEXT NOT NULL,
            color BIGINT NOT NULL,
            hoist BOOLEAN NOT NULL,
            position BIGINT NOT NULL,
            permissions BIGINT NOT NULL,
            mentionable BOOLEAN NOT NULL,
            PRIMARY KEY (hk, guild_id, id)
        );
        CREATE TABLE chat_channels (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            id BIGINT NOT NULL,
            kind BIGINT NOT NULL,
            name TEXT,
            topic TEXT,
            position BIGINT NOT NULL,
            parent_id BIGINT,
            nsfw BOOLEAN NOT NULL,
            slow_seconds BIGINT NOT NULL,
            overwrites TEXT NOT NULL,
            PRIMARY KEY (hk, guild_id, id)
        );
        CREATE TABLE chat_members (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            profile TEXT NOT NULL,
            nick TEXT,
            roles TEXT NOT NULL,
            joined_at TEXT NOT NULL,
            flags BIGINT NOT NULL,
            PRIMARY KEY (hk, guild_id, user_id)
        );
        CREATE TABLE chat_bans (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            profile TEXT NOT NULL,
            PRIMARY KEY (hk, guild_id, user_id)
        );
        CREATE TABLE chat_invites (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            code TEXT NOT NULL,
            channel_id BIGINT NOT NULL,
            inviter TEXT NOT NULL,
            created_at BIGINT NOT NULL,
            expires_at BIGINT,
            max_age BIGINT NOT NULL,
            max_uses BIGINT NOT NULL,
            uses BIGINT NOT NULL,
            temporary BOOLEAN NOT NULL,
            PRIMARY KEY (hk, guild_id, code)
        );

        -- Empty lists are stored as NULL, since most messages are only text.
        CREATE TABLE chat_messages (
            hk BIGINT NOT NULL,
            channel_id BIGINT NOT NULL,
            id BIGINT NOT NULL,
            author_id BIGINT NOT NULL,
            author TEXT NOT NULL,
            content TEXT NOT NULL,
            edited_at TEXT,
            kind BIGINT NOT NULL,
            flags BIGINT NOT NULL,
            nonce TEXT,
            reply_to BIGINT,
            mention_everyone BOOLEAN NOT NULL,
            mentions TEXT,
            mention_roles TEXT,
            embeds TEXT,
            components TEXT,
            pinned_at BIGINT,
            PRIMARY KEY (hk, channel_id, id)
        );
        CREATE INDEX chat_messages_pinned ON chat_messages (hk, channel_id, pinned_at)
            WHERE pinned_at IS NOT NULL;
        CREATE TABLE chat_reactions (
            hk BIGINT NOT NULL,
            channel_id BIGINT NOT NULL,
            message_id BIGINT NOT NULL,
            emoji TEXT NOT NULL,
            user_id BIGINT NOT NULL,
            reacted_at BIGINT NOT NULL,
            PRIMARY KEY (hk, channel_id, message_id, emoji, user_id)
        );
        -- Joins each message to the one it replies to, so that a page takes one scan.
        CREATE VIEW chat_said AS
            SELECT m.hk AS hk, m.channel_id AS channel_id,
                   m.id AS id, m.author AS author, m.content AS content, m.edited_at AS edited_at,
                   m.kind AS kind, m.flags AS flags, m.reply_to AS reply_to,
                   m.mention_everyone AS mention_everyone, m.mentions AS mentions,
                   m.mention_roles AS mention_roles, m.embeds AS embeds, m.components AS components,
                   m.pinned_at AS pinned_at,
                   r.id AS r_id, r.author AS r_author, r.content AS r_content, r.edited_at AS r_edited_at,
                   r.kind AS r_kind, r.flags AS r_flags, r.reply_to AS r_reply_to,
                   r.mention_everyone AS r_mention_everyone, r.mentions AS r_mentions,
                   r.mention_roles AS r_mention_roles, r.embeds AS r_embeds, r.components AS r_components,
                   r.pinned_at AS r_pinned_at
            FROM chat_messages AS m LEFT JOIN chat_messages AS r
                ON r.hk = m.hk AND r.channel_id = m.channel_id AND r.id = m.reply_to;

        CREATE TABLE chat_sessions (
            hk BIGINT NOT NULL,
            id TEXT NOT NULL,
            user_id BIGINT NOT NULL,
            token_hash BYTEA NOT NULL,
            gateway TEXT NOT NULL,
            generation BIGINT NOT NULL,
            created_at BIGINT NOT NULL,
            seen_at BIGINT NOT NULL,
            PRIMARY KEY (hk, id)
        );
        CREATE INDEX chat_sessions_gateway ON chat_sessions (gateway);
        CREATE INDEX chat_sessions_seen ON chat_sessions (seen_at);

        -- The lease of the owner process: one row, on the first shard.
        CREATE TABLE chat_owner (
            hk BIGINT NOT NULL,
            holder TEXT NOT NULL,
            address TEXT NOT NULL,
            secret TEXT NOT NULL,
            renewed_at BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );",
    },
    Migration {
        version: 2,
        sql: "
        ALTER TABLE chat_bans ADD reason TEXT;
        -- Separate from chat_members, so that a timeout survives leaving the guild.
        CREATE TABLE chat_timeouts (
            hk BIGINT NOT NULL,
            guild_id BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            ends_at TEXT NOT NULL,
            PRIMARY KEY (hk, guild_id, user_id)
        );",
    },
    Migration {
        version: 3,
        sql: "
        -- id is a guild or a user. Without a row, messages are kept forever.
        CREATE TABLE chat_retention (
            hk BIGINT NOT NULL,
            id BIGINT NOT NULL,
            is_guild BOOLEAN NOT NULL,
            days BIGINT NOT NULL,
            version BIGINT NOT NULL,
            swept_at BIGINT NOT NULL,
            due_at BIGINT NOT NULL,
            PRIMARY KEY (hk, id)
        );
        CREATE INDEX chat_retention_due ON chat_retention (is_guild, due_at);
        CREATE TABLE chat_deletions (
            hk BIGINT NOT NULL,
            user_id BIGINT NOT NULL,
            username TEXT,
            requested_at BIGINT NOT NULL,
            finished_at BIGINT,
            messages BIGINT NOT NULL,
            PRIMARY KEY (hk, user_id)
        );
        CREATE INDEX chat_deletions_user ON chat_deletions (user_id);
        CREATE INDEX chat_deletions_pending ON chat_deletions (requested_at) WHERE finished_at IS NULL;
        -- The progress of each running sweep, placed by its name.
        CREATE TABLE chat_sweeps (
            hk BIGINT NOT NULL,
            name TEXT NOT NULL,
            state TEXT NOT NULL,
            PRIMARY KEY (hk, name)
        );",
    },
    Migration { version: 4, sql: seawall_cluster::ownership_migration!("chat_owner") },
    Migration {
        version: 5,
        sql: "
        -- Values that all processes must agree on, on the first shard.
        CREATE TABLE chat_settings (
            hk BIGINT NOT NULL,
            name TEXT NOT NULL,
            value TEXT NOT NULL,
            PRIMARY KEY (hk, name)
        );",
    },
    Migration { version: 6, sql: seawall_store::outbox::SCHEMA },
    Migration { version: 7, sql: super::push::SCHEMA },
    super::journals::migration(8),
    Migration { version: 9, sql: "ALTER TABLE chat_sessions ADD COLUMN presence TEXT NOT NULL DEFAULT ''" },
    Migration { version: 10, sql: seawall_accounts::SCHEMA },
    Migration { version: 11, sql: super::bots::SCHEMA },
    Migration { version: 12, sql: super::read_states::SCHEMA },
    Migration { version: 13, sql: seawall_media::table::SCHEMA },
    Migration { version: 14, sql: super::files::SCHEMA },
    Migration { version: 15, sql: super::interrupted::SCHEMA },
    Migration { version: 16, sql: super::credentials::SCHEMA },
    Migration { version: 17, sql: super::accounts::SCHEMA },
    Migration { version: 18, sql: super::notification_settings::SCHEMA },
    Migration { version: 19, sql: super::mentions::SCHEMA },
    Migration { version: 20, sql: super::audit::SCHEMA },
    Migration { version: 21, sql: super::administration::SCHEMA },
    Migration { version: 22, sql: seawall_accounts::IDENTITY_SCHEMA },
    Migration { version: 23, sql: super::import::SCHEMA },
    Migration { version: 24, sql: super::groups::SCHEMA },
    Migration { version: 25, sql: super::tier::SCHEMA },
    Migration { version: 26, sql: super::boundary::SCHEMA },
    Migration { version: 27, sql: super::deleted_ids::SCHEMA },
];

/// Where the processes record who owns each range.
pub const OWNERSHIP: &seawall_cluster::ownership::Statements =
    seawall_cluster::ownership_table!("chat_owner");

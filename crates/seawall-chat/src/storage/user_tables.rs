//! The tables that hold a user's data, and what removes it when the account is deleted.

use seawall_cluster::user_rows;
use seawall_cluster::user_tables::UserTables;

pub(crate) const USER_TABLES: UserTables = UserTables {
    deleted: &[
        user_rows!("chat_users", "id"),
        user_rows!("chat_deactivations", "user_id"),
        user_rows!("chat_administrators", "user_id"),
        user_rows!("chat_applications", "user_id"),
        user_rows!("chat_commands", "application_id"),
        user_rows!("chat_retention", "id"),
        user_rows!("chat_read_states", "user_id"),
        user_rows!("chat_tokens", "user_id"),
        user_rows!("chat_push_subscriptions", "user_id"),
        user_rows!("account_passwords", "user_id"),
        user_rows!("account_tokens", "user_id"),
    ],
    elsewhere: &[
        // Released with the account, then deleted by the clean-up of files.
        "media_files",
        // Erased by `owner/cleanup/erasure.rs`, through the actors that own the rows.
        "chat_names",
        "chat_user_guilds",
        "chat_user_directs",
        "chat_user_groups",
        "chat_directs",
        "chat_guilds",
        "chat_channels",
        "chat_members",
        "chat_bans",
        "chat_timeouts",
        "chat_invites",
        "chat_messages",
        "chat_reactions",
        "chat_segments",
        "chat_moved_mentions",
        // The erasure removes text about the user; the rows expire.
        "chat_audit_log",
        // These rows expire.
        "chat_sessions",
        "chat_interrupted",
        "chat_journals",
        "chat_interactions",
        "chat_push_pending",
        "account_invites",
        // These rows stay, with the user's id.
        "chat_deletions",
        "chat_import_keys",
        "chat_threads",
        "chat_webhooks",
    ],
};

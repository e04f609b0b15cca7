//! The tables that hold a user's data, and what removes it when the account is deleted.

use seawall_cluster::user_rows;
use seawall_cluster::user_tables::UserTables;

pub(crate) const USER_TABLES: UserTables = UserTables {
    deleted: &[
        user_rows!("feed_tokens", "user_id"),
        user_rows!("feed_notices", "user_id"),
        user_rows!("feed_held_notifications", "user_id"),
        user_rows!("feed_activity", "user_id"),
        user_rows!("feed_people", "user_id"),
        user_rows!("feed_read_marks", "user_id"),
        user_rows!("feed_revocations", "user_id"),
        user_rows!("feed_moderators", "user_id"),
        user_rows!("feed_suspensions", "user_id"),
        user_rows!("feed_unsuspended", "user_id"),
        user_rows!("feed_unlocked", "user_id"),
        user_rows!("feed_pending_locks", "user_id"),
        user_rows!("feed_removals", "user_id"),
        user_rows!("feed_pending_removals", "user_id"),
        user_rows!("feed_blocks", "user_id"),
        user_rows!("feed_pending_blocks", "user_id"),
    ],
    elsewhere: &[
        // Deleted in the batch that records the deletion.
        "account_passwords",
        "account_tokens",
        // Placed by the handle, so deleted in a batch of its own.
        "feed_handles",
        // All at one hash, so deleted in a batch of their own.
        "feed_reports",
        // Released by the erasure, then deleted by the clean-up of files.
        "media_files",
        // These rows go when their work is done, or expire.
        "feed_jobs",
        "feed_deleted_posts",
        "account_invites",
        // These rows stay.
        "feed_deletions",
    ],
};

//! The tables whose later revocations a restore repeats.

use seawall_accounts::revocable;
use seawall_store::credentials::{Credential, Owner, Replay};

/// An account has a row in one of these.
const ACCOUNT_TABLES: &[&str] = &["feed_unsuspended", "feed_suspensions"];

const USER: Owner = Owner {
    column: "user_id",
    table: "feed_handles",
    key: &["hk", "user_id"],
    deletions: Some("feed_deletions"),
};

/// Everything in the shards that grants access.
pub const CREDENTIALS: &[Credential] = &[
    // Without the tombstone, repeating the sign-up request would issue a new token.
    Credential {
        tombstones: Some("feed_revocations"),
        ..Credential::new("feed_tokens", &["hk", "user_id", "hash"], Some(USER))
    },
    Credential::new("feed_moderators", &["hk", "user_id"], Some(USER)),
    Credential {
        tombstones: Some("feed_suspensions"),
        ..Credential::new("feed_unsuspended", &["hk", "user_id"], Some(USER))
    },
    Credential {
        tombstones: Some("feed_pending_locks"),
        ..Credential::new("feed_unlocked", &["hk", "user_id"], Some(USER))
    },
    Credential {
        replay: Some(Replay { pending: "feed_pending_removals", placed_with: ACCOUNT_TABLES }),
        ..Credential::new("feed_removals", &["hk", "user_id", "follower_id", "removed_at"], None)
    },
    Credential {
        replay: Some(Replay { pending: "feed_pending_blocks", placed_with: ACCOUNT_TABLES }),
        ..Credential::new("feed_blocks", &["hk", "user_id", "blocked_id", "blocked_at"], None)
    },
    revocable::passwords(USER),
    revocable::tokens(USER),
    revocable::INVITES,
];

//! The tables whose later revocations a restore repeats.

use seawall_accounts::revocable;
use seawall_store::credentials::{Credential, Owner};

const USER: Owner =
    Owner { column: "user_id", table: "chat_users", key: &["hk", "id"], deletions: Some("chat_deletions") };
const CHANNEL: Owner =
    Owner { column: "channel_id", table: "chat_channels", key: &["hk", "guild_id", "id"], deletions: None };

/// Everything in the shards that grants access.
pub const CREDENTIALS: &[Credential] = &[
    Credential::new("chat_tokens", &["hk", "user_id", "hash"], Some(USER)),
    Credential::new("chat_push_subscriptions", &["hk", "user_id", "id"], Some(USER)),
    Credential::new("chat_webhooks", &["hk", "guild_id", "id"], Some(CHANNEL)),
    Credential::new("chat_invites", &["hk", "guild_id", "code"], Some(CHANNEL)),
    Credential::new("chat_administrators", &["hk", "user_id"], Some(USER)),
    Credential {
        replaced: &["owner_id", "is_public"],
        ..Credential::new("chat_applications", &["hk", "user_id"], Some(USER))
    },
    revocable::passwords(USER),
    revocable::tokens(USER),
    revocable::INVITES,
];

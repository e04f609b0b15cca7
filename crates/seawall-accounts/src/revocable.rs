//! The tables of this crate whose later revocations a restore repeats.

use seawall_store::credentials::{Credential, Owner};

/// Invite links. The operator's belong to no user.
pub const INVITES: Credential = Credential::new("account_invites", &["hk", "hash"], None);

/// Passwords and reset links.
#[must_use]
pub const fn passwords(user: Owner) -> Credential {
    Credential {
        replaced: &["hash", "reset_hash", "reset_expires_at"],
        cleared: &["reset_hash", "reset_expires_at"],
        ..Credential::new("account_passwords", &["hk", "user_id"], Some(user))
    }
}

/// The tokens that the pages list.
#[must_use]
pub const fn tokens(user: Owner) -> Credential {
    Credential::new("account_tokens", &["hk", "user_id", "hash"], Some(user))
}

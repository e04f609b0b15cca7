//! The tables whose later revocations a restore repeats.

use seawall_store::credentials::{Credential, Owner};

/// A key is its own owner: a revocation keeps the row, so a missing row shows none.
const KEY: Owner = Owner { column: "id", table: "links_keys", key: &["hk", "id"], deletions: None };

/// The API keys.
pub const CREDENTIALS: &[Credential] = &[Credential {
    replaced: &["secret_hash", "expires_at", "revoked_at"],
    ..Credential::new(KEY.table, KEY.key, Some(KEY))
}];

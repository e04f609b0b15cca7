//! Data placement: shard-key hashes (`hk`) and idempotency keys.

use seawall_policy::placement::hash;
use seawall_store::IdempotencyKey;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::id::Id;

/// What a channel belongs to, which determines the shard of its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChannelLocation {
    Guild(Id),
    /// A DM, which is placed by its own id.
    Direct,
}

impl ChannelLocation {
    /// The shard-key hash of a channel's messages and reactions.
    #[must_use]
    pub fn hk(self, channel: Id) -> i64 {
        match self {
            ChannelLocation::Guild(guild) => hk_guild(guild),
            ChannelLocation::Direct => hk_direct(channel),
        }
    }

    #[must_use]
    pub fn guild(self) -> Option<Id> {
        match self {
            ChannelLocation::Guild(guild) => Some(guild),
            ChannelLocation::Direct => None,
        }
    }
}

/// The shard-key hash of everything in a guild.
#[must_use]
pub fn hk_guild(guild: Id) -> i64 {
    hash_id(b"guild", guild)
}

/// The shard-key hash of a DM.
#[must_use]
pub fn hk_direct(channel: Id) -> i64 {
    hash_id(b"direct", channel)
}

/// The shard-key hash of a user, its tokens and its lookup rows.
#[must_use]
pub fn hk_user(user: Id) -> i64 {
    hash_id(b"user", user)
}

/// The shard-key hash of the row that holds a channel's location.
#[must_use]
pub fn hk_channel(channel: Id) -> i64 {
    hash_id(b"channel", channel)
}

/// The shard-key hash of the row that maps an invite code to its guild.
#[must_use]
pub fn hk_invite(code: &str) -> i64 {
    hash_text(b"invite", code)
}

/// The shard-key hash of a username; case-insensitive.
#[must_use]
pub fn hk_name(username: &str) -> i64 {
    hash_text(b"name", &fold_case(username))
}

/// The shard-key hash of a session record.
#[must_use]
pub fn hk_session(id: &str) -> i64 {
    hash_text(b"session", id)
}

#[must_use]
pub fn fold_case(username: &str) -> String {
    username.to_lowercase()
}

fn hash_id(kind: &[u8], id: Id) -> i64 {
    hash::hk(&[kind, &id.0.to_be_bytes()].concat())
}

fn hash_text(kind: &[u8], text: &str) -> i64 {
    hash::hk(&[kind, text.as_bytes()].concat())
}

/// An idempotency key bound to its request; the store rejects the same key with a different request.
#[must_use]
pub fn idempotency_key(hk: i64, key: [u8; 16], request: &[u8]) -> IdempotencyKey {
    IdempotencyKey { hk, key, fingerprint: hash::of(request) }
}

/// The idempotency key of a message with `enforce_nonce`. An author's second message with the same nonce in
/// the same channel is a duplicate, whatever its content.
#[must_use]
pub fn nonce_key(channel: Id, author: Id, nonce: &str) -> [u8; 16] {
    let parts = [b"nonce".as_slice(), &channel.0.to_be_bytes(), &author.0.to_be_bytes(), nonce.as_bytes()];
    short_hash(&parts)
}

/// The first half of the SHA-256 of these parts.
pub(super) fn short_hash(parts: &[&[u8]]) -> [u8; 16] {
    let full: [u8; 32] = Sha256::digest(parts.concat()).into();
    let mut half = [0; 16];
    half.copy_from_slice(&full[..16]);
    half
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_id_hashes_differently_per_kind() {
        let id = Id(7);
        let all = [hk_guild(id), hk_direct(id), hk_user(id), hk_channel(id)];
        for (i, a) in all.iter().enumerate() {
            assert!(all[i + 1..].iter().all(|b| a != b));
        }
        assert_eq!(ChannelLocation::Guild(id).hk(Id(9)), hk_guild(id));
        assert_eq!(ChannelLocation::Direct.hk(Id(9)), hk_direct(Id(9)));
    }

    #[test]
    fn shard_key_hashes_are_stable_across_versions() {
        assert_eq!(hk_guild(Id(1)), hash::hk(b"guild\0\0\0\0\0\0\0\x01"));
        assert_eq!(hk_name("Ärger"), hash::hk("nameärger".as_bytes()));
    }

    #[test]
    fn nonce_key_is_scoped_to_author_and_channel() {
        let key = |c, a, n| nonce_key(Id(c), Id(a), n);
        assert_eq!(key(1, 2, "x"), key(1, 2, "x"));
        assert_ne!(key(1, 2, "x"), key(2, 1, "x"));
        assert_ne!(key(1, 2, "x"), key(1, 2, "y"));
    }
}

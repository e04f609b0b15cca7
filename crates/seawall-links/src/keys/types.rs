//! The bodies of requests and responses, shared with the command line.

use seawall_net::access::Level;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyLevel {
    /// Read links and their statistics.
    Read,
    /// Create, change, delete and import links.
    #[default]
    Write,
    /// Manage keys and review links.
    Admin,
}

impl KeyLevel {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Level::from(self).as_str()
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<KeyLevel> {
        [KeyLevel::Read, KeyLevel::Write, KeyLevel::Admin].into_iter().find(|level| level.as_str() == text)
    }
}

impl From<KeyLevel> for Level {
    fn from(level: KeyLevel) -> Level {
        match level {
            KeyLevel::Read => Level::Read,
            KeyLevel::Write => Level::Write,
            KeyLevel::Admin => Level::Admin,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    Active,
    Expired,
    Revoked,
}

impl KeyState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            KeyState::Active => "active",
            KeyState::Expired => "expired",
            KeyState::Revoked => "revoked",
        }
    }
}

/// An API key, without its secret. Times are RFC 3339.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Key {
    /// The `owner` of the links that it creates.
    pub id: String,
    pub name: String,
    pub level: KeyLevel,
    /// Whether it also sees links that it did not create.
    pub all_links: bool,
    /// The only domain that it works for.
    pub domain: Option<String>,
    pub state: KeyState,
    pub created_at: String,
    pub expires_at: Option<String>,
    pub revoked_at: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKey {
    /// Unique among the keys that are not revoked.
    pub name: String,
    /// `write` by default.
    #[serde(default)]
    pub level: KeyLevel,
    /// False by default, but always true for an admin.
    pub all_links: Option<bool>,
    /// One of the server's domains. Not for an admin.
    pub domain: Option<String>,
    /// RFC 3339.
    pub expires_at: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateKey {
    /// A new expiry, in RFC 3339. Required for a key that has expired.
    pub expires_at: Option<String>,
}

/// A key with its secret, which is never shown again.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct IssuedKey {
    #[serde(flatten)]
    pub key: Key,
    /// Send it as `Authorization: Bearer SECRET`.
    pub secret: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    pub keys: Vec<Key>,
}

//! REST API: Discord's v10 endpoints under `/api/v10`, `/api/v9` and `/api`, and the operator's under
//! `/api/admin`.
//!
//! Every request takes the same path (`Api::handle`): authentication, rate limits, the handler, then the rate
//! limit headers. Handlers validate their input and may read. Writes are submitted to the owner process,
//! which authorizes and applies them. Reads are authorized here, against the same guild state that the
//! gateway uses.
//!
//! | module | endpoints |
//! |---|---|
//! | `meta` | gateway URL, lists that are always empty |
//! | `users` | users, the current user's guilds and DM channels |
//! | `guilds`, `members`, `roles` | guilds, bans, members, roles |
//! | `channels`, `invites` | channels, permission overwrites, typing, invites |
//! | `messages`, `reactions` | messages, pins, reactions |
//! | `files`, `avatars` | attachments and avatars |
//! | `threads` | threads and their members |
//! | `commands`, `interactions`, `webhooks` | application commands, interactions, incoming webhooks |
//! | `url_token`, `token_messages` | the routes that the token of a webhook or an interaction authorizes |
//! | `read_states` | acks, unread marks and mention counts |
//! | `inbox`, `notification_settings` | recent mentions; levels and mutes |
//! | `search` | message search |
//! | `retention` | retention policies, deleting the current user |
//! | `push` | Web Push subscriptions |
//! | `audit` | a guild's audit log |
//! | `applications` | bots and their owners |
//! | `server`, `account_changes` | endpoints for server administrators, and what they share with the operator's |
//! | `accounts` | the account pages, outside `/api` |
//! | [`admin`] | operator endpoints |

mod account_changes;
pub(crate) mod accounts;
pub mod admin;
mod applications;
mod audit;
mod auth;
mod avatars;
mod body;
mod channels;
mod commands;
mod context;
mod dispatch;
mod endpoints;
mod errors;
pub(crate) mod files;
mod foreign_webhooks;
mod groups;
mod guilds;
mod inbox;
mod interactions;
mod invites;
mod members;
mod mentions;
mod messages;
mod meta;
mod notification_settings;
mod profiles;
mod push;
mod rate;
mod reactions;
mod read_states;
mod retention;
mod revoked_invites;
mod roles;
mod search;
mod server;
mod threads;
mod token_messages;
mod url_token;
mod users;
mod webhooks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall_media::Media;
use seawall_net::telemetry::Counter;
use seawall_policy::Clock;
use seawall_policy::placement::hash;

pub use self::endpoints::{ApiParts, router, routes};
pub(crate) use self::rate::ClusterLimits;
pub use self::rate::Rates;

use self::auth::TokenCache;
use crate::degradation::Degradation;
use crate::gateway::{Hub, Replica, session_admin};
use crate::owner::Client;
use crate::search::Search;
use crate::state::GuildState;
use crate::storage::Storage;

/// State shared by all handlers.
pub(crate) struct Api {
    storage: Arc<Storage>,
    owner: Client,
    replica: Arc<Replica>,
    search: Search,
    degradation: Degradation,
    sessions: Option<session_admin::SessionsHandle>,
    hub: Option<Arc<Hub>>,
    push: Option<Arc<crate::push::Push>>,
    media: Option<Arc<Media>>,
    accounts: Option<Arc<seawall_accounts::Accounts>>,
    gateway_url: String,
    identify_max: u32,
    body_max: usize,
    clock: Arc<dyn Clock>,
    tokens: TokenCache,
    limits: Arc<ClusterLimits>,
    rate_limited: Counter,
    keys: IdempotencyKeys,
}

impl Api {
    /// Adds the fields that the parameter `with_counts` asks for.
    fn add_counts(&self, document: &mut serde_json::Value, guild: &GuildState) {
        document["approximate_member_count"] = guild.members.len().into();
        document["approximate_presence_count"] =
            self.hub.as_ref().map_or(0, |hub| hub.online_count(guild)).into();
    }
}

/// Generates idempotency keys, which make internal retries safe. Keys are unique across processes.
struct IdempotencyKeys {
    process: u64,
    next: AtomicU64,
}

impl IdempotencyKeys {
    fn new() -> IdempotencyKeys {
        use std::hash::{BuildHasher, Hasher, RandomState};
        // `RandomState` is seeded by the operating system, so it serves as a random source.
        let random = || RandomState::new().build_hasher().finish();
        IdempotencyKeys { process: random(), next: AtomicU64::new(hash::of(&random().to_be_bytes())) }
    }

    fn next(&self) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&self.process.to_be_bytes());
        key[8..].copy_from_slice(&self.next.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_do_not_repeat() {
        let (a, b) = (IdempotencyKeys::new(), IdempotencyKeys::new());
        assert_ne!(a.process, b.process);
        assert_ne!(a.next(), a.next());
    }

    #[test]
    fn routes_are_unique() {
        let mut routes = routes();
        let total = routes.len();
        routes.sort_unstable();
        routes.dedup();
        assert_eq!(routes.len(), total);
        assert!(total > 60, "{total}");
    }
}

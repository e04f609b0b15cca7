//! The owner's limits and timeouts.

use std::time::Duration;

/// Resource limits. The defaults are Discord's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    pub channels_max: usize,
    pub roles_max: usize,
    pub members_max: usize,
    pub invites_max: usize,
    /// Guilds a user may be in.
    pub guilds_max: usize,
    /// Pinned messages of a channel.
    pub pins_max: usize,
    /// Different emoji on one message.
    pub emoji_max: usize,
    pub overwrites_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            channels_max: 500,
            roles_max: 250,
            members_max: 100_000,
            invites_max: 1000,
            guilds_max: 200,
            pins_max: 250,
            emoji_max: 20,
            overwrites_max: 500,
        }
    }
}

/// Requests queued for one actor; further ones are rejected as overloaded.
pub const MAILBOX_CAPACITY: usize = 1024;
/// Concurrent message writes per guild: one full group commit of the store's writer.
pub const IN_FLIGHT_MAX: usize = 256;
/// Live actors in a process. A guild's actor takes a few kilobytes plus its members.
pub const ACTORS_MAX: usize = 65_536;
/// An actor exits and frees its state after this long without a request.
pub const ACTOR_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay before an actor restarts after a panic.
pub const RESTART_DELAY: Duration = Duration::from_millis(10);
/// Actor panics after which a request fails, since the request may be their cause.
pub const ACTOR_LOSSES_MAX: u32 = 3;
/// Conflicts between actor state and the store after which a request fails.
pub const CONFLICTS_MAX: u32 = 10;
/// Initial delay before a retry.
pub const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long actors keep running after their shard set has become outdated.
pub const OUTDATED_TERM_WAIT: Duration = Duration::from_secs(5);
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(30);
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a nonce deduplicates messages. Discord says "the past few minutes".
pub const NONCE_TTL: Duration = Duration::from_secs(600);
/// Earlier messages with the same nonce that are checked: a day's worth, which is how long the store keeps
/// idempotency keys.
pub const NONCE_CHAIN_MAX: usize = 160;

/// Feed items buffered per subscriber.
pub const FEED_CAPACITY: usize = 1024;
/// Ephemeral events buffered for slow subscribers, which lose the oldest.
pub const EPHEMERALS_MAX: usize = 4096;
/// Changed presences sent at a time.
pub const CHANGES_MAX: usize = 512;
/// A remote subscriber gets an empty line after this much silence.
pub const FEED_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A remote owner is considered dead after this much silence.
pub const FEED_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum length of a feed line: the largest event that the store accepts, escaped.
pub const FEED_LINE_BYTES_MAX: usize = 2 << 20;

/// Delay before a gateway connects again to an owner.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a gateway waits for the owners to send the presences of a guild that it has loaded. Later ones reach its
/// sessions as updates.
pub const SUBSCRIBE_WAIT: Duration = Duration::from_millis(250);

/// A gateway's presences expire after this long without a subscription.
pub const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Changes to one user's presence within this interval are coalesced.
pub const PRESENCE_INTERVAL: Duration = Duration::from_millis(100);
/// Offline users that are remembered, so that a lagging subscriber still learns that they went offline.
pub const OFFLINE_USERS_MAX: usize = 65_536;
/// Sessions of one user whose presence counts.
pub const SESSIONS_MAX: usize = 64;
/// Maximum size of a command received over the network.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The age beyond which messages are not deleted in bulk.
pub const BULK_DELETE_AGE_MAX: Duration = Duration::from_secs(14 * 24 * 3600);
/// A user's invites that one commit deletes; few, because each lookup row takes a write of its own.
pub const INVITES_PER_STEP_MAX: u32 = 8;

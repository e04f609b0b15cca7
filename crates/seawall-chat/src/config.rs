//! The `[chat]` section of the configuration file.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_accounts::SignUp;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::systems::CHAT;
use seawall_policy::{breaker, degradation, duration};
use seawall_store::cache::Redis;
use serde::{Deserialize, Serialize};

use crate::api::Rates;

/// Maximum number of shards; every process keeps one file open per shard.
const SHARDS_MAX: u32 = 1024;
/// Largest body that may be configured.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Maximum `session_ttl`; journal retention grows with it.
const SESSION_TTL_MAX: Duration = Duration::from_secs(24 * 3600);

const HANDSHAKE_RATE_MAX: u32 = 1_000_000;

/// This system's name in the registry and the configuration.
pub const NAME: &str = "chat";

/// The `[chat]` section. Defaults match Discord's documentation where it gives a number, because client
/// libraries rely on it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    /// Gateway URL advertised to clients, such as `wss://chat.example.org`; empty means the proxy that the
    /// client came through, or else the address in `listen`.
    pub gateway_url: String,
    /// Number of database files that guilds are spread over at creation. Each split adds one.
    pub shards: u32,
    /// Who may create an account in the browser.
    pub sign_up: SignUp,
    /// Take no ranges: serve clients, and forward to the processes that do.
    pub follower_only: bool,
    /// Client heartbeat interval. A client is disconnected after 1.5 intervals without a heartbeat.
    #[serde(with = "duration")]
    pub heartbeat_interval: Duration,
    /// How long a disconnected session can be resumed. The default is twice the 5 minutes allowed for a
    /// regional failover; otherwise a failover would end with all clients identifying at once.
    #[serde(with = "duration")]
    pub session_ttl: Duration,
    /// Sessions a user may open within 5 seconds; advertised as `max_concurrency`.
    pub identify_max: u32,
    /// How fast this process starts queued RESUMEs and IDENTIFYs.
    pub handshakes: HandshakeRates,
    /// Whether sessions may use the privileged intents: members, presences and message content.
    pub privileged_intents: bool,
    /// Maximum concurrent connections; further ones wait to be accepted.
    pub connections_max: usize,
    /// Dispatches held in memory for sessions that are behind.
    pub ring_entries: usize,
    /// The same limit in bytes. Evicted dispatches remain in the journal.
    pub ring_bytes: usize,
    /// Cached guilds without a local session. Guilds with a local session are always cached.
    pub guilds_idle_max: usize,
    /// Rate limits per token.
    pub rates: Rates,
    /// The circuit breaker of each shard's reads and of its writes.
    pub store_breaker: breaker::Policy,
    /// The cache that all processes share.
    pub redis: Redis,
    /// Old messages on Cassandra or ScyllaDB.
    pub history: seawall_history::Config,
    /// Degradation policy: which features are reduced under sustained load, and when they return.
    pub degradation: degradation::Policy,
    /// Push notifications.
    pub push: crate::push::PushConfig,
    /// Attachments and avatars.
    pub files: seawall_media::Config,
    /// Largest request body accepted, in bytes.
    pub body_max: usize,
    /// The registry considers this process down after this long without a heartbeat.
    #[serde(with = "duration")]
    pub heartbeat_ttl: Duration,
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listener: ListenerConfig {
                deadline: Duration::from_secs(10),
                ..ListenerConfig::loopback(CHAT.port)
            },
            gateway_url: String::new(),
            shards: 1,
            sign_up: SignUp::Invite,
            follower_only: false,
            heartbeat_interval: Duration::from_millis(41_250),
            session_ttl: Duration::from_secs(600),
            identify_max: 16,
            handshakes: HandshakeRates::default(),
            privileged_intents: true,
            connections_max: 100_000,
            ring_entries: 65_536,
            ring_bytes: 64 << 20,
            guilds_idle_max: 1000,
            rates: Rates::default(),
            store_breaker: breaker::Policy::consecutive_failures().fast_probe(),
            redis: Redis { ttl: Duration::from_secs(3600), ..Redis::default() },
            history: seawall_history::Config::default(),
            degradation: degradation::Policy::chat_fast_recovery(),
            push: crate::push::PushConfig::default(),
            files: seawall_media::Config::default(),
            body_max: 1 << 20,
            heartbeat_ttl: Duration::from_secs(10),
        }
    }
}

impl Config {
    /// Returns every invalid setting with its fix; empty if the section is valid.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = self.listener.check("chat");
        errors.extend(self.handshakes.check());
        let mut require = |ok: bool, key: &str, advice: &str| {
            if !ok {
                errors.push(format!("chat.{key}: {advice}"));
            }
        };
        require(
            is_gateway_url(&self.gateway_url),
            "gateway_url",
            "use ws:// or wss:// and a host without a trailing slash, or leave it empty to use the \
                 address in listen",
        );
        require(
            (1..=SHARDS_MAX).contains(&self.shards),
            "shards",
            "use 1 to 1024; each shard is a file and handles thousands of messages a second",
        );
        require(
            (Duration::from_secs(1)..=Duration::from_secs(600)).contains(&self.heartbeat_interval),
            "heartbeat_interval",
            "use 1s to 10m, such as Discord's \"41s250ms\"",
        );
        require(
            (Duration::from_secs(1)..=SESSION_TTL_MAX).contains(&self.session_ttl),
            "session_ttl",
            "use 1s to 24h, such as \"10m\"",
        );
        require(self.identify_max >= 1, "identify_max", "use 1 or more; 0 rejects every login");
        require(self.connections_max >= 1, "connections_max", "use 1 or more; 0 accepts no connections");
        require(
            self.ring_entries >= 1024,
            "ring_entries",
            "use 1024 or more; a session that falls this far behind is disconnected and resumes from disk",
        );
        require(
            self.ring_bytes >= 1 << 20,
            "ring_bytes",
            "use 1048576 or more; a single member list can be that large",
        );
        require(
            (16 * 1024..=BODY_BYTES_MAX).contains(&self.body_max),
            "body_max",
            "use 16384 to 67108864; a message with embeds takes up to 16384 bytes",
        );
        require(
            self.heartbeat_ttl >= Duration::from_secs(1),
            "heartbeat_ttl",
            "use 1s or more; shorter ones make a busy machine look dead",
        );
        errors.extend(self.push.check());
        errors.extend(self.history.check());
        errors.extend(self.files.check(NAME));
        errors.extend(self.rates.check().into_iter().map(|advice| format!("chat.rates.{advice}")));
        errors.extend(
            self.store_breaker.check().into_iter().map(|advice| format!("chat.store_breaker.{advice}")),
        );
        errors.extend(self.redis.check().into_iter().map(|advice| format!("chat.redis.{advice}")));
        errors
            .extend(self.degradation.check().into_iter().map(|advice| format!("chat.degradation.{advice}")));
        errors
    }

    /// The gateway URL to advertise, given the bound address. It has no trailing slash, because some
    /// libraries append their own.
    #[must_use]
    pub fn gateway_url(&self, listen_addr: SocketAddr) -> String {
        if self.gateway_url.is_empty() { format!("ws://{listen_addr}") } else { self.gateway_url.clone() }
    }

    /// The origin in attachments' URLs. Unlike the gateway's, it cannot come from a request's headers: one user's request
    /// would then choose where everyone else downloads from.
    pub(crate) fn files_origin(&self, listen_addr: SocketAddr, node: &seawall_net::node::Node) -> String {
        if !self.files.public_url.is_empty() {
            return self.files.public_url.clone();
        }
        let gateway = self.gateway_url_on(listen_addr, node).replacen("ws", "http", 1);
        gateway.split('/').take(3).collect::<Vec<_>>().join("/")
    }

    /// Like [`Config::gateway_url`], with `wss` if the process has TLS.
    pub(crate) fn gateway_url_on(&self, listen_addr: SocketAddr, node: &seawall_net::node::Node) -> String {
        let is_wss = self.gateway_url.is_empty() && node.tls.is_some();
        if is_wss { format!("wss://{listen_addr}") } else { self.gateway_url(listen_addr) }
    }
}

fn is_gateway_url(url: &str) -> bool {
    let rest = url.strip_prefix("wss://").or_else(|| url.strip_prefix("ws://"));
    url.is_empty()
        || rest.is_some_and(|rest| {
            !rest.is_empty()
                && !rest.ends_with('/')
                && rest.bytes().all(|b| b.is_ascii_graphic() && b != b'?')
        })
}

/// The `[chat.handshakes]` section. The rates are per process, and 0 disables pacing. Without a rate, a handshake starts
/// as soon as an earlier one has finished.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HandshakeRates {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumes_per_second: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identifies_per_second: Option<u32>,
}

impl HandshakeRates {
    pub(crate) fn check(&self) -> Vec<String> {
        [("resumes", self.resumes_per_second), ("identifies", self.identifies_per_second)]
            .iter()
            .filter(|(_, rate)| *rate > Some(HANDSHAKE_RATE_MAX))
            .map(|(kind, _)| {
                format!(
                    "chat.handshakes.{kind}_per_second: use 1 to {HANDSHAKE_RATE_MAX}, or 0 for no pacing"
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::default().check(), [] as [&str; 0]);
    }

    #[test]
    fn check_reports_every_error_with_advice() {
        let config = Config {
            listener: ListenerConfig {
                in_flight_max: 0,
                deadline: Duration::ZERO,
                ..Config::default().listener
            },
            gateway_url: "ws://chat.example.org/".to_owned(),
            shards: 0,
            heartbeat_interval: Duration::ZERO,
            session_ttl: Duration::ZERO,
            identify_max: 0,
            connections_max: 0,
            ring_entries: 0,
            ring_bytes: 0,
            body_max: 0,
            heartbeat_ttl: Duration::ZERO,
            ..Config::default()
        };
        let errors = config.check();
        assert_eq!(errors.len(), 12, "{errors:#?}");
        assert!(errors.contains(&"chat.in_flight_max: use 1 or more; 0 sheds every request".to_owned()));
    }

    #[test]
    fn gateway_url_defaults_to_listen_address() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 9));
        assert_eq!(Config::default().gateway_url(addr), "ws://127.0.0.1:9");
        let named = Config { gateway_url: "wss://chat.example.org/g/3".to_owned(), ..Config::default() };
        assert_eq!(named.check(), [] as [&str; 0]);
        assert_eq!(named.gateway_url(addr), "wss://chat.example.org/g/3");
        for invalid in ["chat.example.org", "http://a", "ws://", "ws://a?b", "ws://a b"] {
            assert!(!is_gateway_url(invalid), "{invalid}");
        }
    }
}

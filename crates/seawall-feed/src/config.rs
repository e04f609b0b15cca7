//! The `[feed]` section of the configuration file.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_accounts::SignUp;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::systems::FEED;
use seawall_policy::rate::{self, Per, Rate};
use seawall_policy::{breaker, degradation, duration, size};
use serde::{Deserialize, Serialize};

/// Maximum shard count. Every process keeps one file open per shard.
const SHARDS_MAX: u32 = 1024;
/// Minimum cache size: a few hundred feeds.
const CACHE_MIN: u64 = 1 << 20;
/// Keys tracked per rate limiter: 16 bytes each, allocated at start-up.
const KEYS_MAX: u32 = 16_384;

/// The `[feed]` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    pub ranker_listen: SocketAddr,
    pub role: Role,
    /// Number of database shards. Fixed when they are created.
    pub shards: u32,
    /// Take no ranges: serve clients, and forward to the processes that do.
    pub follower_only: bool,
    /// Memory for cached feeds. A feed with four authors takes about 2 KiB, a full one 16 KiB.
    #[serde(with = "size")]
    pub cache: u64,
    /// How long a cached feed is served before it is rebuilt.
    #[serde(with = "duration")]
    pub fresh_for: Duration,
    /// How long a stale feed may be served while it is rebuilt. The default is a day plus slack, so that a
    /// feed survives until the reader's next daily visit.
    #[serde(with = "duration")]
    pub stale_max: Duration,
    /// Readers inactive for this long have no cached feed.
    #[serde(with = "duration")]
    pub active_within: Duration,
    /// Maximum posts per feed.
    pub len: usize,
    /// Posts by authors with more followers than this are not fanned out; readers fetch them at read time.
    pub celebrity_followers: u32,
    /// Readers following more users than this receive a sample of their posts.
    pub lossy_follows: u32,
    /// Maximum concurrent feed builds from the graph.
    pub pulls_max: usize,
    /// Timeout of a ranker call. Keep it above the 100 ms threshold of level 1, or that latency is never
    /// observed.
    #[serde(with = "duration")]
    pub rank_timeout: Duration,
    /// Circuit breaker for the ranker. By default, 5 failures in 10 s open it for 30 s.
    pub rank_breaker: breaker::Policy,
    /// Degradation policy: when to reduce ranking, extend cache TTLs, disable writes or report a failover.
    pub degradation: degradation::Policy,
    /// Scheduled and predictive cache warming.
    pub warming: crate::warming::Config,
    /// Who may create an account.
    pub sign_up: SignUp,
    /// Whether posts, profiles and pictures are shown only to users.
    pub private: bool,
    /// Sign-up rate limit per client address.
    pub sign_up_rate: rate::Policy,
    /// Rate limit on follows and blocks per user.
    pub follow_rate: rate::Policy,
    /// Rate limit on writes (posts, comments, reactions) per user.
    pub write_rate: rate::Policy,
    /// Pictures.
    pub files: seawall_media::Config,
    /// Maximum request body size.
    #[serde(with = "size")]
    pub body_max: u64,
    /// The registry considers this process dead after this long without a heartbeat.
    #[serde(with = "duration")]
    pub heartbeat_ttl: Duration,
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

/// The key `feed.role`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    #[default]
    All,
    /// Everything but the ranker.
    Api,
    /// Only the ranker. The process owns no ranges and needs no graph.
    Ranker,
}

impl Default for Config {
    fn default() -> Config {
        let limit =
            |count, burst| rate::Policy { rate: Rate::new(count, Per::Minute), burst, keys_max: KEYS_MAX };
        Config {
            listener: ListenerConfig::loopback(FEED.port),
            ranker_listen: SocketAddr::from(([127, 0, 0, 1], 7041)),
            role: Role::All,
            shards: 1,
            follower_only: false,
            cache: 128 << 20,
            fresh_for: Duration::from_secs(5 * 60),
            stale_max: Duration::from_secs(26 * 3600),
            active_within: Duration::from_secs(7 * 24 * 3600),
            len: 500,
            celebrity_followers: 10_000,
            lossy_follows: 2_000,
            pulls_max: 64,
            rank_timeout: Duration::from_millis(150),
            rank_breaker: breaker::Policy::failure_count_slow_close(),
            degradation: degradation::Policy::feed_dependencies(),
            warming: crate::warming::Config::default(),
            sign_up: SignUp::Open,
            private: false,
            // The burst lets a class or an office behind one address sign up at once.
            sign_up_rate: limit(10, 50),
            follow_rate: limit(60, 400),
            write_rate: limit(300, 300),
            files: seawall_media::Config::default(),
            // The longest post with its link and descriptions takes 157 kB if JSON or a form escapes every character.
            body_max: 256 << 10,
            heartbeat_ttl: Duration::from_secs(10),
        }
    }
}

impl Config {
    /// Returns every configuration error, each with a fix. Empty if the configuration is valid.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = self.listener.check("feed");
        errors.extend(self.files.check(crate::NAME));
        let mut require = |ok: bool, key: &str, advice: &str| {
            if !ok {
                errors.push(format!("feed.{key}: {advice}"));
            }
        };
        require(
            self.listener.listen != self.ranker_listen || self.listener.listen.port() == 0,
            "ranker_listen",
            "use a different address from feed.listen; the ranker needs its own port",
        );
        require((1..=SHARDS_MAX).contains(&self.shards), "shards", "use 1 to 1024; each is a file");
        require(
            !self.private || self.sign_up != SignUp::Open,
            "private",
            "also set feed.sign_up to \"invite\" or \"closed\", or anyone can sign up and read",
        );
        require(self.cache >= CACHE_MIN, "cache", "use 1MiB or more");
        require(!self.fresh_for.is_zero(), "fresh_for", "use more than 0, such as \"5m\"");
        require(
            self.stale_max >= self.fresh_for,
            "stale_max",
            "use at least feed.fresh_for; a stale feed is served for this long while it is rebuilt",
        );
        require(!self.active_within.is_zero(), "active_within", "use more than 0, such as \"168h\"");
        require((20..=500).contains(&self.len), "len", "use 20 to 500; pagination covers at most 500 posts");
        require(self.celebrity_followers >= 1, "celebrity_followers", "use 1 or more, such as 10000");
        require(self.lossy_follows >= 1, "lossy_follows", "use 1 or more, such as 2000");
        require(self.pulls_max >= 1, "pulls_max", "use 1 or more; 0 never builds a feed");
        require(!self.rank_timeout.is_zero(), "rank_timeout", "use more than 0, such as \"150ms\"");
        require(
            (4 << 10..=16 << 20).contains(&self.body_max),
            "body_max",
            "use 4KiB to 16MiB; the longest post takes 20 KiB",
        );
        require(
            self.heartbeat_ttl >= Duration::from_secs(1),
            "heartbeat_ttl",
            "use 1s or more; shorter ones make a busy machine look dead",
        );
        let policies = [
            ("rank_breaker", self.rank_breaker.check()),
            ("degradation", self.degradation.check()),
            ("warming", self.warming.check()),
            ("sign_up_rate", self.sign_up_rate.check()),
            ("follow_rate", self.follow_rate.check()),
            ("write_rate", self.write_rate.check()),
        ];
        for (key, problems) in policies {
            errors.extend(problems.into_iter().map(|advice| format!("feed.{key}.{advice}")));
        }
        errors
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
    fn check_reports_all_errors_at_once() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 7040));
        let invalid = Config {
            listener: ListenerConfig {
                listen: addr,
                in_flight_max: 0,
                deadline: Duration::ZERO,
                ..Config::default().listener
            },
            ranker_listen: addr,
            shards: 0,
            cache: 0,
            fresh_for: Duration::ZERO,
            active_within: Duration::ZERO,
            len: 0,
            celebrity_followers: 0,
            lossy_follows: 0,
            pulls_max: 0,
            rank_timeout: Duration::ZERO,
            body_max: 0,
            heartbeat_ttl: Duration::ZERO,
            ..Config::default()
        };
        assert_eq!(invalid.check().len(), 14, "{:#?}", invalid.check());
        let short = Config { stale_max: Duration::from_secs(1), ..Config::default() };
        assert_eq!(short.check().len(), 1);
    }
}

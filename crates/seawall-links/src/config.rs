//! The `[links]` section of the configuration file.

use std::time::Duration;

use seawall_net::listener_config::ListenerConfig;
use seawall_net::systems::LINKS;
use seawall_policy::{breaker, duration, rate};
use seawall_store::cache::Redis;
use seawall_store::{Spread, limits};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::domains::Domains;
use crate::notifications::{self, PurgeConfig, WebhookConfig};
use crate::safety;

/// Maximum shard count; every process keeps one file open per shard.
const SHARDS_MAX: u32 = 1024;
/// Maximum `block_size`: even 1,000 crashes then waste less than one code in 3,000.
const BLOCK_SIZE_MAX: u32 = 1_000_000;
/// Maximum `url_len_max`; browsers and proxies start to limit headers at 8 KiB.
const URL_LEN_MAX: usize = 8192;
/// Maximum `cdn_ttl`. Without a purge, this is how long a deleted link can keep working.
const CDN_TTL_MAX: Duration = Duration::from_secs(3600);
/// Maximum `body_max`.
const BODY_BYTES_MAX: usize = 1 << 20;

/// An idle primary commits only every [`limits::REGISTRATION_EVERY`], and that commit needs time to arrive.
const LAG_MAX_MIN: Duration = limits::REGISTRATION_EVERY.saturating_add(Duration::from_secs(5));

/// The `[links]` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    /// Base URL of short links: the service's public address.
    pub public_url: String,
    /// Other domains that point to this service, besides that of `public_url`. Links to them are rejected.
    pub domains: Vec<String>,
    /// Where `/` redirects. Empty: nowhere.
    pub root_url: String,
    /// Where a browser that asks for an unknown code is redirected. Empty: it gets a 404 page.
    pub not_found_url: String,
    /// Number of shards that the store is created with. A split adds more.
    pub shards: u32,
    /// How codes are assigned to shards; fixed once the store is created.
    pub spread: Spread,
    /// Ids per lease. A crash skips at most this many; by default one lease per second serves 10,000
    /// creates/s.
    pub block_size: u32,
    /// Capacity of the in-process cache. An entry takes about 220 bytes, plus its URL if that is long.
    pub cache_entries: usize,
    /// TTL of the in-process cache. Only a backstop: invalidations arrive within milliseconds.
    #[serde(with = "duration")]
    pub cache_ttl: Duration,
    /// How long a CDN may cache a redirect, in whole seconds up to an hour. Zero by default, because a CDN
    /// hides visits from this service, and sees no edits without `cdn_purge`.
    #[serde(with = "duration")]
    pub cdn_ttl: Duration,
    /// Caches to purge when a link changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cdn_purge: Vec<PurgeConfig>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookConfig>,
    /// Optional Redis cache shared by all processes, behind their in-process caches.
    pub redis: Redis,
    pub analytics: crate::analytics::Config,
    pub geo: crate::visitor::GeoConfig,
    /// Longest URL accepted, in characters after escaping.
    pub url_len_max: usize,
    /// Largest request body accepted, in bytes.
    pub body_max: usize,
    /// Concurrent reads, and concurrent writes, per shard. By default a quarter of `in_flight_max`, which
    /// leaves the other permits for cache hits.
    pub store_in_flight_max: usize,
    /// The registry considers this process dead after this long without a heartbeat.
    #[serde(with = "duration")]
    pub heartbeat_ttl: Duration,
    /// Circuit breaker for each shard. By default 5 consecutive failures open it for 250 ms.
    pub store_breaker: breaker::Policy,
    /// Only read the store, which may be a standby, and serve only redirects.
    pub redirect_only: bool,
    /// In that mode, responses are stale once the standby has replayed no commit that is younger than this.
    #[serde(with = "duration")]
    pub standby_lag_max: Duration,
    /// Per-client rate limit on creates, against abuse. Requests from this machine are exempt.
    pub create_rate: rate::Policy,
    pub abuse: crate::abuse::Config,
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listener: ListenerConfig::loopback(LINKS.port),
            public_url: "http://links.localhost:8080".to_owned(),
            domains: vec!["links.localhost".to_owned()],
            root_url: String::new(),
            not_found_url: String::new(),
            shards: 1,
            spread: Spread::Ranges,
            block_size: 10_000,
            cache_entries: 200_000,
            cache_ttl: Duration::from_secs(300),
            cdn_ttl: Duration::ZERO,
            cdn_purge: Vec::new(),
            webhooks: Vec::new(),
            redis: Redis::default(),
            analytics: Default::default(),
            geo: Default::default(),
            url_len_max: 2048,
            body_max: 64 * 1024,
            store_in_flight_max: 256,
            heartbeat_ttl: Duration::from_secs(10),
            store_breaker: breaker::Policy::consecutive_failures().fast_probe(),
            redirect_only: false,
            standby_lag_max: Duration::from_secs(20),
            create_rate: rate::Policy::create_link(),
            abuse: Default::default(),
        }
    }
}

impl Config {
    /// Validates the section and returns every error, each with a suggested fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = self.listener.check("links");
        errors.extend(notifications::check(self));
        errors.extend(self.abuse.check());
        errors.extend(check_redirect_only(self));
        let mut require = |ok: bool, key: &str, message: &str| {
            if !ok {
                errors.push(format!("links.{key}: {message}"));
            }
        };
        require(
            self.public_host().is_some(),
            "public_url",
            "use a full URL without path or query, such as \"http://links.localhost:8080\"",
        );
        for domain in &self.domains {
            let message = format!("{domain:?} is not a host name; write it like \"links.example.org\"");
            require(safety::canonical(domain).is_some(), "domains", &message);
        }
        for (key, url) in [("root_url", &self.root_url), ("not_found_url", &self.not_found_url)] {
            let message =
                "use a full http or https URL on another site, such as \"https://www.example.org/\", or \"\"";
            require(url.is_empty() || self.is_other_site(url), key, message);
        }
        require(
            (1..=SHARDS_MAX).contains(&self.shards),
            "shards",
            "use 1 to 1024; each is a file, and one serves thousands of creates a second",
        );
        require(
            (self.shards.max(1)..=BLOCK_SIZE_MAX).contains(&self.block_size),
            "block_size",
            "use at least links.shards and at most 1000000; a crash skips up to this many codes",
        );
        require(
            self.cache_entries >= 1,
            "cache_entries",
            "use 1 or more; 0 would send every redirect to the store",
        );
        require(!self.cache_ttl.is_zero(), "cache_ttl", "use more than 0, such as \"5m\"");
        require(
            self.cdn_ttl <= CDN_TTL_MAX && self.cdn_ttl.subsec_nanos() == 0,
            "cdn_ttl",
            "use whole seconds up to \"1h\", or \"0s\" without a CDN; without links.cdn_purge, a deleted \
                 link keeps working for this long",
        );
        require(
            (64..=URL_LEN_MAX).contains(&self.url_len_max),
            "url_len_max",
            "use 64 to 8192; browsers and proxies truncate longer URLs",
        );
        require(
            (self.url_len_max.saturating_mul(2)..=BODY_BYTES_MAX).contains(&self.body_max),
            "body_max",
            "use at least twice url_len_max, so that every accepted URL fits, and at most 1048576",
        );
        require(
            self.heartbeat_ttl >= Duration::from_secs(1),
            "heartbeat_ttl",
            "use 1s or more; shorter ones make a busy machine look dead",
        );
        require(
            self.store_in_flight_max >= 1,
            "store_in_flight_max",
            "use 1 or more; 0 rejects every store call",
        );
        let policies = [
            ("store_breaker", self.store_breaker.check()),
            ("redis", self.redis.check()),
            ("analytics", self.analytics.check()),
            ("geo", self.geo.check()),
            ("create_rate", self.create_rate.check()),
        ];
        for (key, problems) in policies {
            errors.extend(problems.into_iter().map(|message| format!("links.{key}.{message}")));
        }
        errors
    }

    /// A redirect to one of this service's own domains could loop.
    fn is_other_site(&self, url: &str) -> bool {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let host = url.and_then(|url| safety::canonical(url.host_str()?));
        host.is_some_and(|host| Domains::new(self).all().all(|own| own != host))
    }

    /// The host of `public_url`; `None` unless that is a plain http or https origin.
    pub(crate) fn public_host(&self) -> Option<String> {
        let url = Url::parse(&self.public_url).ok()?;
        let is_origin = matches!(url.scheme(), "http" | "https")
            && url.path() == "/"
            && url.query().is_none()
            && url.fragment().is_none();
        is_origin.then(|| url.host_str().map(str::to_owned)).flatten()
    }
}

/// The errors in the keys of redirect-only mode.
fn check_redirect_only(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    if config.standby_lag_max < LAG_MAX_MIN {
        let min = LAG_MAX_MIN.as_secs();
        let every = limits::REGISTRATION_EVERY.as_secs();
        errors.push(format!(
            "links.standby_lag_max: use \"{min}s\" or more; an idle primary shows only every {every} s that it is there"
        ));
    }
    if config.redirect_only && !config.redis.url.is_empty() {
        let reason = "what a standby lacks must not reach a cache that other processes trust";
        errors.push(format!("links.redis.url: leave it empty with links.redirect_only; {reason}"));
    }
    errors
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
        let invalid = Config {
            listener: ListenerConfig {
                in_flight_max: 0,
                deadline: Duration::ZERO,
                ..Config::default().listener
            },
            public_url: "links.localhost".to_owned(),
            domains: vec!["a b".to_owned()],
            shards: 0,
            block_size: 0,
            cache_entries: 0,
            cache_ttl: Duration::ZERO,
            url_len_max: 1,
            body_max: 1,
            heartbeat_ttl: Duration::ZERO,
            ..Config::default()
        };
        let errors = invalid.check();
        assert_eq!(errors.len(), 11, "{errors:#?}");
        assert!(errors.contains(&"links.in_flight_max: use 1 or more; 0 sheds every request".to_owned()));
    }

    #[test]
    fn cdn_ttl_must_be_whole_seconds_up_to_an_hour() {
        for (millis, is_valid) in [(1000, true), (3_600_000, true), (3_601_000, false), (500, false)] {
            let config = Config { cdn_ttl: Duration::from_millis(millis), ..Config::default() };
            assert_eq!(config.check().is_empty(), is_valid, "{millis}");
        }
    }

    #[test]
    fn public_url_must_be_an_origin() {
        let host = |url: &str| Config { public_url: url.to_owned(), ..Config::default() }.public_host();
        assert_eq!(host("https://s.example/").as_deref(), Some("s.example"));
        for invalid in ["https://s.example/x", "https://s.example/?a", "ftp://s.example", "s.example", ""] {
            assert_eq!(host(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn root_and_not_found_urls_must_be_on_another_site() {
        for (url, errors) in [
            ("https://example.org/a?b", 0),
            ("/a", 2),
            ("mailto:a@example.org", 2),
            ("https://LINKS.localhost/a", 2),
        ] {
            let config = Config { root_url: url.into(), not_found_url: url.into(), ..Config::default() };
            assert_eq!(config.check().len(), errors, "{url}");
        }
    }

    #[test]
    fn unknown_key_is_rejected_by_name() {
        let error = serde_json::from_str::<Config>(r#"{"cache_entires": 5}"#).unwrap_err().to_string();
        assert!(error.contains("cache_entires"), "{error}");
    }
}

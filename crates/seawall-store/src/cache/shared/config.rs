//! Configuration of the Redis tier, and parsing of its URL.

use std::path::PathBuf;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo};
use seawall_policy::{breaker, duration};
use serde::{Deserialize, Serialize};

/// Default ports of Redis and Redis Sentinel.
const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Settings of the Redis tier. An empty `url` disables it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// `redis://HOST:PORT`, `redis-sentinel://HOST:PORT,HOST:PORT/NAME` or `redis-cluster://HOST:PORT,HOST:PORT`.
    pub url: String,
    /// File with the password. Empty means no password.
    pub password_file: PathBuf,
    /// TTL of entries, 24 hours by default. Only a backstop: invalidations arrive within milliseconds.
    #[serde(with = "duration")]
    pub ttl: Duration,
    /// Timeout of one call. About 100 times the normal latency; beyond that, the source is just as fast.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Maximum concurrent calls. Further requests go to the source.
    pub in_flight_max: usize,
    /// The circuit breaker. By default it opens for a minute after 5 consecutive failures.
    pub breaker: breaker::Policy,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            url: String::new(),
            password_file: PathBuf::new(),
            ttl: Duration::from_secs(24 * 3600),
            timeout: Duration::from_millis(100),
            in_flight_max: 256,
            breaker: breaker::Policy::consecutive_failures(),
        }
    }
}

impl Config {
    /// Validates the settings. Returns one message per problem, with the key and a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.url.is_empty()
            && let Err(advice) = Topology::parse(&self.url)
        {
            problems.push(format!("url: {advice}"));
        }
        let mut require = |ok: bool, advice: &str| {
            if !ok {
                problems.push(advice.to_owned());
            }
        };
        require(self.ttl >= Duration::from_secs(1), "ttl: use 1s or more, such as \"24h\"");
        require(self.timeout >= Duration::from_millis(1), "timeout: use 1ms or more, such as \"100ms\"");
        require(self.in_flight_max >= 1, "in_flight_max: use 1 or more; 0 would never call Redis");
        problems.extend(self.breaker.check().into_iter().map(|advice| format!("breaker.{advice}")));
        problems
    }
}

/// The Redis deployment that the URL describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Topology {
    /// One server.
    Single(Host),
    /// The master that the sentinels report for `name`.
    Sentinel { sentinels: Vec<Host>, name: String },
    /// Seed nodes of a Redis Cluster; any of them reports the others.
    Cluster(Vec<Host>),
}

/// A name or address, and a port.
pub(super) type Host = (String, u16);

impl Topology {
    /// # Errors
    /// A message with the fix, if the URL is invalid.
    pub(super) fn parse(url: &str) -> Result<Topology, &'static str> {
        const USAGE: &str = "write \"redis://HOST:PORT\", \"redis-sentinel://HOST:PORT,HOST:PORT/NAME\" or \
                             \"redis-cluster://HOST:PORT,HOST:PORT\"";
        let (scheme, rest) = url.split_once("://").ok_or(USAGE)?;
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        if hosts.contains('@') {
            return Err("do not put the password in the URL; use password_file");
        }
        let port = if scheme == "redis-sentinel" { SENTINEL_PORT } else { PORT };
        let mut hosts =
            hosts.split(',').map(|text| host(text, port)).collect::<Option<Vec<_>>>().ok_or(USAGE)?;
        match (scheme, path) {
            ("redis", "") if hosts.len() == 1 => Ok(Topology::Single(hosts.remove(0))),
            ("redis-sentinel", name) if !name.is_empty() => {
                Ok(Topology::Sentinel { sentinels: hosts, name: name.to_owned() })
            }
            ("redis-cluster", "") => Ok(Topology::Cluster(hosts)),
            ("rediss", _) => Err("TLS to Redis is not built in; use a private network or a tunnel"),
            _ => Err(USAGE),
        }
    }
}

/// `HOST`, `HOST:PORT`, `[::1]` or `[::1]:PORT`.
fn host(text: &str, port: u16) -> Option<Host> {
    let (name, rest) = match text.strip_prefix('[') {
        Some(v6) => v6.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if rest.is_empty() { port } else { rest.strip_prefix(':')?.parse().ok()? };
    (!name.is_empty()).then(|| (name.to_owned(), port))
}

/// Connection settings for one server.
pub(super) fn connection(host: &Host, settings: &RedisConnectionInfo) -> redis::RedisResult<ConnectionInfo> {
    let address = ConnectionAddr::Tcp(host.0.clone(), host.1);
    Ok(address.into_connection_info()?.set_redis_settings(settings.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(name: &str, port: u16) -> Host {
        (name.to_owned(), port)
    }

    #[test]
    fn parses_single_sentinel_and_cluster_urls() {
        let sentinels = vec![at("a", 26379), at("10.0.0.2", 7)];
        for (url, topology) in [
            ("redis://cache.example", Topology::Single(at("cache.example", 6379))),
            ("redis://127.0.0.1:7000/", Topology::Single(at("127.0.0.1", 7000))),
            ("redis://[::1]:7000", Topology::Single(at("::1", 7000))),
            ("redis-sentinel://a,10.0.0.2:7/main", Topology::Sentinel { sentinels, name: "main".to_owned() }),
            ("redis-cluster://a:1,b:2", Topology::Cluster(vec![at("a", 1), at("b", 2)])),
        ] {
            assert_eq!(Topology::parse(url), Ok(topology), "{url}");
        }
    }

    #[test]
    fn invalid_url_is_reported_with_a_fix() {
        for (url, expected) in [
            ("127.0.0.1:6379", "redis://HOST:PORT"),
            ("redis://", "redis://HOST:PORT"),
            ("redis://a,b", "redis-cluster://"),
            ("redis://a:port", "redis://HOST:PORT"),
            ("redis-sentinel://a", "/NAME"),
            ("redis://user:secret@a", "password_file"),
            ("rediss://a", "TLS"),
        ] {
            let problems = Config { url: url.to_owned(), ..Config::default() }.check();
            assert!(
                problems.len() == 1 && problems[0].starts_with("url: ") && problems[0].contains(expected),
                "{url}: {problems:?}"
            );
        }
        assert_eq!(Config::default().check(), [""; 0]);
    }
}

//! Configuration of the Redis tier.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::auth::redact;
use seawall_policy::{breaker, duration};
use serde::{Deserialize, Serialize};

use super::url::Url;

/// Settings of the Redis tier. An empty `url` disables it.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// `redis://HOST:PORT`, `redis-sentinel://HOST:PORT,HOST:PORT/NAME` or `redis-cluster://HOST:PORT,HOST:PORT`,
    /// with `rediss` for TLS and an optional `USER:PASSWORD@`.
    pub url: String,
    /// File with the password, read for each connection. Empty means the URL's password, or none.
    pub password_file: PathBuf,
    /// TTL of entries, 24 hours by default. Only a backstop: invalidations arrive within milliseconds.
    #[serde(with = "duration")]
    pub ttl: Duration,
    /// Timeout of one call. About 100 times the normal latency; beyond that, the source is just as fast.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Maximum concurrent calls. Further requests go to the source.
    pub in_flight_max: usize,
    /// The circuit breaker. By default it opens for a second after 5 consecutive failures.
    pub breaker: breaker::Policy,
}

impl Default for Config {
    fn default() -> Config {
        // A probe costs one request at most `timeout`, while every second without Redis loads the source.
        let mut breaker = breaker::Policy::consecutive_failures();
        (breaker.open.for_, breaker.open.growth) = (Duration::from_secs(1), 1.0);
        Config {
            url: String::new(),
            password_file: PathBuf::new(),
            ttl: Duration::from_secs(24 * 3600),
            timeout: Duration::from_millis(100),
            in_flight_max: 256,
            breaker,
        }
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config { url, password_file, ttl, timeout, in_flight_max, breaker } = self;
        f.debug_struct("Config")
            .field("url", &redact(url))
            .field("password_file", password_file)
            .field("ttl", ttl)
            .field("timeout", timeout)
            .field("in_flight_max", in_flight_max)
            .field("breaker", breaker)
            .finish()
    }
}

impl Config {
    pub(super) fn parse_url(&self) -> Result<Url, &'static str> {
        let url = Url::parse(&self.url)?;
        match (&url.login.user, &url.login.password, self.password_file.as_os_str().is_empty()) {
            (_, Some(_), false) => Err("there is a password both here and in password_file; keep one"),
            // redis-cli reads a lone word before the @ as the password, and most libraries as the user.
            (Some(_), None, true) => {
                Err("the user has no password; set password_file, or write redis://USER:PASSWORD@HOST or \
                     redis://:PASSWORD@HOST")
            }
            _ => Ok(url),
        }
    }

    /// Validates the settings. Returns one message per problem, with the key and a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.url.is_empty()
            && let Err(advice) = self.parse_url()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_url_is_reported_with_a_fix_and_without_the_password() {
        for (url, expected) in [
            ("127.0.0.1:6379", "redis://HOST:PORT"),
            ("redis://", "redis://HOST:PORT"),
            ("redis://a,b", "redis-cluster://"),
            ("redis://a:port", "redis://HOST:PORT"),
            ("redis://:hunter2?x@a", "redis://HOST:PORT"),
            ("redis://:hunter2 x@a", "%20"),
            ("redis-sentinel://a", "/NAME"),
            ("redis://hunter2@a", "redis://:PASSWORD@HOST"),
            ("redis://:hunter2@a/x", "the database is a number"),
            ("redis-cluster://a/1", "only database 0"),
            ("redis://a?ssl_ca_certs=ca.pem", "need a rediss URL"),
            ("rediss://a?ssl_certfile=a.pem", "both ssl_certfile and ssl_keyfile"),
            ("rediss://a?ssl_cert_reqs=none&ssl_ca_certs=ca.pem", "remove one"),
            ("redis://a?sentinel_password=hunter2", "unknown parameter"),
        ] {
            let problems = Config { url: url.to_owned(), ..Config::default() }.check();
            let [problem] = &problems[..] else { panic!("{url}: {problems:?}") };
            assert!(problem.starts_with("url: ") && problem.contains(expected), "{url}: {problem}");
            assert!(!problem.contains("hunter2"));
        }
        assert_eq!(Config::default().check(), [""; 0]);
    }

    #[test]
    fn password_has_one_source_and_is_not_in_debug_output() {
        let mut config = Config { url: "redis://u:hunter2@a".to_owned(), ..Config::default() };
        assert_eq!(config.check(), [""; 0]);
        assert!(format!("{config:?}").contains("redis://u:***@a"));
        config.password_file = "password".into();
        assert!(config.check()[0].contains("keep one"));
    }
}

//! The `[balancer]` section of the configuration file.
//!
//! Routes, pools, timeouts, retries, health checks, breakers and the access log can be reloaded at run time.
//! `listen`, `admin.listen`, `in_flight_max` and `deadline` belong to the listeners and need a restart.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::listener_config::ListenerConfig;
use seawall_policy::priority::Priority;
use seawall_policy::retry::Class;
use seawall_policy::{breaker, duration, inflight, probe, rate, retry};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::table::HostPattern;

/// Maximum number of routes. Building a table visits all of them; a request visits only a few.
const ROUTES_MAX: usize = 10_000;
/// Maximum backends in a static route. Larger pools belong in the registry.
const BACKENDS_MAX: usize = 1_000;
/// The HTTP engine's hard limit on attempts per request.
const ATTEMPTS_MAX: u32 = 8;
/// Maximum service name length: that of a DNS label, since the registry also serves DNS.
const SERVICE_LEN_MAX: usize = 63;

/// The `[balancer]` section.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    /// Timeout for connecting to a backend. The kernel retransmits a SYN after 1 s; within a data centre that
    /// means the first was lost.
    #[serde(with = "duration")]
    pub connect_timeout: Duration,
    /// Per-attempt timeout until the response head arrives, including connecting. Three fit in the default
    /// deadline.
    #[serde(with = "duration")]
    pub try_timeout: Duration,
    /// If less than this fraction of a pool is usable, health is ignored and all backends get traffic; 0
    /// disables this. The default is 0.5, as in Envoy: below that the remaining backends would be overloaded.
    pub panic_threshold: f64,
    /// The admin API's listener.
    pub admin: Admin,
    pub access_log: AccessLog,
    /// Retries on another backend after a 502, 503 or 504, or a broken connection.
    pub retry: retry::Policy,
    /// Retries after a failure to connect.
    pub retry_connect: retry::Policy,
    /// Retries after a response timeout.
    pub retry_timeout: retry::Policy,
    /// Retry budget shared by all requests to one pool.
    pub retry_budget: retry::BudgetPolicy,
    /// Active health checks.
    pub probe: Probe,
    /// Per-backend circuit breaker. By default it opens for 30 s when 50 % of at least 20 requests in 10 s
    /// fail, and closes when 3 of 5 probes succeed.
    #[serde(deserialize_with = "deserialize_breaker")]
    pub breaker: breaker::Policy,
    pub route: Vec<Route>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Admin {
    /// Listen address for `/backends`, `/routes`, `/explain`, `/metrics` and the health endpoints.
    pub listen: SocketAddr,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessLog {
    /// A file to append to, or `-` for standard output; empty disables the log. Off by default because it
    /// records client addresses and paths, which is the operator's decision.
    pub path: PathBuf,
}

impl AccessLog {
    /// Whether requests are logged.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.path.as_os_str().is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Probe {
    pub kind: ProbeKind,
    /// Path requested by `http` checks; status 200 to 399 passes.
    pub path: String,
    /// Time between the starts of two checks, with ±10 % jitter.
    #[serde(with = "duration")]
    pub interval: Duration,
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Consecutive passes that mark a backend up.
    pub rise: u32,
    /// Consecutive failures that mark a backend down.
    pub fall: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeKind {
    /// `GET path` must return 200 to 399.
    Http,
    /// The backend must accept a connection.
    Tcp,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// `links.localhost`, `*.example.org` (all subdomains) or `*` (any other host).
    pub host: String,
    /// Path prefix, matched by whole segments: `/api` matches `/api` and `/api/x`, not `/apix`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_prefix: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// Static addresses, instead of `service`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<SocketAddr>,
    /// Priority of the route's requests, from `p0` (never shed by load) to `p4`. A client can lower its own
    /// priority.
    #[serde(default = "highest_priority", skip_serializing_if = "is_highest_priority")]
    pub priority: Priority,
    /// Limits on concurrent requests and connections, for example 100 and 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bulkhead: Option<inflight::Policy>,
    /// Per-client rate limit; with `keys_max` 0, one limit for all clients together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<rate::Policy>,
}

fn highest_priority() -> Priority {
    Priority::P0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the value by reference")]
fn is_highest_priority(priority: &Priority) -> bool {
    *priority == Priority::P0
}

impl Route {
    /// Routes `NAME.localhost`, which browsers resolve to loopback, to the service `NAME`.
    fn to_service(name: &str) -> Route {
        Route { host: format!("{name}.localhost"), service: Some(name.to_owned()), ..Route::default() }
    }
}

impl Default for Route {
    /// A catch-all route without backends, for the caller to fill in.
    fn default() -> Route {
        Route {
            host: "*".to_owned(),
            path_prefix: None,
            service: None,
            backends: Vec::new(),
            priority: Priority::P0,
            bulkhead: None,
            rate: None,
        }
    }
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listener: ListenerConfig {
                in_flight_max: 2048,
                deadline: Duration::from_secs(10),
                ..ListenerConfig::loopback(8080)
            },
            connect_timeout: Duration::from_secs(1),
            try_timeout: Duration::from_secs(3),
            panic_threshold: 0.5,
            admin: Admin::default(),
            access_log: AccessLog::default(),
            retry: retry::Policy {
                on: vec![Class::Failed, Class::Unreachable, Class::Overloaded],
                ..retry::Policy::server_error()
            },
            retry_connect: retry::Policy::connect_failure(),
            retry_timeout: retry::Policy::timeout_once(),
            retry_budget: retry::BudgetPolicy::default(),
            probe: Probe::default(),
            breaker: breaker::Policy::failure_ratio(),
            route: ["links", "feed"].map(Route::to_service).into(),
        }
    }
}

impl Default for Admin {
    fn default() -> Admin {
        Admin { listen: SocketAddr::from(([127, 0, 0, 1], 8081)) }
    }
}

impl Default for Probe {
    /// The fast profile: detects a dead backend within 4 s (1 s × 3 + 1 s timeout) instead of the slow
    /// profile's 17 s, at five times the check traffic.
    fn default() -> Probe {
        Probe::from_policy(probe::Policy::fast())
    }
}

impl Probe {
    /// The slow profile: 5 s interval, 3 failures, 2 s timeout.
    #[must_use]
    pub fn slow() -> Probe {
        Probe::from_policy(probe::Policy::default())
    }

    fn from_policy(policy: probe::Policy) -> Probe {
        let probe::Policy { interval, timeout, rise, fall } = policy;
        Probe { kind: ProbeKind::Http, path: "/-/ready".to_owned(), interval, timeout, rise, fall }
    }

    /// The timing and thresholds as a policy.
    #[must_use]
    pub fn policy(&self) -> probe::Policy {
        let Probe { interval, timeout, rise, fall, .. } = *self;
        probe::Policy { interval, timeout, rise, fall }
    }
}

impl Config {
    /// Validates the section and returns every error, each with a suggested fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = Vec::new();
        if self.listener.listen == self.admin.listen && self.admin.listen.port() != 0 {
            let advice = "use a different address from balancer.listen; the admin API needs its own port";
            errors.push(format!("balancer.admin.listen: {advice}"));
        }
        errors.extend(self.listener.check("balancer"));
        let mut require = |ok: bool, message: &str| {
            if !ok {
                errors.push(format!("balancer.{message}"));
            }
        };
        require(
            !self.connect_timeout.is_zero(),
            "connect_timeout: use a positive duration, such as \"1s\"; with 0 every connection fails",
        );
        require(
            self.try_timeout >= self.connect_timeout,
            "try_timeout: use at least balancer.connect_timeout; it includes connecting",
        );
        require(
            self.try_timeout <= self.listener.deadline,
            "try_timeout: use at most balancer.deadline, or less to leave time for a retry",
        );
        require(
            (0.0..=1.0).contains(&self.panic_threshold),
            "panic_threshold: use 0 (never) to 1, such as 0.5",
        );
        let retries =
            [&self.retry, &self.retry_connect, &self.retry_timeout].map(|policy| policy.attempts.max(1) - 1);
        require(
            retries.iter().sum::<u32>() < ATTEMPTS_MAX,
            "retry.attempts: use at most 7 retries in total across retry, retry_connect and retry_timeout",
        );
        require(
            self.probe.path.starts_with('/') && self.probe.path.bytes().all(|b| b.is_ascii_graphic()),
            "probe.path: start with / and use no spaces, such as \"/-/ready\"",
        );
        let sections = [
            ("retry", self.retry.check()),
            ("retry_connect", self.retry_connect.check()),
            ("retry_timeout", self.retry_timeout.check()),
            ("retry_budget", self.retry_budget.check()),
            ("probe", self.probe.policy().check()),
            ("breaker", self.breaker.check()),
        ];
        for (section, problems) in sections {
            errors.extend(problems.into_iter().map(|message| format!("balancer.{section}.{message}")));
        }
        self.check_routes(&mut errors);
        errors
    }

    fn check_routes(&self, errors: &mut Vec<String>) {
        if self.route.len() > ROUTES_MAX {
            errors.push(format!("balancer.route: use at most {ROUTES_MAX}; there are {}", self.route.len()));
            return;
        }
        let mut seen = BTreeSet::new();
        for (i, route) in self.route.iter().enumerate() {
            let mut report = |message: &str| errors.push(format!("balancer.route[{i}].{message}"));
            match HostPattern::parse(&route.host) {
                Some(host) => {
                    if !seen.insert((host, route.path_prefix.as_deref().unwrap_or(""))) {
                        report(
                            "host: an earlier route has the same host and path_prefix; remove one of them",
                        );
                    }
                }
                None => report(&format!(
                    "host: invalid host {:?}; use a form like \"links.localhost\", \"*.example.org\" \
                         or \"*\", without a port",
                    route.host
                )),
            }
            if route.path_prefix.as_ref().is_some_and(|p| !p.starts_with('/') || p.contains(['?', '#', ' ']))
            {
                report("path_prefix: start with / and omit the query, or omit the key to match all paths");
            }
            let bulkhead = route.bulkhead.as_ref().map(inflight::Policy::check).unwrap_or_default();
            bulkhead.iter().for_each(|message| report(&format!("bulkhead.{message}")));
            let rate = route.rate.as_ref().map(rate::Policy::check).unwrap_or_default();
            rate.iter().for_each(|message| report(&format!("rate.{message}")));
            match (&route.service, route.backends.as_slice()) {
                (Some(_), [_, ..]) => report("service: set either service or backends, not both"),
                (None, []) => report("service: set either service (service = \"links\") or backends"),
                (Some(service), []) if !is_service_name(service) => report(
                    "service: use at most 63 letters, digits, '-', '_' or '.', as the registry requires",
                ),
                (Some(_), []) => {}
                (None, backends) => check_backends(backends, &mut report),
            }
        }
    }
}

fn check_backends(backends: &[SocketAddr], report: &mut impl FnMut(&str)) {
    if backends.len() > BACKENDS_MAX {
        report("backends: use at most 1000; register larger pools in the registry and set service");
    }
    if let Some(invalid) = backends.iter().find(|b| b.port() == 0 || b.ip().is_unspecified()) {
        report(&format!("backends: cannot connect to {invalid}; use a specific address and a non-zero port"));
    }
    let distinct: BTreeSet<_> = backends.iter().collect();
    if distinct.len() < backends.len() {
        report("backends: an address is listed twice; remove the duplicate");
    }
}

fn is_service_name(name: &str) -> bool {
    (1..=SERVICE_LEN_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Merges the configured keys over the balancer's default breaker, which differs from the policy's own
/// default.
fn deserialize_breaker<'de, D: Deserializer<'de>>(deserializer: D) -> Result<breaker::Policy, D::Error> {
    let mut merged = serde_json::to_value(breaker::Policy::failure_ratio()).map_err(D::Error::custom)?;
    merge_json(&mut merged, Value::deserialize(deserializer)?);
    serde_json::from_value(merged).map_err(D::Error::custom)
}

fn merge_json(base: &mut Value, overrides: Value) {
    match (base, overrides) {
        (Value::Object(base), Value::Object(overrides)) => {
            for (key, value) in overrides {
                merge_json(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (base, overrides) => *base = overrides,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid_and_round_trips() {
        let default = Config::default();
        assert_eq!(default.check(), [] as [&str; 0]);
        let text = toml::to_string(&default).unwrap();
        assert_eq!(toml::from_str::<Config>(&text).unwrap(), default, "{text}");
    }

    #[test]
    fn partial_breaker_section_keeps_balancer_defaults() {
        let config: Config =
            toml::from_str::<Config>("[breaker]\nopen = { for = '5s' }\nhalf_open.admit = 7").unwrap();
        let preset = breaker::Policy::failure_ratio();
        assert_eq!((config.breaker.open.for_, config.breaker.half_open.admit), (Duration::from_secs(5), 7));
        assert_eq!((&config.breaker.trip, config.breaker.half_open.close_after), (&preset.trip, 3));
        let error = toml::from_str::<Config>("[breaker]\nopn = {}").unwrap_err().to_string();
        assert!(error.contains("opn"), "{error}");
    }

    #[test]
    fn both_probe_profiles_are_valid() {
        for probe in [Probe::default(), Probe::slow()] {
            assert_eq!(Config { probe, ..Config::default() }.check(), [] as [&str; 0]);
        }
    }

    #[test]
    fn check_reports_all_errors_at_once() {
        let text = r#"
            listen = "127.0.0.1:1"
            in_flight_max = 0
            deadline = "1ms"
            connect_timeout = "0s"
            panic_threshold = 1.5
            admin.listen = "127.0.0.1:1"
            retry = { attempts = 9, backoff.base = "0s" }
            retry_budget.ratio = 2.0
            probe = { path = "ready", fall = 0 }
            breaker.trip = []
            [[route]]
            host = "a b"
            service = "links"
            [[route]]
            host = "two.test"
            service = "links"
            backends = ["127.0.0.1:1"]
            [[route]]
            host = "TWO.test"
            [[route]]
            host = "*.test"
            path_prefix = "api"
            service = "Link Service"
            [[route]]
            host = "*"
            backends = ["127.0.0.1:0", "127.0.0.1:0"]
        "#;
        let errors = toml::from_str::<Config>(text).unwrap().check();
        let keys: Vec<&str> = errors.iter().map(|w| w.split_once(": ").unwrap().0).collect();
        assert_eq!(
            keys,
            [
                "balancer.admin.listen",
                "balancer.in_flight_max",
                "balancer.deadline",
                "balancer.connect_timeout",
                "balancer.try_timeout",
                "balancer.panic_threshold",
                "balancer.retry.attempts",
                "balancer.probe.path",
                "balancer.retry_budget.ratio",
                "balancer.probe.fall",
                "balancer.breaker.trip",
                "balancer.route[0].host",
                "balancer.route[1].service",
                "balancer.route[2].host",
                "balancer.route[2].service",
                "balancer.route[3].path_prefix",
                "balancer.route[3].service",
                "balancer.route[4].backends",
                "balancer.route[4].backends",
            ],
            "{errors:#?}"
        );
    }

    #[test]
    fn unknown_key_is_rejected_by_name() {
        for text in ["listn = '127.0.0.1:1'", "[probe]\nlistn = 1", "[[route]]\nhost = '*'\nlistn = 1"] {
            let error = toml::from_str::<Config>(text).unwrap_err().to_string();
            assert!(error.contains("listn"), "{error}");
        }
    }
}

//! `[balancer.probe]`, and a pool's overrides of it.

use std::num::NonZeroU16;
use std::time::Duration;

use seawall_net::systems;
use seawall_policy::{duration, probe};
use serde::{Deserialize, Serialize};

use super::report::Report;
use super::units::Timeout;

/// The readiness endpoint of Seawall's own services, and the path of an `http` probe that sets none.
const READY_PATH: &str = "/-/ready";
/// The longest `user`, `send` and `expect`.
const TEXT_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Probe {
    pub kind: ProbeKind,
    /// Path requested by `http` checks; status 200 to 399 passes.
    pub path: String,
    /// The `Host` of `http` and `grpc` checks. Empty means the backend's address.
    pub host: String,
    /// The service that `grpc` checks ask about. Empty means the whole server.
    pub service: String,
    /// The user that `postgres` and `mysql` checks log in as.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// What an `expect` check sends, if anything.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub send: String,
    /// What its response must contain.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub expect: String,
    /// Another port of the backend's host to check, without TLS or a PROXY header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<NonZeroU16>,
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
    /// `http` if there is a path or the service is one of Seawall's, otherwise `tcp`.
    Auto,
    /// `GET path` must return 200 to 399.
    Http,
    /// The backend must accept a connection, and complete the TLS handshake if the pool uses TLS.
    Tcp,
    /// `grpc.health.v1.Health/Check` must return `SERVING`.
    Grpc,
    /// PostgreSQL must accept logins.
    Postgres,
    /// MySQL or MariaDB must let `user` log in.
    Mysql,
    /// Redis must respond to `PING`.
    Redis,
    /// The response to `send` must contain `expect`.
    Expect,
    /// Every backend counts as up.
    None,
}

impl ProbeKind {
    fn logs_in(self) -> bool {
        matches!(self, ProbeKind::Postgres | ProbeKind::Mysql)
    }

    /// Whether a pool that only layer 4 listeners use inherits it.
    pub(super) fn suits_l4(self) -> bool {
        self.logs_in() || matches!(self, ProbeKind::Tcp | ProbeKind::Redis | ProbeKind::Expect)
    }
}

/// The keys that a pool sets. The others come from `[balancer.probe]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProbeOverrides {
    pub kind: Option<ProbeKind>,
    pub path: Option<String>,
    pub host: Option<String>,
    pub service: Option<String>,
    pub user: Option<String>,
    pub send: Option<String>,
    pub expect: Option<String>,
    pub port: Option<NonZeroU16>,
    pub interval: Option<Timeout>,
    pub timeout: Option<Timeout>,
    pub rise: Option<u32>,
    pub fall: Option<u32>,
}

impl ProbeOverrides {
    /// See [`Probe::is_configured`].
    pub(crate) fn is_configured(&self) -> bool {
        self.kind.is_some_and(|kind| kind != ProbeKind::Auto) || self.path.is_some() || self.port.is_some()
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
        let [path, host, service, user, send, expect] = Default::default();
        Probe {
            kind: ProbeKind::Auto,
            path,
            host,
            service,
            user,
            send,
            expect,
            port: None,
            interval,
            timeout,
            rise,
            fall,
        }
    }

    /// The timing and thresholds as a policy.
    #[must_use]
    pub fn policy(&self) -> probe::Policy {
        let Probe { interval, timeout, rise, fall, .. } = *self;
        probe::Policy { interval, timeout, rise, fall }
    }

    /// The probe of a pool with these overrides and this registry service. Its kind is never `auto`.
    #[must_use]
    pub fn for_pool(&self, own: &ProbeOverrides, registry_service: Option<&str>) -> Probe {
        let text = |own: &Option<String>, inherited: &String| own.as_ref().unwrap_or(inherited).clone();
        let path = text(&own.path, &self.path);
        let is_own_service = registry_service.and_then(systems::of_service).is_some();
        // A pool that sets only a path wants it requested, whatever the inherited kind.
        let kind = match own.kind.unwrap_or(if own.path.is_some() { ProbeKind::Auto } else { self.kind }) {
            ProbeKind::Auto if is_own_service || !path.is_empty() => ProbeKind::Http,
            ProbeKind::Auto => ProbeKind::Tcp,
            kind => kind,
        };
        // These keys mean nothing to a probe of another kind.
        let of_kind = |own: &Option<String>, inherited: &String| {
            if kind == self.kind { text(own, inherited) } else { own.clone().unwrap_or_default() }
        };
        Probe {
            kind,
            path: if path.is_empty() { READY_PATH.to_owned() } else { path },
            host: text(&own.host, &self.host),
            service: text(&own.service, &self.service),
            user: of_kind(&own.user, &self.user),
            send: of_kind(&own.send, &self.send),
            expect: of_kind(&own.expect, &self.expect),
            port: own.port.or(self.port),
            interval: Timeout::or(own.interval, self.interval),
            timeout: Timeout::or(own.timeout, self.timeout),
            rise: own.rise.unwrap_or(self.rise),
            fall: own.fall.unwrap_or(self.fall),
        }
    }

    /// Whether the user has chosen what `[balancer.probe]` checks, as opposed to how often.
    pub(crate) fn is_configured(&self) -> bool {
        self.kind != ProbeKind::Auto || !self.path.is_empty() || self.port.is_some()
    }

    /// Whether a pool's probe requests `/-/ready` from the backend itself.
    pub(crate) fn asks_readiness(&self) -> bool {
        self.path == READY_PATH && self.port.is_none()
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        let Probe { path, host, .. } = self;
        let is_graphic = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        report.require(
            path.is_empty() || (path.starts_with('/') && is_graphic(path)),
            format_args!(
                "probe.path: invalid path {path:?}; start with / and use no spaces, such as \"/healthz\""
            ),
        );
        report.require(is_graphic(host), format_args!("probe.host: invalid host {host:?}; use no spaces"));
        report.policy("probe", self.policy().check());

        for (key, text) in [("user", &self.user), ("send", &self.send), ("expect", &self.expect)] {
            report.require(
                text.len() <= TEXT_BYTES_MAX,
                format_args!("probe.{key}: use at most {TEXT_BYTES_MAX} bytes"),
            );
        }
        report.require(!self.user.contains(char::is_control), "probe.user: use no control characters");
        report.require(
            self.kind != ProbeKind::Mysql || !self.user.is_empty(),
            "probe.user: name a MySQL user that has no password and no privileges",
        );
        report.require(
            self.kind != ProbeKind::Expect || !self.expect.is_empty(),
            "probe.expect: set the text that the response must contain",
        );
        report.require(
            self.user.is_empty() || self.kind.logs_in(),
            "probe.user: also set kind = \"postgres\" or \"mysql\"",
        );
        report.require(
            self.kind == ProbeKind::Expect || (self.send.is_empty() && self.expect.is_empty()),
            "probe.kind: send and expect need kind = \"expect\"",
        );
    }
}

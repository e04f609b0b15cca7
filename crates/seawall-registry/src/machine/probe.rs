//! The definition of an active check, which the registry runs itself, and the command that records its result.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use seawall_net::access::{Level, Resource, Scope};
use serde::{Deserialize, Serialize};

use super::Status;

/// Consul's minimum interval and default timeout.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// What to check, and how often.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub target: Target,
    /// As registered; 0 if absent.
    pub interval_ms: u64,
    /// As registered; 0 if absent.
    pub timeout_ms: u64,
    pub tls: Option<Tls>,
    pub thresholds: Thresholds,
    /// The Raft id of the server that received the registration, if the target is relative to it. Otherwise empty,
    /// so that registering again through another server changes nothing.
    pub origin: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Http(Box<Http>),
    /// `host:port`.
    Tcp(String),
    Grpc {
        /// `host:port`.
        address: String,
        /// Empty for the whole server.
        service: String,
    },
    Alias {
        /// Empty for the node of the check itself.
        node: String,
        /// A service id, or empty for the node's own checks.
        service: String,
        /// The scopes on services of the token that registered it, unless that may read all. The id can pass to another
        /// service at any time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        scopes: Option<Vec<Scope>>,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http {
    /// Without credentials, which are in `headers`.
    pub url: String,
    pub method: String,
    /// By lower-case name. The values are secrets.
    pub headers: BTreeMap<String, Vec<String>>,
    pub body: String,
    pub follows_redirects: bool,
    /// Bytes at the end of the response body that the output shows.
    pub output_max: usize,
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.url)
    }
}

/// TCP and gRPC checks use TLS if this is set. For an HTTP check the URL decides, and each redirect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// Empty for the target's host.
    pub server_name: String,
    pub skip_verify: bool,
}

/// Consecutive results that change the status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thresholds {
    pub passing: u32,
    pub warning: u32,
    pub critical: u32,
}

impl Probe {
    #[must_use]
    pub fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms).max(INTERVAL_MIN)
    }

    #[must_use]
    pub fn timeout(&self) -> Duration {
        if self.timeout_ms == 0 { TIMEOUT_DEFAULT } else { Duration::from_millis(self.timeout_ms) }
    }

    #[must_use]
    pub fn is_alias(&self) -> bool {
        matches!(self.target, Target::Alias { .. })
    }

    /// Whether an alias may repeat the checks of the service with this name.
    #[must_use]
    pub fn may_follow(&self, name: &str) -> bool {
        let Target::Alias { scopes: Some(scopes), .. } = &self.target else { return true };
        scopes.iter().any(|scope| scope.allows("registry", Level::Read, Resource::Service(name)))
    }

    /// Whether the target is on the machine that runs the check.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match &self.target {
            Target::Http(http) => {
                http.url.parse::<http::Uri>().is_ok_and(|url| url.host().is_some_and(is_loopback_host))
            }
            Target::Tcp(address) | Target::Grpc { address, .. } => is_loopback_host(host_of(address)),
            Target::Alias { .. } => false,
        }
    }
}

/// The host in `host:port`, without the brackets of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Connecting to the unspecified address also reaches this machine.
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => ["localhost", "localhost.localdomain"].contains(&&*host) || host.ends_with(".localhost"),
    }
}

/// The new status and output of an active check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResult {
    pub node: String,
    pub id: String,
    pub status: Status,
    pub output: String,
    /// The check's modify index. Another one means a newer definition or result.
    pub modified: u64,
    /// The checker's node, and the modify index of its `serfHealth` when the run began. Another one means that the
    /// checker has failed since, and that its checks have moved.
    pub checker: Option<(String, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Command;
    use crate::machine::Machine;
    use crate::machine::Reply;
    use crate::machine::model::OWN_CHECK;
    use crate::machine::tests::{check, node, register};

    #[test]
    fn late_result_is_rejected() {
        let mut machine = Machine::new();
        machine.apply(2, &register(node("n1"), None, vec![check("c", ""), check(OWN_CHECK, "")]));
        for (modified, checker, expected) in
            [(1, 2, Reply::Conflict), (2, 1, Reply::Conflict), (2, 2, Reply::Done), (2, 2, Reply::Conflict)]
        {
            let (node, id, checker) = ("n1".to_owned(), "c".to_owned(), Some(("n1".to_owned(), checker)));
            let result =
                ProbeResult { node, id, status: Status::Warning, output: "x".into(), modified, checker };
            assert_eq!(
                machine.apply(machine.index() + 1, &Command::ProbeResult(Box::new(result))).0,
                expected
            );
        }
    }

    #[test]
    fn loopback_is_recognised_in_every_spelling() {
        for host in
            ["LocalHost", "localhost.", "a.localhost", "127.1.2.3", "[::1]", "0.0.0.0", "::ffff:127.0.0.1"]
        {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in ["192.0.2.1", "localhost.example", "notlocalhost"] {
            assert!(!is_loopback_host(host), "{host}");
        }
    }
}

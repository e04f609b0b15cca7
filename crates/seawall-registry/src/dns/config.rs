//! The `[registry.dns]` section.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use seawall_net::resolve::is_host_name;
use seawall_policy::duration;
use serde::{Deserialize, Serialize};

/// Consul's ports.
const HTTP_PORT: u16 = 8500;
const AUTO_ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8600));
/// The SOA record names the domain twice, and must fit into 512 bytes together with the longest question.
const DOMAIN_BYTES_MAX: usize = 80;
/// Resolvers cap longer ones at about this.
pub(super) const TTL_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
const RECURSORS_MAX: usize = 8;
const RECURSOR_PORT: u16 = 53;
const RECURSOR_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// The DNS port and what it answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DnsConfig {
    pub listen: Listen,
    /// The domain that the registry is authoritative for.
    pub domain: String,
    /// TTL of the records of services, and of prepared queries without a TTL of their own.
    #[serde(with = "duration")]
    pub service_ttl: Duration,
    /// TTL of the records of nodes.
    #[serde(with = "duration")]
    pub node_ttl: Duration,
    /// How long resolvers may cache that a name or record does not exist.
    #[serde(with = "duration")]
    pub negative_ttl: Duration,
    /// Also leave out instances with a check in warning state.
    pub only_passing: bool,
    /// Maximum records in the answer for a service or prepared query; 0 means as many as fit.
    pub answers_max: usize,
    /// The resolvers for names outside the domain, as `IP` or `IP:PORT`, in the order in which they are tried.
    pub recursors: Vec<String>,
    /// How long to wait for each recursor.
    #[serde(with = "duration")]
    pub recursor_timeout: Duration,
}

pub(super) fn parse_recursor(text: &str) -> Option<SocketAddr> {
    let addr = text
        .parse::<SocketAddr>()
        .or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, RECURSOR_PORT)))
        .ok()?;
    (addr.port() != 0 && !addr.ip().is_unspecified()).then_some(addr)
}

/// Where DNS is served, over UDP and TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Listen {
    /// 127.0.0.1:8600 if the HTTP API has port 8500 and the address is free. Several registries can thus share a
    /// machine without naming a DNS port each.
    Auto,
    Off,
    Address(SocketAddr),
}

impl Listen {
    /// The address to bind, given that of the HTTP API.
    #[must_use]
    pub fn address(self, http: SocketAddr) -> Option<SocketAddr> {
        match self {
            Listen::Auto => (http.port() == HTTP_PORT).then_some(AUTO_ADDRESS),
            Listen::Off => None,
            Listen::Address(addr) => Some(addr),
        }
    }
}

impl TryFrom<String> for Listen {
    type Error = String;

    fn try_from(text: String) -> Result<Listen, String> {
        match text.as_str() {
            "auto" => Ok(Listen::Auto),
            "off" => Ok(Listen::Off),
            _ => text.parse().map(Listen::Address).map_err(|_| {
                format!("{text:?} is not an address; use \"auto\", \"off\" or one like \"{AUTO_ADDRESS}\"")
            }),
        }
    }
}

impl From<Listen> for String {
    fn from(listen: Listen) -> String {
        match listen {
            Listen::Auto => "auto".to_owned(),
            Listen::Off => "off".to_owned(),
            Listen::Address(addr) => addr.to_string(),
        }
    }
}

impl Default for DnsConfig {
    fn default() -> DnsConfig {
        DnsConfig {
            listen: Listen::Auto,
            domain: "consul".into(),
            service_ttl: Duration::ZERO,
            node_ttl: Duration::ZERO,
            negative_ttl: Duration::ZERO,
            only_passing: false,
            answers_max: 0,
            recursors: Vec::new(),
            recursor_timeout: Duration::from_secs(2),
        }
    }
}

impl DnsConfig {
    /// The domain in lower case, without a final dot.
    pub(super) fn domain(&self) -> String {
        self.domain.trim_end_matches('.').to_ascii_lowercase()
    }

    /// Returns every problem with its fix.
    pub(crate) fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !is_host_name(&self.domain) || self.domain.len() > DOMAIN_BYTES_MAX {
            problems.push(format!(
                "registry.dns.domain: use a domain name of at most {DOMAIN_BYTES_MAX} bytes, like \"consul\""
            ));
        }
        let ttls = [("service", self.service_ttl), ("node", self.node_ttl), ("negative", self.negative_ttl)];
        for (kind, ttl) in ttls {
            if ttl > TTL_MAX || ttl.subsec_nanos() != 0 {
                problems.push(format!("registry.dns.{kind}_ttl: use whole seconds, at most \"168h\""));
            }
        }
        self.check_recursors(&mut problems);
        problems
    }

    fn check_recursors(&self, problems: &mut Vec<String>) {
        for text in &self.recursors {
            let problem = match parse_recursor(text) {
                None => "is not an address; use one like \"10.0.0.2\" or \"10.0.0.2:53\"",
                Some(addr) if self.listen == Listen::Address(addr) => "is this server itself; remove it",
                Some(_) => continue,
            };
            problems.push(format!("registry.dns.recursors: {text:?} {problem}"));
        }

        if self.recursors.len() > RECURSORS_MAX {
            problems.push(format!("registry.dns.recursors: list at most {RECURSORS_MAX}"));
        }
        if self.recursor_timeout.is_zero() || self.recursor_timeout > RECURSOR_TIMEOUT_MAX {
            problems.push("registry.dns.recursor_timeout: use more than 0, at most \"30s\"".to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_port_goes_with_the_default_http_port() {
        let dns = |listen: &str, http: &str| {
            let listen = Listen::try_from(listen.to_owned()).unwrap();
            listen.address(http.parse().unwrap()).map(|addr| addr.to_string())
        };
        assert_eq!(dns("auto", "0.0.0.0:8500").unwrap(), "127.0.0.1:8600");
        assert_eq!((dns("auto", "127.0.0.1:8501"), dns("off", "127.0.0.1:8500")), (None, None));
        assert_eq!(dns("[::1]:53", "127.0.0.1:0").unwrap(), "[::1]:53");
        assert!(Listen::try_from("8600".to_owned()).is_err());
    }

    #[test]
    fn recursor_is_the_address_of_another_server() {
        let problems = |list: &str| {
            let recursors = list.split(' ').map(str::to_owned).collect();
            DnsConfig { listen: Listen::Address(AUTO_ADDRESS), recursors, ..DnsConfig::default() }
                .check()
                .len()
        };
        assert_eq!(problems("127.0.0.1 ::1 [::1]:5353"), 0);
        assert_eq!(problems("ns.example 0.0.0.0 127.0.0.1:0 127.0.0.1:8600"), 4);
        assert_eq!(parse_recursor("::1").unwrap().port(), 53);
    }

    #[test]
    fn check_names_each_bad_key() {
        let (service_ttl, node_ttl) = (Duration::from_millis(500), TTL_MAX * 2);
        let bad = DnsConfig { domain: "a..b".into(), service_ttl, node_ttl, ..DnsConfig::default() };
        assert_eq!(bad.check().len(), 3);
        assert!(DnsConfig { domain: "Example.org.".into(), ..DnsConfig::default() }.check().is_empty());
    }
}

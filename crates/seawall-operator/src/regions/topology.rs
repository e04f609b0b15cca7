//! The file `regions.toml`, and everything that follows from it: databases, Patroni clusters, registries and ports.
//!
//! `seawall cluster init` generates the hosts' files from these values, and the operator finds the same processes by
//! them. The file describes the layout as it was created. Which cluster takes a database's writes now is in Patroni.

mod check;
mod layout;
pub mod names;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

pub use seawall_cluster::registry::PATRONI_NAMESPACE;
use seawall_net::systems::BALANCER;
use seawall_policy::duration;
use serde::{Deserialize, Serialize};

pub use self::layout::{Cluster, Database, Dcs, GlobalMember, Member, NameServer};

/// The file's name in a host's directory.
pub const FILE: &str = "regions.toml";
/// The lifetime of Patroni's leader key, which is the home's lease. A stall of 10 s must not end it.
pub const LEADER_TTL: Duration = Duration::from_secs(26);
/// How long GeoDNS answers may be cached.
pub const DNS_TTL: Duration = Duration::from_secs(5);

pub const GLOBAL_DATACENTER: &str = "global";
pub const GLOBAL_REGISTRY_PORT: u16 = 8510;
pub const GLOBAL_RAFT_PORT: u16 = 8310;
pub const REGISTRY_PORT: u16 = 8500;
pub const BALANCER_PORT: u16 = 8443;
pub const BALANCER_ADMIN_PORT: u16 = BALANCER.port;
pub const OPERATOR_PORT: u16 = 7000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    #[serde(default)]
    pub failover: Failover,
    /// How far an asynchronous region may fall behind.
    #[serde(with = "duration", default = "default_lag_max")]
    pub lag_max: Duration,
    #[serde(default)]
    pub on_lag: OnLag,
    #[serde(rename = "region", default)]
    pub regions: Vec<Region>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
}

/// Whether the operator promotes an asynchronous region by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Failover {
    Automatic,
    #[default]
    Approval,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnLag {
    #[default]
    Alert,
    Hold,
}

/// How a region receives the databases whose home is another region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Replication {
    Synchronous,
    #[default]
    Asynchronous,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Region {
    /// Also its registry datacenter and its GeoDNS region.
    pub name: String,
    /// The hosts that run Seawall's systems.
    pub hosts: Vec<String>,
    /// The hosts that run Patroni. They may be among `hosts`.
    pub databases: Vec<String>,
    #[serde(default)]
    pub replication: Replication,
    /// See [`Topology::databases`] for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<u32>,
    /// Its processes own no ranges, and it is never a home.
    #[serde(default)]
    pub follower_only: bool,
    /// Its clients' networks.
    #[serde(default)]
    pub networks: Vec<String>,
    /// What GeoDNS answers, if not the addresses of `hosts`.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// A URL that may hold a password, so the hosts' copies of the file leave it out.
    #[serde(default, skip_serializing)]
    pub redis: Option<String>,
}

/// A site that only votes in the global registry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Witness {
    pub host: String,
}

fn default_lag_max() -> Duration {
    Duration::from_secs(30)
}

/// An example of the key whose value begins, or continues, at the end of `text`.
fn example_for(text: &str) -> Option<&'static str> {
    const EXAMPLES: [&str; 6] = [
        r#"lag_max = "30s""#,
        "share = 2",
        r#"hosts = ["eu1.example.org"]"#,
        r#"databases = ["eu1.example.org"]"#,
        r#"networks = ["198.51.100.0/24"]"#,
        r#"addresses = ["203.0.113.7"]"#,
    ];
    let (before, value) = text.rsplit_once('=')?;
    let key = before.trim_end().rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?;
    let is_in_value = value.trim().is_empty() || value.trim().starts_with('[') && !value.contains(']');
    EXAMPLES.into_iter().find(|example| is_in_value && example.split(' ').next() == Some(key))
}

impl Topology {
    /// Parses and validates the file's text. Host names come back in their canonical spelling.
    ///
    /// # Errors
    /// Every problem, as `KEY: advice`.
    pub fn parse(text: &str) -> Result<Topology, Vec<String>> {
        // The error's own display quotes the line, which may hold a password.
        let mut topology: Topology = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            let advice = example_for(before).map(|example| format!("; write it like {example}"));
            vec![format!("line {line}: {}{}", error.message(), advice.unwrap_or_default())]
        })?;
        topology.validate().map(|()| topology)
    }

    /// # Errors
    /// The file is unreadable or invalid. Each problem starts with its path.
    pub fn read(file: &Path) -> Result<Topology, Vec<String>> {
        let text = std::fs::read_to_string(file).map_err(|error| vec![error.to_string()]);
        text.and_then(|text| Topology::parse(&text))
            .map_err(|problems| problems.iter().map(|text| format!("{}: {text}", file.display())).collect())
    }

    pub fn region(&self, name: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.name == name)
    }

    /// The region of one of Seawall's hosts or of a database host.
    pub fn region_of(&self, host: &str) -> Option<&Region> {
        self.regions.iter().find(|region| region.hosts.iter().chain(&region.databases).any(|own| own == host))
    }
}

//! The `[registry]` section.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use seawall_consensus::Timing;
use seawall_policy::{duration, size};
use serde::{Deserialize, Serialize};

/// Bytes of a node's or datacenter's name.
const NAME_MAX: usize = 255;
/// Consul's own bound.
const KV_VALUE_MAX: u64 = 512 << 10;

/// Where the registry listens, what it calls itself, and how much it takes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Consul's port, so that its clients find it.
    pub listen: SocketAddr,
    /// The address clients are told for services that name none.
    pub advertise: IpAddr,
    /// This server's node in the catalog. If several servers have the same, it is a node that they share.
    pub node_name: String,
    /// The datacenter clients see; `?dc=` with any other is refused.
    pub datacenter: String,
    /// Requests in flight before new ones are shed; waiting clients do not count.
    pub in_flight_max: usize,
    /// Clients waiting for a change; the registry document scales out beyond 10,000 a node.
    pub watchers_max: usize,
    /// Service instances; the registry document's largest cluster holds 100,000.
    pub instances_max: usize,
    /// A key's value, at most Consul's 512KiB.
    #[serde(with = "size")]
    pub kv_value_max: u64,
    /// All keys with their values, and 128 bytes for each: they are held in memory.
    #[serde(with = "size")]
    pub kv_total_max: u64,
    /// The other nodes it agrees with.
    pub cluster: Cluster,
    /// Copies of the whole state, written by whichever node leads.
    pub backup: Backup,
}

/// When the registry writes backups, and where.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// Where to; empty: no backups. Best a folder that all nodes share and none of them can take along.
    pub folder: PathBuf,
    /// How often (S4: every one to six hours).
    #[serde(with = "duration")]
    pub every: Duration,
    /// How long each is kept (S4: 7 to 30 days); the newest always.
    #[serde(with = "duration")]
    pub keep: Duration,
}

impl Default for Backup {
    fn default() -> Backup {
        let hour = Duration::from_secs(3600);
        Backup { folder: PathBuf::new(), every: hour, keep: 7 * 24 * hour }
    }
}

/// How the registry's nodes find each other and agree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Where the other nodes reach this one; Consul's port for its servers.
    pub listen: SocketAddr,
    /// The other nodes, as `host:port`. All of them form one cluster, or this one comes to theirs.
    pub join: Vec<String>,
    /// `host:port` the others are told; empty: `registry.advertise` and the port of `listen`.
    pub address: String,
    /// What people call this node; empty: its address.
    pub name: String,
    /// Whether it votes. One that does not only follows: for reads, far away, or as a copy on another disk.
    pub votes: bool,
    /// A file with a secret of 16 bytes or more that all nodes share; without it others must be on this machine.
    pub key_file: PathBuf,
    /// Bytes of the log after which the whole state is written down and the log cut: 64 MiB are read back in a second or two.
    #[serde(with = "size")]
    pub log_max: u64,
    /// How often a leader shows that it is there.
    #[serde(with = "duration")]
    pub heartbeat: Duration,
    /// How long without it until somebody else stands for election; each waits this long and up to as much again (S4: 150 to 300 ms).
    #[serde(with = "duration")]
    pub election: Duration,
}

impl Default for Cluster {
    fn default() -> Cluster {
        let Timing { heartbeat, election } = Timing::default();
        Cluster {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 8300)),
            join: Vec::new(),
            address: String::new(),
            name: String::new(),
            votes: true,
            key_file: PathBuf::new(),
            log_max: 64 << 20,
            heartbeat,
            election,
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 8500)),
            advertise: Ipv4Addr::LOCALHOST.into(),
            node_name: "registry-1".into(),
            datacenter: "dc1".into(),
            in_flight_max: 1024,
            watchers_max: 10_000,
            instances_max: 100_000,
            kv_value_max: KV_VALUE_MAX,
            kv_total_max: 256 << 20,
            cluster: Cluster::default(),
            backup: Backup::default(),
        }
    }
}

impl Config {
    /// What people call this node, and where the others reach it if it listens to them on `port`.
    pub(crate) fn member(&self, port: u16) -> (String, String) {
        let or = |text: &str, other: String| if text.is_empty() { other } else { text.to_owned() };
        let address = or(&self.cluster.address, SocketAddr::new(self.advertise, port).to_string());
        (or(&self.cluster.name, address.clone()), address)
    }

    /// Everything wrong with it, each with advice; empty when it can be used.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let named = |name: &str| !name.is_empty() && name.len() <= NAME_MAX;
        let rules = [
            (
                self.listen.ip().is_loopback() || !self.advertise.is_loopback(),
                "registry.advertise: other machines can reach registry.listen but not this loopback address; \
                 use an address they can reach",
            ),
            (
                !self.advertise.is_unspecified(),
                "registry.advertise: 0.0.0.0 is nowhere; use an address clients can reach",
            ),
            (
                named(&self.node_name),
                "registry.node_name: use 1 to 255 bytes; clients look the node up by it",
            ),
            (named(&self.datacenter), "registry.datacenter: use 1 to 255 bytes, like \"dc1\""),
            (self.in_flight_max > 0, "registry.in_flight_max: use 1 or more; 0 sheds every request"),
            (self.watchers_max > 0, "registry.watchers_max: use 1 or more; with 0 nobody hears of changes"),
            (self.instances_max > 0, "registry.instances_max: use 1 or more; with 0 nothing can register"),
            (
                (1..=KV_VALUE_MAX).contains(&self.kv_value_max),
                "registry.kv_value_max: use 1B to 512KiB; longer values belong into another store",
            ),
            (
                self.kv_total_max >= self.kv_value_max,
                "registry.kv_total_max: use at least registry.kv_value_max, or the largest value never fits",
            ),
            (
                self.cluster.heartbeat >= Duration::from_millis(5)
                    && self.cluster.election >= self.cluster.heartbeat * 3,
                "registry.cluster.election: use three times registry.cluster.heartbeat (of 5ms or more) or longer; \
                 with less, one late heartbeat costs a leader",
            ),
            (
                self.cluster.log_max >= 64 << 10,
                "registry.cluster.log_max: use 64KiB or more; the state would be written again and again",
            ),
            (
                self.cluster.votes || !self.cluster.join.is_empty(),
                "registry.cluster.votes: use true, or name in registry.cluster.join whom to follow",
            ),
            (
                self.backup.every >= Duration::from_secs(1),
                "registry.backup.every: use 1s or more; \"1h\" loses at most an hour's changes",
            ),
        ];
        rules.into_iter().filter(|(ok, _)| !ok).map(|(_, advice)| advice.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_can_be_used() {
        assert_eq!(Config::default().check(), Vec::<String>::new());
    }

    #[test]
    fn every_problem_is_told_at_once() {
        let bad = Config {
            listen: "0.0.0.0:8500".parse().unwrap(),
            node_name: String::new(),
            datacenter: "x".repeat(256),
            in_flight_max: 0,
            watchers_max: 0,
            instances_max: 0,
            kv_value_max: 1 << 20,
            kv_total_max: 1,
            cluster: Cluster { votes: false, heartbeat: Duration::ZERO, log_max: 0, ..Cluster::default() },
            backup: Backup { every: Duration::ZERO, ..Backup::default() },
            ..Config::default()
        };
        let problems = bad.check();
        assert_eq!(problems.len(), 12, "{problems:#?}");
        assert!(problems.iter().all(|p| p.starts_with("registry.") && p.contains("use ")), "{problems:#?}");
    }
}

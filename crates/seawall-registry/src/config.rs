//! The `[registry]` section.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use seawall_consensus::Timing;
use seawall_net::resolve::{is_host_and_port, is_host_name, with_port};
use seawall_net::systems::REGISTRY;
use seawall_policy::{duration, size};
use serde::{Deserialize, Serialize};

/// Maximum length of a node or datacenter name, in bytes.
const NAME_MAX: usize = 255;
/// Consul's limit on a value.
const KV_VALUE_MAX: u64 = 512 << 10;

/// The registry's addresses, names and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// How the nodes replicate.
    pub mode: crate::gossip::Mode,
    /// Applies in gossip mode.
    pub gossip: crate::gossip::Config,
    /// HTTP API address; Consul's port by default.
    pub listen: SocketAddr,
    /// The address given to clients for services registered without one: a host name or an IP address.
    /// Empty means the address at which other machines reach `listen`.
    pub advertise: String,
    /// This server's node name in the catalog. Empty means the name that it already has, or else its member name.
    pub node_name: String,
    /// The name of this datacenter.
    pub datacenter: String,
    /// Requests in flight before new ones are shed; blocking queries do not count.
    pub in_flight_max: usize,
    /// Maximum concurrent blocking queries. Beyond 10,000 per node, add nodes.
    pub watchers_max: usize,
    /// Maximum service instances. The default of 100,000 covers a very large cluster.
    pub instances_max: usize,
    /// Maximum size of one value, at most Consul's 512KiB.
    #[serde(with = "size")]
    pub kv_value_max: u64,
    /// Maximum total size of keys and values, plus 128 bytes per key. All are held in memory.
    #[serde(with = "size")]
    pub kv_total_max: u64,
    /// The DNS interface.
    pub dns: crate::dns::DnsConfig,
    /// Active health checks.
    pub checks: crate::checks::ChecksConfig,
    /// Raft cluster settings.
    pub cluster: ClusterConfig,
    /// The other datacenters.
    pub federation: crate::federation::FederationConfig,
    /// Scheduled backups, written by the leader.
    pub backup: BackupConfig,
    /// What happens when many heartbeats stop together.
    pub self_preservation: crate::preservation::Config,
}

/// Schedule and location of backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupConfig {
    /// Backup directory; empty disables backups. Prefer shared storage that survives the loss of any node.
    pub dir: PathBuf,
    /// Interval between backups; one to six hours is typical.
    #[serde(with = "duration")]
    pub every: Duration,
    /// Retention; 7 to 30 days is typical. The newest backup is always kept.
    #[serde(with = "duration")]
    pub keep: Duration,
}

impl Default for BackupConfig {
    fn default() -> BackupConfig {
        let hour = Duration::from_secs(3600);
        BackupConfig { dir: PathBuf::new(), every: hour, keep: 7 * 24 * hour }
    }
}

/// Raft membership, transport and timing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// Address for Raft peer traffic; Consul's server port by default.
    pub listen: SocketAddr,
    /// Nodes as `host:port`, with or without this one. They bootstrap a cluster together, or this node joins their existing one.
    pub join: Vec<String>,
    /// `host:port` advertised to peers; empty means `registry.advertise` or else `up.advertise`, with the port of
    /// `listen`.
    pub address: String,
    /// This node's member name; empty means `up.advertise`, or else its address.
    pub name: String,
    /// Whether this node is a voter. A learner only replicates: for read capacity, a remote site or an extra
    /// copy.
    pub votes: bool,
    /// File with a shared secret of at least 16 bytes. Without it, peers must be on this machine.
    pub key_file: PathBuf,
    /// Log size that triggers a snapshot and compaction. Replaying 64 MiB takes a second or two.
    #[serde(with = "size")]
    pub log_max: u64,
    /// The leader's heartbeat interval.
    #[serde(with = "duration")]
    pub heartbeat: Duration,
    /// Election timeout. Each node waits a random time between this and twice this (Raft recommends 150 to
    /// 300 ms).
    #[serde(with = "duration")]
    pub election: Duration,
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        let Timing { heartbeat, election } = Timing::default();
        ClusterConfig {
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
            mode: Default::default(),
            gossip: Default::default(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, REGISTRY.port)),
            advertise: String::new(),
            node_name: String::new(),
            datacenter: "dc1".into(),
            in_flight_max: 1024,
            watchers_max: 10_000,
            instances_max: 100_000,
            kv_value_max: KV_VALUE_MAX,
            kv_total_max: 256 << 20,
            dns: Default::default(),
            checks: crate::checks::ChecksConfig::default(),
            cluster: ClusterConfig::default(),
            federation: Default::default(),
            backup: BackupConfig::default(),
            self_preservation: crate::preservation::Config::default(),
        }
    }
}

impl Config {
    /// Fills in the Raft address and the member name from `up.advertise`. A host name stays a name, so that peers
    /// resolve it again.
    #[must_use]
    pub fn on_host(mut self, host: &str) -> Config {
        let ClusterConfig { listen, address, name, .. } = &mut self.cluster;
        // Nodes that share a machine would share the name too.
        if host.is_empty() || listen.ip().is_loopback() {
            return self;
        }
        if address.is_empty() && self.advertise.is_empty() && listen.port() != 0 {
            *address = with_port(host, listen.port());
        }
        if name.is_empty() {
            host.clone_into(name);
        }
        self
    }

    /// The host to publish for a port that other machines reach at `addr`.
    pub(crate) fn advertised_host(&self, addr: SocketAddr) -> String {
        match addr.ip() {
            _ if !self.advertise.is_empty() => self.advertise.clone(),
            ip if ip.is_unspecified() => Ipv4Addr::LOCALHOST.to_string(),
            ip => ip.to_string(),
        }
    }

    /// This node's member name and advertised peer address, given where other machines reach its peer port.
    pub(crate) fn member_identity(&self, addr: SocketAddr) -> (String, String) {
        let or_default =
            |text: &str, default: String| if text.is_empty() { default } else { text.to_owned() };
        let address = or_default(&self.cluster.address, with_port(&self.advertised_host(addr), addr.port()));
        (or_default(&self.cluster.name, address.clone()), address)
    }

    /// Validates the section. Returns every problem with its fix; empty if valid.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let is_valid_name = |name: &str| !name.is_empty() && name.len() <= NAME_MAX;
        let (advertise, ClusterConfig { join, address, .. }) =
            (self.advertise.parse::<IpAddr>().ok(), &self.cluster);
        let rules = [
            (
                (1..=1_000_000).contains(&self.checks.in_flight_max),
                "registry.checks.in_flight_max: use 1 to 1000000",
            ),
            (
                self.advertise.is_empty() || advertise.is_some() || is_host_name(&self.advertise),
                "registry.advertise: use a host name or an IP address, without a port",
            ),
            (
                join.iter().all(|address| is_host_and_port(address)),
                "registry.cluster.join: use \"HOST:PORT\" for each node, such as \"host-1:8300\"",
            ),
            (
                address.is_empty() || is_host_and_port(address),
                "registry.cluster.address: use \"HOST:PORT\", such as \"host-1:8300\"",
            ),
            (
                self.listen.ip().is_loopback() || !advertise.is_some_and(|ip| ip.is_loopback()),
                "registry.advertise: other machines can reach registry.listen but not this loopback address; \
                 use an address they can reach",
            ),
            (
                !advertise.is_some_and(|ip| ip.is_unspecified()),
                "registry.advertise: 0.0.0.0 is not routable; use an address clients can reach",
            ),
            (
                self.node_name.len() <= NAME_MAX,
                "registry.node_name: use at most 255 bytes; clients look the node up by it",
            ),
            (is_valid_name(&self.datacenter), "registry.datacenter: use 1 to 255 bytes, like \"dc1\""),
            self.gossip.rule(),
            (self.in_flight_max > 0, "registry.in_flight_max: use 1 or more; 0 sheds every request"),
            (self.watchers_max > 0, "registry.watchers_max: use 1 or more; 0 rejects every blocking query"),
            (self.instances_max > 0, "registry.instances_max: use 1 or more; with 0 nothing can register"),
            (
                (1..=KV_VALUE_MAX).contains(&self.kv_value_max),
                "registry.kv_value_max: use 1B to 512KiB; keep larger values in another store",
            ),
            (
                self.kv_total_max >= self.kv_value_max,
                "registry.kv_total_max: use at least registry.kv_value_max, or the largest value never fits",
            ),
            (
                self.cluster.heartbeat >= Duration::from_millis(5)
                    && self.cluster.election >= self.cluster.heartbeat * 3,
                "registry.cluster.election: use at least three times registry.cluster.heartbeat \
                     (itself 5ms or more); otherwise one late heartbeat triggers an election",
            ),
            (
                self.cluster.log_max >= 64 << 10,
                "registry.cluster.log_max: use 64KiB or more; a smaller log causes constant snapshots",
            ),
            (
                self.cluster.votes || !self.cluster.join.is_empty(),
                "registry.cluster.votes: use true, or list the nodes to follow in registry.cluster.join",
            ),
            (
                self.backup.every >= Duration::from_secs(1),
                "registry.backup.every: use 1s or more; \"1h\" loses at most an hour's changes",
            ),
        ];
        let rules = rules.into_iter().chain(self.self_preservation.rules());
        rules
            .into_iter()
            .filter(|(ok, _)| !ok)
            .map(|(_, message)| message.to_owned())
            .chain(self.dns.check())
            .chain(crate::gossip::unused_keys(self))
            .chain(self.federation.check(&self.datacenter))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::default().check(), Vec::<String>::new());
    }

    #[test]
    fn check_reports_all_problems_at_once() {
        let bad = Config {
            mode: Default::default(),
            gossip: Default::default(),
            listen: "0.0.0.0:8500".parse().unwrap(),
            advertise: "127.0.0.1".into(),
            node_name: "x".repeat(256),
            datacenter: "x".repeat(256),
            in_flight_max: 0,
            watchers_max: 0,
            instances_max: 0,
            kv_value_max: 1 << 20,
            kv_total_max: 1,
            dns: Default::default(),
            checks: Default::default(),
            cluster: ClusterConfig {
                votes: false,
                address: "no-port".into(),
                heartbeat: Duration::ZERO,
                log_max: 0,
                ..ClusterConfig::default()
            },
            federation: Default::default(),
            backup: BackupConfig { every: Duration::ZERO, ..BackupConfig::default() },
            self_preservation: crate::preservation::Config::default(),
        };
        let problems = bad.check();
        assert_eq!(problems.len(), 13, "{problems:#?}");
        assert!(problems.iter().all(|p| p.starts_with("registry.") && p.contains("use ")), "{problems:#?}");
    }
}

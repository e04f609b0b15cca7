//! The `[balancer.anycast]` section.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::duration;
use serde::{Deserialize, Serialize};

use super::Network;

/// Addresses that this node announces by BGP while it is healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Anycast {
    /// They are added to the loopback interface.
    pub addresses: Vec<IpAddr>,
    /// What is announced. Empty means a host route for each address.
    pub prefixes: Vec<Network>,
    /// This node's autonomous system.
    pub asn: u32,
    /// As `"64500:100"`.
    pub communities: Vec<String>,
    /// The node is healthy while each of these has a backend that is up. Empty means while any pool has.
    pub pools: Vec<String>,
    pub when_unhealthy: WhenUnhealthy,
    /// How long a node that was unhealthy must be healthy before it announces again. Doubles if it flaps.
    #[serde(with = "duration")]
    pub hold_down: Duration,
    /// How long a stopping node still accepts connections after the withdrawal.
    #[serde(with = "duration")]
    pub withdraw_delay: Duration,
    /// How long the announcement outlasts a process that was killed or frozen.
    #[serde(with = "duration")]
    pub lease: Duration,
    /// BGP's hold time, which detects a silent peer if BFD does not.
    #[serde(with = "duration")]
    pub hold_time: Duration,
    #[serde(with = "duration")]
    pub bfd_interval: Duration,
    pub bfd_multiplier: u8,
    /// The file that Seawall writes and `bird.conf` includes.
    pub bird_config: PathBuf,
    pub bird_socket: PathBuf,
    pub neighbor: Vec<Neighbor>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhenUnhealthy {
    /// Announce a worse route, which routers use only if no node is healthy.
    LastResort,
    Withdraw,
}

/// A router. Its session carries the prefixes of its own address family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Neighbor {
    pub address: IpAddr,
    pub asn: u32,
    /// The most hops to the router. Unset means that it is on a connected network.
    pub multihop: Option<u8>,
    /// This node's address for the session. Multihop BFD needs it.
    pub source: Option<IpAddr>,
    /// True unless set.
    pub bfd: Option<bool>,
    /// The TCP MD5 password.
    pub password_file: Option<PathBuf>,
}

impl Neighbor {
    pub(crate) fn has_bfd(&self) -> bool {
        self.bfd.unwrap_or(true)
    }
}

impl Default for Anycast {
    fn default() -> Anycast {
        Anycast {
            addresses: Vec::new(),
            prefixes: Vec::new(),
            asn: 0,
            communities: Vec::new(),
            pools: Vec::new(),
            when_unhealthy: WhenUnhealthy::LastResort,
            hold_down: Duration::from_secs(5),
            withdraw_delay: Duration::from_secs(2),
            lease: Duration::from_secs(3),
            hold_time: Duration::from_secs(9),
            bfd_interval: Duration::from_millis(100),
            bfd_multiplier: 3,
            bird_config: "/etc/bird/seawall/anycast.conf".into(),
            bird_socket: "/run/bird/bird.ctl".into(),
            neighbor: Vec::new(),
        }
    }
}

/// Whether a router can send packets to `ip` without naming an interface.
pub(super) fn is_routable(ip: IpAddr) -> bool {
    let is_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !(is_local || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
}

pub(crate) fn parse_community(text: &str) -> Option<(u16, u16)> {
    let (asn, value) = text.split_once(':')?;
    Some((asn.parse().ok()?, value.parse().ok()?))
}

impl Anycast {
    /// The announced prefixes, sorted and each once.
    pub(crate) fn routes(&self) -> Vec<(IpAddr, u32)> {
        let mut routes: Vec<_> = match &self.prefixes[..] {
            [] => self.addresses.iter().map(|ip| (*ip, if ip.is_ipv4() { 32 } else { 128 })).collect(),
            prefixes => prefixes.iter().map(Network::parts).collect(),
        };
        routes.sort_unstable();
        routes.dedup();
        routes
    }
}

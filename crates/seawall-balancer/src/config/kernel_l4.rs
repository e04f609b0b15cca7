//! The `[[balancer.kernel_l4]]` sections.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::AccessRules;
use super::anycast::is_routable;

/// An address and port whose packets the kernel forwards to a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KernelL4 {
    pub listen: SocketAddr,
    #[serde(default)]
    pub protocol: Transport,
    pub mode: Forwarding,
    pub pool: String,
    /// Which clients may connect.
    #[serde(default, skip_serializing_if = "AccessRules::is_empty")]
    pub access: AccessRules,
    /// For NAT: whether backends see this node's address in place of the client's. True unless set.
    pub snat: Option<bool>,
    /// For direct server return: where packets arrive.
    pub interface: Option<String>,
    /// For direct server return: where the backends are. Unset means `interface`.
    pub backend_interface: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    #[default]
    Tcp,
    Udp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Forwarding {
    Nat,
    /// Direct server return.
    Dsr,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Transport::Tcp { "tcp" } else { "udp" })
    }
}

/// As `203.0.113.10:443/tcp`, which is unique.
impl fmt::Display for KernelL4 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.listen, self.protocol)
    }
}

impl KernelL4 {
    /// Whether the kernel can forward this service's packets to `backend`.
    pub(crate) fn can_reach(&self, backend: SocketAddr) -> bool {
        backend.is_ipv4() == self.listen.is_ipv4()
            && is_routable(backend.ip())
            && backend.ip() != self.listen.ip()
    }
}

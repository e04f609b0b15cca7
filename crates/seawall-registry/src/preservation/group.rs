//! Failure groups: sets of leases that one fault can silence together.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::machine::{Node, Service};

/// The `Meta` keys that name a zone, in order of preference.
const ZONE_KEYS: [&str; 2] = ["zone", "rack"];

/// Ordered from wide to narrow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Every lease.
    Global,
    /// A named zone, or else a subnet.
    Zone,
    Node,
    Service,
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Global, Kind::Zone, Kind::Node, Kind::Service];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Global => "global",
            Kind::Zone => "zone",
            Kind::Node => "node",
            Kind::Service => "service",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Group {
    pub kind: Kind,
    /// Empty for the global group.
    pub name: String,
}

impl Group {
    #[must_use]
    pub fn new(kind: Kind, name: &str) -> Group {
        Group { kind, name: name.to_owned() }
    }

    /// The groups of an instance, or of a node's own check, apart from the global one.
    #[must_use]
    pub fn all_of(node: &Node, service: Option<&Service>) -> Vec<Group> {
        let metas = service.map(|service| &service.meta).into_iter().chain([&node.meta]);
        let named = metas.flat_map(|meta| ZONE_KEYS.iter().filter_map(|key| meta.get(*key))).next();
        let zone = named.cloned().or_else(|| subnet(address(node, service)));
        let zone = zone.map(|name| Group { kind: Kind::Zone, name });
        let service = service.map(|service| Group::new(Kind::Service, &service.name));
        [zone, Some(Group::new(Kind::Node, &node.name)), service].into_iter().flatten().collect()
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Global => f.write_str("global"),
            kind => write!(f, "{}:{}", kind.as_str(), self.name),
        }
    }
}

/// The host at which clients reach an instance.
pub(crate) fn address<'a>(node: &'a Node, service: Option<&'a Service>) -> &'a str {
    service.map(|service| &service.address).filter(|address| !address.is_empty()).unwrap_or(&node.address)
}

/// The /24 or /64 of an IP address; `None` for a host name.
fn subnet(address: &str) -> Option<String> {
    Some(match address.parse().ok()? {
        IpAddr::V4(ip) => format!("{}/24", std::net::Ipv4Addr::from_bits(ip.to_bits() >> 8 << 8)),
        IpAddr::V6(ip) => format!("{}/64", std::net::Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
    })
}

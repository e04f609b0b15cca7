//! `[balancer.geodns]`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::access::Network;
use seawall_policy::duration;
use serde::{Deserialize, Serialize};

use crate::config::Timeout;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GeoDns {
    /// Each address serves UDP and TCP.
    pub listen: Vec<SocketAddr>,
    /// Of the answers for `geo_names`.
    #[serde(with = "duration")]
    pub ttl: Duration,
    /// An `.mmdb` file, for the regions' `countries` and `continents`.
    pub database_file: Option<PathBuf>,
    /// Whether to locate a client by the subnet that its resolver sends.
    pub client_subnet: bool,
    /// The nearest regions of a client that no region claims. Empty means all.
    pub default_regions: Vec<String>,
    pub rate_limit: RateLimit,
    pub region: Vec<Region>,
    pub zone: Vec<Zone>,
}

/// Response rate limiting, for UDP.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RateLimit {
    /// Equal responses to one /24 or /56; 0 means no limit.
    pub responses_per_second: u32,
    /// One in this many responses over the limit is sent truncated instead of being dropped; 0 means none.
    pub slip: u32,
    pub exempt: Vec<Network>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Region {
    pub name: String,
    /// The pool whose health checks decide whether the region is up.
    pub pool: String,
    /// The healthy backends that it needs to be up.
    pub backends_min: usize,
    /// What clients get. Empty means the addresses of the pool's backends.
    pub addresses: Vec<IpAddr>,
    pub networks: Vec<Network>,
    /// More networks, one per line.
    pub networks_file: Option<PathBuf>,
    pub countries: Vec<String>,
    pub continents: Vec<String>,
    /// Its share of the clients that are equally near to several regions.
    pub weight: u32,
    /// Where its clients go while it is down. Unless set, to the other regions in the order of the file.
    pub failover: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Zone {
    pub name: String,
    pub nameservers: Vec<String>,
    /// The contact in the SOA record. Unless set, `hostmaster@` the zone.
    pub email: Option<String>,
    /// The names that resolve to the nearest region.
    pub geo_names: Vec<String>,
    pub records: Vec<Record>,
    /// Of the static records.
    #[serde(with = "duration")]
    pub ttl: Duration,
    /// How long resolvers remember that a name or a record does not exist.
    #[serde(with = "duration")]
    pub negative_ttl: Duration,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub value: String,
    pub ttl: Option<Timeout>,
}

impl Default for GeoDns {
    fn default() -> GeoDns {
        GeoDns {
            listen: Vec::new(),
            ttl: Duration::from_secs(30),
            database_file: None,
            client_subnet: true,
            default_regions: Vec::new(),
            rate_limit: RateLimit::default(),
            region: Vec::new(),
            zone: Vec::new(),
        }
    }
}

impl Default for RateLimit {
    /// NSD's rate and slip.
    fn default() -> RateLimit {
        let loopback = ["127.0.0.0/8", "::1"].into_iter().flat_map(|text| Network::try_from(text.to_owned()));
        RateLimit { responses_per_second: 200, slip: 2, exempt: loopback.collect() }
    }
}

impl Default for Region {
    fn default() -> Region {
        Region {
            name: String::new(),
            pool: String::new(),
            backends_min: 1,
            addresses: Vec::new(),
            networks: Vec::new(),
            networks_file: None,
            countries: Vec::new(),
            continents: Vec::new(),
            weight: 1,
            failover: None,
        }
    }
}

impl Default for Zone {
    fn default() -> Zone {
        Zone {
            name: String::new(),
            nameservers: Vec::new(),
            email: None,
            geo_names: Vec::new(),
            records: Vec::new(),
            ttl: Duration::from_secs(3600),
            negative_ttl: Duration::from_secs(60),
        }
    }
}

impl GeoDns {
    /// Each address with its key.
    pub fn addresses(&self) -> impl Iterator<Item = (String, SocketAddr)> {
        self.listen.iter().enumerate().map(|(i, addr)| (format!("balancer.geodns.listen[{i}]"), *addr))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.region.iter().flat_map(|region| &region.networks_file).chain(&self.database_file)
    }

    /// The problems of the zones, each starting with its key.
    pub(crate) fn check_zones(&self) -> Vec<String> {
        super::Zones::build(self).err().unwrap_or_default()
    }

    pub(crate) fn position(&self, region: &str) -> Option<usize> {
        self.region.iter().position(|other| other.name == region)
    }

    pub(super) fn has_same_locations(&self, other: &GeoDns) -> bool {
        let is_same = |(a, b): (&Region, &Region)| {
            (&a.name, &a.networks, &a.networks_file, &a.countries, &a.continents)
                == (&b.name, &b.networks, &b.networks_file, &b.countries, &b.continents)
        };
        (&self.database_file, &self.default_regions, self.region.len())
            == (&other.database_file, &other.default_regions, other.region.len())
            && self.region.iter().zip(&other.region).all(is_same)
    }
}

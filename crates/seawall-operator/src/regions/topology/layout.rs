//! The databases, Patroni clusters, registries and name servers of a topology.

use seawall_net::resolve::with_port;

use super::{
    BALANCER_ADMIN_PORT, GLOBAL_REGISTRY_PORT, OnLag, PATRONI_NAMESPACE, REGISTRY_PORT, Region, Replication,
    Topology,
};

const FIRST_PORT: u16 = 5432;
const FIRST_API_PORT: u16 = 8008;
/// With fewer, the loss of one site leaves no majority.
const GLOBAL_SITES_MIN: usize = 3;
const NAME_SERVERS_PER_REGION: usize = 2;

/// A primary and its copies in every region. Each database host runs one server of each database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Database {
    /// That of the region that is its home at first.
    pub name: String,
    /// Its weight when shards are placed; not 0.
    pub share: u32,
    pub port: u16,
    /// Of Patroni's REST API.
    pub api_port: u16,
    /// The home cluster, then a standby cluster for each region outside it.
    pub clusters: Vec<Cluster>,
}

/// One Patroni cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// `DATABASE_REGION`, with the first of `regions`.
    pub scope: String,
    /// Only a home cluster has several: the home region, then the synchronous ones.
    pub regions: Vec<String>,
    /// In the order of `regions`.
    pub members: Vec<Member>,
    pub dcs: Dcs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Also its name in Patroni.
    pub host: String,
    pub region: String,
}

/// The registry that holds a Patroni cluster's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dcs {
    Global,
    Region(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GlobalMember {
    pub host: String,
    /// `None` for the witness.
    pub region: Option<String>,
    pub votes: bool,
}

/// A host whose balancer serves GeoDNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameServer {
    pub host: String,
    pub region: String,
    /// `HOST:PORT` of the balancer's admin API.
    pub admin: String,
}

impl Topology {
    /// The regions and the witness.
    pub fn sites(&self) -> usize {
        self.regions.len() + usize::from(self.witness.is_some())
    }

    pub fn has_global_registry(&self) -> bool {
        self.sites() >= GLOBAL_SITES_MIN
    }

    /// Every database host and the witness, or none without a global registry. Each site has one vote.
    pub fn global_members(&self) -> Vec<GlobalMember> {
        let mut members = Vec::new();
        if self.has_global_registry() {
            for Region { name, databases, .. } in &self.regions {
                for (index, host) in databases.iter().enumerate() {
                    members.push(GlobalMember {
                        host: host.clone(),
                        region: Some(name.clone()),
                        votes: index == 0,
                    });
                }
            }
            if let Some(witness) = &self.witness {
                members.push(GlobalMember { host: witness.host.clone(), region: None, votes: true });
            }
        }
        members
    }

    /// `HOST:PORT` of the HTTP API of each of a registry's servers.
    pub fn registry_addresses(&self, dcs: &Dcs) -> Vec<String> {
        match dcs {
            Dcs::Global => self
                .global_members()
                .iter()
                .map(|member| with_port(&member.host, GLOBAL_REGISTRY_PORT))
                .collect(),
            Dcs::Region(name) => {
                let hosts = self.region(name).into_iter().flat_map(|region| &region.hosts);
                hosts.map(|host| with_port(host, REGISTRY_PORT)).collect()
            }
        }
    }

    /// The first two hosts of each region.
    pub fn name_servers(&self) -> Vec<NameServer> {
        let mut servers = Vec::new();
        for region in &self.regions {
            servers.extend(region.hosts.iter().take(NAME_SERVERS_PER_REGION).map(|host| NameServer {
                host: host.clone(),
                region: region.name.clone(),
                admin: with_port(host, BALANCER_ADMIN_PORT),
            }));
        }
        servers
    }

    /// One for each region with a share, in the file's order. By default the first region has 1 and the others 0.
    pub fn databases(&self) -> Vec<Database> {
        let shares = self.regions.iter().enumerate().map(|(index, region)| (region, region.share_at(index)));
        let database = |((home, share), offset): ((&Region, u32), u16)| Database {
            name: home.name.clone(),
            share,
            port: FIRST_PORT + offset,
            api_port: FIRST_API_PORT + offset,
            clusters: self.clusters(home),
        };
        shares.filter(|(_, share)| *share > 0).zip(0..).map(database).collect()
    }

    /// The regions that `lag_max` applies to. A follower's lag must not hold writes: it is never promoted.
    pub fn watched_regions(&self) -> Vec<String> {
        let databases = self.databases();
        let is_watched = |region: &&Region| {
            region.replication == Replication::Asynchronous
                && databases.iter().any(|database| database.name != region.name)
                && !(region.follower_only && self.on_lag == OnLag::Hold)
        };
        self.regions.iter().filter(is_watched).map(|region| region.name.clone()).collect()
    }

    fn clusters(&self, home: &Region) -> Vec<Cluster> {
        let others = self.regions.iter().filter(|region| region.name != home.name);
        let (synchronous, asynchronous): (Vec<_>, Vec<_>) =
            others.partition(|region| region.replication == Replication::Synchronous);
        let cluster = |first: &Region, rest: &[&Region]| {
            let regions = [&[first][..], rest].concat();
            let mut members = Vec::new();
            for Region { name, databases, .. } in &regions {
                members
                    .extend(databases.iter().map(|host| Member { host: host.clone(), region: name.clone() }));
            }
            Cluster {
                scope: format!("{}_{}", home.name, first.name),
                regions: regions.iter().map(|region| region.name.clone()).collect(),
                members,
                dcs: if self.has_global_registry() { Dcs::Global } else { Dcs::Region(first.name.clone()) },
            }
        };
        let mut clusters = vec![cluster(home, &synchronous)];
        clusters.extend(asynchronous.into_iter().map(|region| cluster(region, &[])));
        clusters
    }
}

impl Region {
    pub(super) fn share_at(&self, index: usize) -> u32 {
        self.share.unwrap_or(u32::from(index == 0))
    }
}

impl Database {
    /// The cluster in which a region's servers are.
    pub fn cluster_of(&self, region: &str) -> Option<&Cluster> {
        self.clusters.iter().find(|cluster| cluster.regions.iter().any(|own| own == region))
    }
}

impl Cluster {
    /// One of Patroni's keys, such as `config` or `leader`.
    pub fn key(&self, name: &str) -> String {
        format!("{PATRONI_NAMESPACE}/{}/{name}", self.scope)
    }

    /// The value of `standby_cluster.host` with which another cluster follows this one.
    pub fn host_list(&self) -> String {
        self.members.iter().map(|member| member.host.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Patroni's `synchronous_node_count`; 0 for a single server. Across regions it is one more than the standbys
    /// that any region has beside a primary, so one of the synchronous standbys is remote.
    pub fn synchronous_node_count(&self) -> usize {
        if self.regions.len() > 1 { self.largest_region() } else { usize::from(self.members.len() > 1) }
    }

    /// Patroni's `synchronous_mode_strict`: whether a primary and a standby remain after the loss that it is built for.
    pub fn is_strict(&self) -> bool {
        let lost = if self.regions.len() > 1 { self.largest_region() } else { 1 };
        self.members.len() >= lost + 2
    }

    fn largest_region(&self) -> usize {
        let size = |region: &String| self.members.iter().filter(|member| member.region == *region).count();
        self.regions.iter().map(size).max().unwrap_or(0)
    }
}

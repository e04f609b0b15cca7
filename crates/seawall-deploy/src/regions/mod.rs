//! A cluster of several regions, from `regions.toml`.

pub mod geodns;
mod global;
mod patroni;
mod warnings;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use seawall_net::access::Network;
use seawall_net::systems::SHARDED;
use seawall_operator::regions::topology::{self, Dcs, OnLag, Region, Topology};
use toml::{Table, Value};

pub use self::global::DIRECTORY as GLOBAL_DIRECTORY;
pub use self::patroni::{standby_settings, synchronous_settings, write_lists};
pub use self::warnings::warnings;
use crate::database::Databases;
use crate::directory::{self, Manifest};
use crate::error::Error;
use crate::new_cluster::NewCluster;
use crate::{host, names};

pub const FEDERATION_TOKEN: &str = "federation.token";
/// Each system starts with as many shards as the shares need, and every shard costs each process memory and polling.
const SHARDS_MAX: u32 = 64;

pub fn read(file: &Path, domain: &str) -> Result<Topology, Error> {
    let text = directory::read(file)?;
    let located = |problems: Vec<String>| {
        Error::Config(problems.iter().map(|text| format!("{}: {text}", file.display())).collect())
    };
    let topology = Topology::parse(&text).map_err(located)?;
    let problems = problems(&topology, domain);
    if problems.is_empty() { Ok(topology) } else { Err(located(problems)) }
}

/// Reads a file that holds one `[[region]]` and nothing else.
pub fn read_one(file: &Path) -> Result<Region, Error> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File {
        region: Vec<Region>,
    }

    let invalid = |problem: &str| Error::Config(vec![format!("{}: {problem}", file.display())]);
    // The error's own display quotes the line, which may hold a password.
    let parsed: File = toml::from_str(&directory::read(file)?).map_err(|error| invalid(error.message()))?;
    let [region] = <[Region; 1]>::try_from(parsed.region).map_err(|_| invalid("list only the new region"))?;
    Ok(region)
}

/// Validates a topology that a command has changed.
pub fn check(topology: &mut Topology, domain: &str) -> Result<(), Error> {
    let problems = topology.validate().err().unwrap_or_else(|| problems(topology, domain));
    if problems.is_empty() { Ok(()) } else { Err(Error::Usage(problems.join("; "))) }
}

/// What this command requires beyond a valid topology.
fn problems(topology: &Topology, domain: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let shards: u32 = shares(topology).iter().sum();
    if shards > SHARDS_MAX {
        problems
            .push(format!("share: these ratios need {shards} shards; round them to at most {SHARDS_MAX}"));
    }
    let (hosts, databases) = all_hosts(topology);
    let witness = topology.witness.iter().map(|witness| &witness.host);
    for host in BTreeSet::from_iter(hosts.iter().chain(&databases).chain(witness)) {
        let mut public = names::PUBLIC.iter().map(|system| format!("{system}.{domain}"));
        if let Some(zone) = public.find(|zone| format!(".{host}").ends_with(&format!(".{zone}"))) {
            problems
                .push(format!("{host}: GeoDNS answers for {zone} and all names below it; rename the host"));
        }
    }
    for region in &topology.regions {
        let mut refuse = |text: String| problems.push(format!("region {:?}: {text}", region.name));
        for host in &region.hosts {
            if [GLOBAL_DIRECTORY, crate::patroni::DIRECTORY].contains(&host.as_str()) {
                refuse(format!("hosts: the directory {host} has another use; use the host's full name"));
            }
        }
        for error in region.networks.iter().filter_map(|text| Network::try_from(text.clone()).err()) {
            refuse(format!("networks: {error}"));
        }
        if let Err(error) = add_redis(&mut Databases::default(), region) {
            refuse(format!("redis: {error}"));
        }
    }
    problems
}

/// Seawall's hosts, and the database hosts.
pub fn all_hosts(topology: &Topology) -> (Vec<String>, Vec<String>) {
    let regions = || topology.regions.iter();
    (regions().flat_map(|r| r.hosts.clone()).collect(), regions().flat_map(|r| r.databases.clone()).collect())
}

/// Writes everything below the cluster's root but Prometheus's file.
pub(crate) fn write(
    cluster: &mut NewCluster<'_>,
    topology: &Topology,
    databases: &mut Databases,
) -> Result<(), Error> {
    let domain = &cluster.manifest.domain;
    let patroni_tokens = patroni::write(cluster, topology, databases)?;
    let (secret, token) = host::new_token("federation", &["registry:read"])?;
    cluster.tokens += &(patroni_tokens + &token.to_line());
    databases.files.insert(FEDERATION_TOKEN.into(), (secret + "\n").into());
    write_copies(cluster.root, topology, cluster.manifest)?;
    global::write(cluster, topology)?;

    for region in &topology.regions {
        let mut own = databases.clone();
        add_redis(&mut own, region).map_err(Error::Internal)?;
        own.keys.extend(keys(topology, region));
        cluster.write_hosts(&region.hosts, &own, &|table, host| {
            if geodns::is_name_server(topology, host) { geodns::add(table, topology, domain) } else { Ok(()) }
        })?;
    }
    Ok(())
}

/// Writes the topology for the operator's directory and for each host, and the records that follow from it.
pub fn write_copies(root: &Path, topology: &Topology, manifest: &Manifest) -> Result<(), Error> {
    let text = toml::to_string(topology).map_err(Error::internal)?;
    let text = format!(
        "# The hosts' files were generated from these values, and do not follow a change here.\n{text}"
    );
    for dir in manifest.hosts.iter().map(|host| root.join(host)).chain([root.to_owned()]) {
        directory::write(&dir.join(topology::FILE), &text)?;
    }
    directory::write_public(&root.join(geodns::DELEGATION), geodns::delegation(topology, &manifest.domain))
}

/// Links and chat share the region's server.
pub fn add_redis(databases: &mut Databases, region: &Region) -> Result<(), String> {
    let Some(url) = &region.redis else { return Ok(()) };
    databases.add_redis(url, None)?;
    for (from, to) in
        [("links.redis.url", "chat.redis.url"), ("links.redis.password_file", "chat.redis.password_file")]
    {
        let value = databases.keys.iter().find(|(key, _)| *key == from).map(|(_, value)| value.clone());
        databases.keys.extend(value.map(|value| (to, value)));
    }
    Ok(())
}

/// The databases' shares in lowest terms.
fn shares(topology: &Topology) -> Vec<u32> {
    let shares: Vec<u32> = topology.databases().iter().map(|database| database.share).collect();
    let smallest = shares.iter().copied().min().unwrap_or(1);
    let divisor =
        (1..=smallest).rev().find(|n| shares.iter().all(|share| share.is_multiple_of(*n))).unwrap_or(1);
    shares.iter().map(|share| share / divisor).collect()
}

static SHARDS_KEYS: LazyLock<Vec<String>> =
    LazyLock::new(|| SHARDED.iter().map(|system| format!("{}.shards", system.name)).collect());

static FOLLOWER_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let with_owners = SHARDED.iter().filter(|system| system.has_owners);
    with_owners.map(|system| format!("{}.follower_only", system.name)).collect()
});

/// What the hosts of `region` add to the configuration of a cluster without regions.
pub fn keys(topology: &Topology, region: &Region) -> Vec<(&'static str, Value)> {
    let by_region = |value: &dyn Fn(&Region) -> Vec<String>| -> Value {
        topology
            .regions
            .iter()
            .map(|region| (region.name.clone(), value(region).into()))
            .collect::<Table>()
            .into()
    };
    let homes: Vec<String> = topology.databases().into_iter().map(|database| database.name).collect();
    let (name, shares) = (region.name.as_str(), shares(topology));
    let shards: u32 = shares.iter().sum();
    let mut keys = vec![
        ("registry.datacenter", name.into()),
        ("registry.federation.token_file", FEDERATION_TOKEN.into()),
        (
            "registry.federation.datacenters",
            by_region(&|region| topology.registry_addresses(&Dcs::Region(region.name.clone()))),
        ),
        ("operator.region", name.into()),
        ("operator.regions_file", topology::FILE.into()),
        ("store.region", name.into()),
        ("store.regions", by_region(&|region| region.databases.clone())),
        ("store.lag.regions", topology.watched_regions().into()),
        ("store.lag.max", seawall_policy::duration::format(topology.lag_max).into()),
        ("store.lag.action", if topology.on_lag == OnLag::Hold { "hold" } else { "alert" }.into()),
        ("store.homes", homes.into()),
    ];
    if shares.len() > 1 {
        keys.push(("store.shares", shares.into()));
        keys.extend(SHARDS_KEYS.iter().map(|key| (key.as_str(), shards.into())));
    }
    if region.follower_only {
        keys.extend(FOLLOWER_KEYS.iter().map(|key| (key.as_str(), true.into())));
    }
    keys
}

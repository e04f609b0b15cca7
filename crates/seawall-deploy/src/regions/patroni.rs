//! The database hosts of all regions: on each, one Patroni for each database.

use std::path::Path;

use seawall_operator::regions::topology::{
    Cluster, Database, Dcs, GLOBAL_REGISTRY_PORT, LEADER_TTL, REGISTRY_PORT, Topology,
};
use serde_json::Value;

use crate::database::Databases;
use crate::error::Error;
use crate::new_cluster::NewCluster;
use crate::patroni::{MEMBERS, Patroni, Server, fill};
use crate::{directory, relay};

const FAILOVER: &str = include_str!("failover.yml");
const CLONE: &str = include_str!("clone.sh");
const CLONE_METHOD: &str = "  clone:\n    command: /bin/sh /etc/patroni/clone.sh\n";

/// Debian's units load this file. Patroni has no setting for libpq's timeouts.
const ENVIRONMENT: &str = "PGSERVICEFILE=/etc/patroni/pg_service.conf\nPGSERVICE=seawall\n";
const SERVICE: &str = "# A standby cluster tries its home's hosts in turn, and a silent one would hold it up for two minutes.\n\
    [seawall]\ntcp_user_timeout=4000\n";
/// For base backups, which take two each, and for Patroni's checks.
const SPARE_WAL_SENDERS: usize = 10;

/// Writes their directories, points `databases` at them, and returns their tokens' lines.
pub(super) fn write(
    new: &NewCluster<'_>,
    topology: &Topology,
    databases: &mut Databases,
) -> Result<String, Error> {
    let hosts = &new.manifest.patroni;
    let patroni = Patroni::new(new)?;
    let all = topology.databases();
    patroni.add_to(databases, hosts, &all.iter().map(|database| database.port).collect::<Vec<_>>())?;
    for host in hosts {
        let dir = patroni.write_host(host)?;
        directory::write(&dir.join("clone.sh"), CLONE.replace("{bin_dir}", patroni.bin_dir))?;
        directory::write(&dir.join("env.conf"), ENVIRONMENT)?;
        directory::write(&dir.join("pg_service.conf"), SERVICE)?;
        write_lists(&dir, host, topology)?;
    }
    // A standby needs as many as its primary, so all clusters get the same number.
    let parameters = format!("        max_wal_senders: {}\n", 2 * hosts.len() + SPARE_WAL_SENDERS);
    for database in &all {
        for cluster in &database.clusters {
            let (name, settings) = (&database.name, settings(database, cluster));
            for member in &cluster.members {
                patroni.write_server(&Server {
                    host: &member.host,
                    scope: &cluster.scope,
                    data_name: &format!("seawall-{name}"),
                    port: database.port,
                    api_port: database.api_port,
                    // Otherwise the first primary could be in a synchronous region.
                    bootstrap: (member.region == cluster.regions[0])
                        .then_some((settings.as_str(), parameters.as_str())),
                    postgresql_lines: CLONE_METHOD,
                    files: [&format!("{name}.yml"), &format!("backup-{name}.toml")],
                })?;
            }
        }
    }
    Ok(patroni.tokens)
}

/// Writes the members of each database for a restore, those of its home first, and the relay's registries.
///
/// All Patronis on a host use the same registry: the global one if there is one, or else their region's.
pub fn write_lists(dir: &Path, host: &str, topology: &Topology) -> Result<(), Error> {
    for database in topology.databases() {
        let members = database.clusters.iter().flat_map(|cluster| &cluster.members);
        let hosts = Vec::from_iter(members.map(|member| member.host.as_str()));
        directory::write(&dir.join(format!("{MEMBERS}-{}", database.name)), hosts.join("\n") + "\n")?;
    }

    if topology.has_global_registry() {
        let members = Vec::from_iter(topology.global_members().into_iter().map(|member| member.host));
        return relay::write_files(dir, host, &members, GLOBAL_REGISTRY_PORT);
    }
    let own = topology.regions.iter().filter(|region| region.databases.iter().any(|other| other == host));
    relay::write_files(dir, host, &Vec::from_iter(own.flat_map(|region| region.hosts.clone())), REGISTRY_PORT)
}

/// The cluster's first dynamic configuration.
fn settings(database: &Database, cluster: &Cluster) -> String {
    let mut values = vec![
        ("ttl", LEADER_TTL.as_secs().to_string()),
        ("failsafe", (cluster.dcs != Dcs::Global).to_string()),
    ];
    values.extend(synchronous_settings(cluster).map(|(key, value)| (key, value.to_string())));

    let text = fill(FAILOVER, &values);
    if *cluster == database.clusters[0] { text } else { text + &standby_settings(database) }
}

/// The part of the dynamic configuration that depends on the number of members.
pub fn synchronous_settings(cluster: &Cluster) -> [(&'static str, Value); 3] {
    let count = cluster.synchronous_node_count();
    [
        ("synchronous_mode", (count > 0).into()),
        ("synchronous_node_count", count.max(1).into()),
        ("synchronous_mode_strict", cluster.is_strict().into()),
    ]
}

/// The lines that make a cluster follow the home.
pub fn standby_settings(database: &Database) -> String {
    format!(
        "    # The leader streams from the first of these that responds. The operator changes them at a failover.\n    \
         standby_cluster:\n      host: \"{}\"\n      port: {}\n      create_replica_methods: [clone]\n",
        database.clusters[0].host_list(),
        database.port
    )
}

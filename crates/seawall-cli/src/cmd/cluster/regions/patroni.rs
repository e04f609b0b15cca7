//! The database hosts of all regions: on each, one Patroni for each database.

use seawall_net::access::Token;
use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{
    Cluster, Database, Dcs, GLOBAL_REGISTRY_PORT, LEADER_TTL, REGISTRY_PORT, Topology,
};

use crate::cmd::cluster::database::Databases;
use crate::cmd::cluster::directory;
use crate::cmd::cluster::new_cluster::NewCluster;
use crate::cmd::cluster::patroni::{ONE_REGISTRY, Patroni, Server, fill, registry_for};
use crate::exit::Failure;

const FAILOVER: &str = include_str!("failover.yml");
const CLONE: &str = include_str!("clone.sh");
const CLONE_METHOD: &str = "  clone:\n    command: /bin/sh /etc/patroni/clone.sh\n";
const OWN_REGISTRY: &str = "The member of the global registry on this host.";

/// Debian's units load this file. Patroni has no setting for libpq's timeouts.
const ENVIRONMENT: &str = "PGSERVICEFILE=/etc/patroni/pg_service.conf\nPGSERVICE=seawall\n";
const SERVICE: &str = "# A standby cluster tries its home's hosts in turn, and a silent one would hold it up for two minutes.\n\
    [seawall]\ntcp_user_timeout=4000\n";
/// For base backups, which take two each, and for Patroni's checks.
const SPARE_WAL_SENDERS: usize = 10;

/// Writes their directories, points `databases` at them, and returns their registry token.
pub(super) fn write(
    new: &NewCluster<'_>,
    topology: &Topology,
    databases: &mut Databases,
) -> Result<Token, Failure> {
    let hosts = &new.manifest.patroni;
    // A quarter more: beside its pool, each process has connections for standby reads and to measure the lag.
    let clients = new.manifest.hosts.len();
    let patroni = Patroni::new(new, clients + clients.div_ceil(4), "")?;
    let all = topology.databases();
    patroni.add_to(databases, hosts, &all.iter().map(|database| database.port).collect::<Vec<_>>())?;
    for host in hosts {
        let dir = patroni.write_host(host)?;
        directory::write(&dir.join("clone.sh"), CLONE.replace("{bin_dir}", patroni.bin_dir))?;
        directory::write(&dir.join("env.conf"), ENVIRONMENT)?;
        directory::write(&dir.join("pg_service.conf"), SERVICE)?;
    }
    // A standby needs as many as its primary, so all clusters get the same number.
    let parameters = format!("        max_wal_senders: {}\n", 2 * hosts.len() + SPARE_WAL_SENDERS);
    for database in &all {
        for cluster in &database.clusters {
            let (name, settings) = (&database.name, settings(database, cluster));
            for (index, member) in cluster.members.iter().enumerate() {
                patroni.write_server(&Server {
                    host: &member.host,
                    scope: &cluster.scope,
                    data_name: &format!("seawall-{name}"),
                    port: database.port,
                    api_port: database.api_port,
                    registry: registry(topology, cluster, &member.host, index),
                    // Otherwise the first primary could be in a synchronous region.
                    bootstrap: (member.region == cluster.regions[0])
                        .then_some((settings.as_str(), parameters.as_str())),
                    replica_methods: CLONE_METHOD,
                    files: [&format!("{name}.yml"), &format!("backup-{name}.toml")],
                })?;
            }
        }
    }
    Ok(patroni.token)
}

fn registry(topology: &Topology, cluster: &Cluster, host: &str, index: usize) -> (String, &'static str) {
    match &cluster.dcs {
        Dcs::Global => (with_port(host, GLOBAL_REGISTRY_PORT), OWN_REGISTRY),
        Dcs::Region(name) => {
            let own = topology.region(name).map_or(host, |region| registry_for(host, index, &region.hosts));
            (with_port(own, REGISTRY_PORT), ONE_REGISTRY)
        }
    }
}

/// The cluster's first dynamic configuration.
fn settings(database: &Database, cluster: &Cluster) -> String {
    let count = cluster.synchronous_node_count();
    let mut text = fill(
        FAILOVER,
        &[
            ("ttl", LEADER_TTL.as_secs().to_string()),
            ("failsafe", (cluster.dcs != Dcs::Global).to_string()),
            ("synchronous", (count > 0).to_string()),
            ("count", count.max(1).to_string()),
            ("strict", cluster.is_strict().to_string()),
        ],
    );
    let home = &database.clusters[0];
    if cluster != home {
        text += &format!(
            "    # The leader streams from the first of these that responds. The operator changes them at a failover.\n    \
             standby_cluster:\n      host: \"{}\"\n      port: {}\n      create_replica_methods: [clone]\n",
            home.host_list(),
            database.port
        );
    }
    text
}

//! The global registry: one Raft cluster over all sites, in a process of its own on each database host and the witness.

use seawall_operator::regions::topology::{
    GLOBAL_DATACENTER, GLOBAL_RAFT_PORT, GLOBAL_REGISTRY_PORT, Topology,
};
use toml::Table;

use crate::authority::CA_CERTIFICATE;
use crate::error::Error;
use crate::new_cluster::{self, NewCluster};
use crate::{directory, host, random_hex};

const TEMPLATE: &str = include_str!("global.toml");
/// In the operator's directory: the parent of the members' directories.
pub const DIRECTORY: &str = "global";

pub(super) fn write(cluster: &NewCluster<'_>, topology: &Topology) -> Result<(), Error> {
    let members = topology.global_members();
    // A cluster forms once all servers in `join` have responded, so learners are left out of it.
    let voters: Vec<String> =
        members.iter().filter(|member| member.votes).map(|member| member.host.clone()).collect();
    let mut config: Table = TEMPLATE.parse().map_err(Error::internal)?;
    host::set(&mut config, "registry.datacenter", GLOBAL_DATACENTER)?;
    host::set(&mut config, "registry.listen", format!("0.0.0.0:{GLOBAL_REGISTRY_PORT}"))?;
    host::set(&mut config, "registry.cluster.listen", format!("0.0.0.0:{GLOBAL_RAFT_PORT}"))?;
    // The members read the shared tokens with it, and register themselves. No region accepts it.
    let scopes = ["registry:read", "registry:write:exact-service:registry"];
    let (secret, token) = host::new_token("global", &scopes)?;
    let secrets = [
        (host::OWN_TOKEN, secret + "\n"),
        (host::TOKENS, cluster.tokens.clone() + &token.to_line()),
        ("raft.key", random_hex()? + "\n"),
    ];
    for member in &members {
        let dir = cluster.root.join(DIRECTORY).join(&member.host);
        directory::create(&dir)?;
        secrets.iter().try_for_each(|(file, contents)| directory::write(&dir.join(file), contents))?;
        directory::write_public(&dir.join(CA_CERTIFICATE), cluster.authority.certificate())?;
        directory::write_public(&dir.join("seawall-global.service"), unit())?;
        host::write_node_certificate(&dir, &member.host, cluster.authority)?;
        host::set(&mut config, "registry.cluster.votes", member.votes)?;
        host::write_config(&dir, &config, &member.host, &voters)?;
    }
    Ok(())
}

/// With directories of its own, because the host may run Seawall's systems too.
fn unit() -> String {
    new_cluster::unit()
        .replace("service registry, load balancer and data services", "global registry")
        .replace("seawall up ", "seawall up registry ")
        .replace("/seawall/", "/seawall-global/")
        .replace("/var/lib/seawall\n", "/var/lib/seawall-global\n")
        .replace("Directory=seawall\n", "Directory=seawall-global\n")
}

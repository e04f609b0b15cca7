//! Generates the directory from which a cluster's hosts are installed. It prints nothing and contacts no host.
//!
//! ```text
//! DIR/               stays with the operator: the CA's key, the admin token, the list of hosts
//! DIR/HOST/          is copied to that host: its configuration, certificates and secrets
//! DIR/patroni/HOST/  is copied to that database host
//! DIR/global/HOST/   is copied to that member of the global registry, with regions
//! ```

pub mod acme;
pub mod authority;
pub mod database;
pub mod directory;
mod error;
pub mod host;
pub mod journal;
pub mod names;
mod new_cluster;
pub mod patroni;
pub mod prometheus;
pub mod regions;
pub mod relay;
mod template;
pub mod yaml;

use std::path::Path;

use seawall_net::random;
use seawall_operator::regions::topology::Topology;

use crate::authority::Authority;
use crate::database::Databases;
use crate::directory::Manifest;
pub use crate::error::Error;
use crate::new_cluster::NewCluster;
pub use crate::new_cluster::PostgresOptions;

/// Writes a new cluster's tokens and the directories of all its hosts below `root`. The caller validates the
/// configurations, because only the command line knows all their sections.
pub fn write_cluster(
    root: &Path,
    authority: &Authority,
    manifest: &Manifest,
    topology: Option<&Topology>,
    options: PostgresOptions<'_>,
    databases: &mut Databases,
) -> Result<(), Error> {
    let mut cluster = NewCluster::new(root, authority, manifest, options)?;
    if let Some(topology) = topology {
        return regions::write(&mut cluster, topology, databases);
    }

    if !manifest.patroni.is_empty() {
        let tokens = patroni::write(&cluster, databases)?;
        cluster.tokens += &tokens;
    }
    cluster.write_hosts(&manifest.hosts, databases, &|_, _| Ok(()))
}

/// 256 random bits in hexadecimal, which needs no quoting in a URL, in YAML or in SQL.
pub fn random_hex() -> Result<String, Error> {
    let bytes = random::bytes::<32>().map_err(|error| Error::Failed(error.to_string()))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

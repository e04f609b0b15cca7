//! The scrape configuration for a cluster.

use std::path::Path;

use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{GLOBAL_DATACENTER, GLOBAL_REGISTRY_PORT, Topology};

use crate::authority::CA_CERTIFICATE;
use crate::directory::{self, METRICS_TOKEN};
use crate::error::Error;

pub const FILE: &str = "prometheus.yml";

/// Each of `hosts` serves metrics on all `ports`.
pub fn write(dir: &Path, hosts: &[String], ports: &[u16], topology: Option<&Topology>) -> Result<(), Error> {
    let mut text = format!(
        "# `seawall cluster` rewrites this file. Copy it with {CA_CERTIFICATE} and {METRICS_TOKEN}. Use it as\n\
         # Prometheus's configuration, or from version 2.43 list it under scrape_config_files.\n\
         scrape_configs:\n  \
           - job_name: seawall\n    \
             scheme: https\n    \
             tls_config: {{ ca_file: {CA_CERTIFICATE} }}\n    \
             authorization: {{ credentials_file: {METRICS_TOKEN} }}\n    \
             static_configs:\n"
    );
    for host in hosts {
        let targets: Vec<_> = ports.iter().map(|port| with_port(host, *port)).collect();
        let region = topology.and_then(|topology| topology.region_of(host));
        text += &group(&targets, host, region.map(|region| region.name.as_str()));
    }
    if let Some(topology) = topology {
        for member in topology.global_members() {
            text += &group(
                &[with_port(&member.host, GLOBAL_REGISTRY_PORT)],
                &member.host,
                Some(GLOBAL_DATACENTER),
            );
        }
        text += &format!(
            "  - job_name: patroni\n    scheme: https\n    tls_config: {{ ca_file: {CA_CERTIFICATE} }}\n    static_configs:\n"
        );
        let databases = topology.databases();
        for region in &topology.regions {
            for host in &region.databases {
                let targets: Vec<_> =
                    databases.iter().map(|database| with_port(host, database.api_port)).collect();
                text += &group(&targets, host, Some(&region.name));
            }
        }
    }
    directory::write_public(&dir.join(FILE), text)
}

/// The label is not `region`, which several metrics use for the region that they describe.
fn group(targets: &[String], host: &str, datacenter: Option<&str>) -> String {
    let datacenter = datacenter.map(|name| format!(", datacenter: {name:?}")).unwrap_or_default();
    format!("      - targets: {targets:?}\n        labels: {{ host: {host:?}{datacenter} }}\n")
}

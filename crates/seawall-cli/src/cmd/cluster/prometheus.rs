//! The scrape configuration for a cluster.

use std::path::Path;

use seawall_net::resolve::with_port;

use super::authority::CA_CERTIFICATE;
use super::directory::{self, METRICS_TOKEN};
use crate::config::Config;
use crate::exit::Failure;
use crate::up::System;

const FILE: &str = "prometheus.yml";

/// `config` gives the ports of all `hosts`.
pub(super) fn write(dir: &Path, hosts: &[String], config: &Config) -> Result<(), Failure> {
    let mut text = format!(
        "# `seawall cluster add` rewrites this file. Copy it with {CA_CERTIFICATE} and {METRICS_TOKEN}. Use it as\n\
         # Prometheus's configuration, or from version 2.43 list it under scrape_config_files.\n\
         scrape_configs:\n  \
           - job_name: seawall\n    \
             scheme: https\n    \
             tls_config: {{ ca_file: {CA_CERTIFICATE} }}\n    \
             authorization: {{ credentials_file: {METRICS_TOKEN} }}\n    \
             static_configs:\n"
    );
    let mut systems = System::ALL.to_vec();
    // A directory from before the operator leaves it on loopback.
    systems.retain(|system| *system != System::Operator || config.origin.sets_operator);
    for host in hosts {
        let targets: Vec<_> =
            systems.iter().map(|system| with_port(host, system.ops_addr(config).port())).collect();
        text += &format!("      - targets: {targets:?}\n        labels: {{ host: {host:?} }}\n");
    }
    directory::write_public(&dir.join(FILE), text)
}

//! The settings that make a new cluster's balancers obtain public certificates, and serve them on port 443.

use seawall_operator::regions::topology::Topology;
use toml::{Table, Value};

use crate::error::Error;
use crate::names;

/// The secret under which the balancers share certificates.
pub const KEY_FILE: &str = "acme.key";
pub const HTTPS_PORT: u16 = 443;
const LISTENERS: &str = include_str!("templates/acme.toml");

/// Values by dotted key, which replace those of the template.
pub fn keys(
    domain: &str,
    email: Option<&str>,
    topology: Option<&Topology>,
) -> Result<Vec<(&'static str, Value)>, Error> {
    let listeners: Table = LISTENERS.parse().map_err(Error::internal)?;
    let domains = names::PUBLIC.map(|system| format!("{system}.{domain}")).to_vec();

    let mut keys = vec![
        ("balancer.listener", listeners["listener"].clone()),
        // A certificate from a file would take precedence.
        ("balancer.certificate", Value::Array(Vec::new())),
        ("balancer.acme.domains", domains.into()),
        ("balancer.acme.accept_terms", true.into()),
        ("balancer.acme.shared_key_file", KEY_FILE.into()),
        ("links.public_url", format!("https://links.{domain}").into()),
        ("chat.gateway_url", format!("wss://chat.{domain}").into()),
    ];
    if let Some(email) = email {
        keys.push(("balancer.acme.email", email.into()));
    }
    // GeoDNS may send the CA to any region, so all of them share through one registry.
    if let Some(region) = topology.and_then(|topology| topology.regions.first()) {
        keys.push(("balancer.acme.datacenter", region.name.as_str().into()));
    }
    Ok(keys)
}

//! The settings that make a new cluster's balancers obtain public certificates, and serve them on port 443.

use toml::{Table, Value};

use crate::error::Error;
use crate::names;

/// The secret under which the balancers share certificates.
pub const KEY_FILE: &str = "acme.key";
const LISTENERS: &str = include_str!("templates/acme.toml");

/// Values by dotted key, which replace those of the template.
pub fn keys(domain: &str, email: Option<&str>) -> Result<Vec<(&'static str, Value)>, Error> {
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
    Ok(keys)
}
